//! Tests joining regions on separate machines: join tokens, peer certificates and rejections.

mod cert_rotation;
mod certificate_damage;
pub mod machines;
mod revocation;

use std::path::Path;
use std::time::Duration;

use machines::Machines;
use roadstead::net::certs::{Authority, JoinToken};
use secrecy::{ExposeSecret, SecretBox};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::client::{Client, Image};
use crate::harness::cluster::ADMIN_PASSWORD;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(40);

fn client(machines: &Machines, i: usize) -> Client {
    Client::new(&machines.registry(i)).logged_in("admin", ADMIN_PASSWORD)
}

fn mode(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_join_with_printed_commands() {
    let mut machines = Machines::new(3, &[]);
    machines.bootstrap();
    machines.wait_voters(0, 1).await;
    let second = machines.join_command(0, 1);
    machines.start(1, &second);
    machines.wait_voters(1, 2).await;
    // Any member can sign certificates, including one that joined later.
    let third = machines.join_command(1, 2);
    machines.start(2, &third);
    for i in 0..3 {
        machines.wait_voters(i, 3).await;
        let dir = machines.data_dir(i).join("peer");
        assert_eq!(mode(&dir), 0o700);
        for file in ["ca.pem", "cert.pem", "key.pem"] {
            assert_eq!(mode(&dir.join(file)), 0o600, "{file}");
        }
        assert!(
            !dir.join("ca-key.pem").exists(),
            "the CA key is stored in the replicated state"
        );
    }
    for n in 0..6 {
        let image = Image::small(&format!("machines {n}"));
        let pushed = client(&machines, n % 3)
            .push("on/machines", "v1", &image)
            .await;
        assert_eq!(pushed.unwrap(), 201);
        for i in 0..3 {
            client(&machines, i)
                .pull("on/machines", "v1", &image)
                .await
                .unwrap();
        }
    }
    // The same command restarts the node, with or without its token.
    machines.stop(1);
    let index = second.iter().position(|arg| arg == "--join-token").unwrap();
    let mut without = second.clone();
    without.drain(index..index + 2);
    machines.start(1, &without);
    machines.wait_voters(1, 3).await;
    machines.stop(2);
    machines.start(2, &third);
    machines.wait_voters(2, 3).await;
}

/// Extracts the join token from a printed command.
fn token(command: &[String]) -> JoinToken {
    let index = command
        .iter()
        .position(|arg| arg == "--join-token")
        .unwrap();
    command[index + 1].parse().unwrap()
}

fn with_token(command: &[String], token: &JoinToken) -> Vec<String> {
    let mut command = command.to_vec();
    let index = command
        .iter()
        .position(|arg| arg == "--join-token")
        .unwrap();
    command[index + 1] = token.expose();
    command
}

/// Asserts that `command` exits with code 2 and prints each of `expected`.
fn assert_refused(machines: &Machines, i: usize, command: &[String], expected: &[&str]) {
    let args: Vec<&str> = command.iter().map(String::as_str).collect();
    let output = machines.run(i, &args);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    for arg in expected {
        assert!(stderr.contains(arg), "{arg:?} is not in {stderr}");
    }
    let _ = std::fs::remove_dir_all(machines.data_dir(i));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_mismatched_join_token() {
    let mut machines = Machines::new(3, &[]);
    machines.bootstrap();
    machines.wait_voters(0, 1).await;
    let output = machines.run(0, &["region", "add", "r1"]);
    assert_eq!(output.status.code(), Some(2));
    let output = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.contains("region r1 is already a member"), "{output}");

    let command = machines.join_command(0, 1);
    let change = |change: &dyn Fn(&mut JoinToken)| {
        let mut token = token(&command);
        change(&mut token);
        with_token(&command, &token)
    };
    let other = Authority::create("another").unwrap();
    let wrong_ca = change(&|token| token.ca = other.certificate().to_vec());
    assert_refused(
        &machines,
        1,
        &wrong_ca,
        &["not signed by a CA that this node trusts", "CN=another"],
    );
    let wrong_secret = change(&|token| token.secret = SecretBox::new(Box::new([7; 32])));
    assert_refused(
        &machines,
        1,
        &wrong_secret,
        &["the secret of join token", "roadstead region add"],
    );
    let unknown = change(&|token| token.id = "ffff".to_owned());
    assert_refused(&machines, 1, &unknown, &["unknown join token \"ffff\""]);
    let wrong_lineage = change(&|token| token.lineage = "another".to_owned());
    assert_refused(
        &machines,
        1,
        &wrong_lineage,
        &["the caller has lineage \"another\", but this node has"],
    );
    let wrong_cluster = change(&|token| token.cluster_id = "another".to_owned());
    assert_refused(&machines, 1, &wrong_cluster, &["cluster \"another\""]);
    let mut wrong_region = command.clone();
    let index = wrong_region
        .iter()
        .position(|arg| arg == "--region")
        .unwrap();
    wrong_region[index + 1] = "r9".to_owned();
    assert_refused(
        &machines,
        1,
        &wrong_region,
        &["for region r2, but this node is in region r9"],
    );
    let mut wrong_role = command.clone();
    let role = wrong_role.iter().position(|arg| arg == "--role").unwrap();
    wrong_role[role + 1] = "learner".to_owned();
    assert_refused(
        &machines,
        1,
        &wrong_role,
        &["for a voter, but this node is configured as a learner"],
    );
    let mut tampered = change(&|token| token.region = "r9".parse().unwrap());
    tampered[index + 1] = "r9".to_owned();
    assert_refused(
        &machines,
        1,
        &tampered,
        &["for region r2, but this node is in region r9"],
    );
    let mut broken = command.clone();
    let index = broken.iter().position(|arg| arg == "--join-token").unwrap();
    broken[index + 1].truncate(60);
    assert_refused(&machines, 1, &broken, &["invalid join token"]);

    // A rejected join leaves the data directory usable for the correct command.
    let args: Vec<&str> = wrong_region.iter().map(String::as_str).collect();
    assert_eq!(machines.run(1, &args).status.code(), Some(2));
    machines.start(1, &command);
    machines.wait_voters(1, 2).await;
    // A used token is rejected on another machine.
    let mut copied = command.clone();
    for arg in &mut copied {
        *arg = arg.replace(&machines.peer(1), &machines.peer(2));
        *arg = arg.replace("/r2", "/r3");
    }
    assert_refused(
        &machines,
        2,
        &copied,
        &["already used by node", "with a different key"],
    );
    // An edited token is rejected, because the members recorded what they issued.
    let third = machines.join_command(0, 2);
    let mut tampered = with_token(&third, &{
        let mut token = token(&third);
        token.role = roadstead::model::topology::Role::Learner;
        token
    });
    tampered[role + 1] = "learner".to_owned();
    assert_refused(
        &machines,
        2,
        &tampered,
        &["the join token is for a voter, but the node is joining"],
    );
    // A revoked token is rejected. The token that r2 already used is unaffected.
    let revoked = machines.join_command(0, 2);
    let output = machines.must(0, &["region", "cancel-add", "r3"]);
    assert!(
        output.contains("revoked for r3: ") && !output.contains(" 0"),
        "{output}"
    );
    assert_refused(&machines, 2, &revoked, &["unknown join token"]);
    let output = machines.must(0, &["region", "cancel-add", "r2"]);
    assert!(output.contains("revoked for r2: 0"), "{output}");
    let output = machines.log(0);
    let secret = hex::encode(token(&command).secret.expose_secret());
    assert!(!output.contains(&secret) && !machines.log(1).contains(&secret));
    assert!(!output.contains("rsj_") && !machines.log(1).contains("rsj_"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_expired_join_token() {
    let mut machines = Machines::new(2, &[("ROADSTEAD_TEST__JOIN_TOKEN_SECONDS", "1")]);
    machines.bootstrap();
    machines.wait_voters(0, 1).await;
    let command = machines.join_command(0, 1);
    let expires = token(&command).expires_at_ms;
    eventually("the token has expired", TIMEOUT, || async move {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        (now.unwrap().as_millis() as u64 > expires).then_some(())
    })
    .await;
    assert_refused(
        &machines,
        1,
        &command,
        &["the join token expired", "roadstead region add"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_listener_requires_client_certificate() {
    let mut machines = Machines::new(1, &[]);
    machines.bootstrap();
    machines.wait_voters(0, 1).await;
    let mut plain = TcpStream::connect(machines.peer(0)).await.unwrap();
    plain
        .write_all(b"GET /blobs/x HTTP/1.1\r\nhost: a\r\n\r\n")
        .await
        .unwrap();
    let mut response = Vec::new();
    let _ = plain.read_to_end(&mut response).await;
    assert!(
        !response.starts_with(b"HTTP"),
        "{}",
        String::from_utf8_lossy(&response)
    );

    // TLS without a client certificate.
    let anonymous = reqwest::Client::builder()
        .no_proxy()
        .tls_danger_accept_invalid_certs(true);
    let anonymous = anonymous.build().unwrap();
    let url = |path: &str| format!("https://{}{path}", machines.peer(0));
    for path in [
        "/blobs/x",
        "/roadstead.peer.v1.Cluster/Hello",
        "/roadstead.peer.v1.Raft/Vote",
    ] {
        let response = anonymous.post(url(path)).body("x").send().await.unwrap();
        assert_eq!(response.status(), 421, "{path}");
        assert!(
            response
                .text()
                .await
                .unwrap()
                .contains("client certificate required"),
            "{path}"
        );
    }
    // `Enroll` is the only call that needs no certificate, but it requires a token.
    let call = anonymous.post(url("/roadstead.peer.v1.Cluster/Enroll"));
    let call = call.header("content-type", "application/grpc").body("");
    let call = call
        .header("roadstead-protocol", "1")
        .header("roadstead-boot", "1");
    let response = call
        .header("roadstead-from", "00000000000000ab")
        .send()
        .await
        .unwrap();
    let reason = response.headers()["grpc-message"]
        .to_str()
        .unwrap()
        .to_owned();
    assert!(reason.contains("join%20token%20is%20required"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn emptied_first_region_does_not_bootstrap_again() {
    let mut machines = Machines::new(2, &[]);
    let mut first = machines.bootstrap();
    machines.wait_voters(0, 1).await;
    let second = machines.join_command(0, 1);
    machines.start(1, &second);
    machines.wait_voters(1, 2).await;
    machines.stop(0);
    std::fs::remove_dir_all(machines.data_dir(0)).unwrap();
    let advice = "roadstead region add";
    assert_refused(
        &machines,
        0,
        &first,
        &["a cluster already exists", "expects node", advice],
    );
    // The node also queries the `--join` addresses, in case no member contacts it.
    first.extend(["--join".to_owned(), machines.peer(1)]);
    assert_refused(&machines, 0, &first, &["a cluster already exists", advice]);
    first.push("--force-new-cluster".to_owned());
    machines.start(0, &first);
    machines.wait_voters(0, 1).await;
}
