//! The safe defaults of a node: TLS for peers and clients, and encrypted secrets.

use std::time::Duration;

use serde_json::Value;

use crate::harness::cluster::{Cluster, PRODUCTION};
use crate::harness::commands::{command, expect_success, output_text, run_async};
use crate::harness::images::run_checked;
use crate::harness::released::{PREVIOUS_RELEASE, fixtures_dir, killed_cluster, unpacked_cluster};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    let owned = |(name, value): &(&str, &str)| (format!("ROADSTEAD_{name}"), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

/// Runs a command through the admin socket of region `i`.
async fn run(cluster: &Cluster, i: usize, line: &str) -> std::process::Output {
    let line = format!(
        "{line} -o json --data-dir {}",
        cluster.data_dir(i).display()
    );
    run_async(&Vec::from_iter(line.split(' '))).await
}

fn log(cluster: &Cluster, i: usize) -> String {
    std::fs::read_to_string(cluster.log_file(i)).unwrap()
}

/// Starts the only region of recorded data, which has accounts but no `admin` to wait for.
async fn start_alone(cluster: &mut Cluster) {
    cluster.run(0);
    let client = cluster.client(0).anonymous();
    eventually("r1 accepts pushes", TIMEOUT, || async {
        cluster.assert_alive(0);
        let health = client.get("/healthz?for=pushes").await.ok()?;
        (health.status() == 200).then_some(())
    })
    .await;
}

/// Starts region `i`, and asserts that it refuses to run and names `remedy`.
async fn assert_refused(cluster: &mut Cluster, i: usize, args: &[&str], remedy: &str) {
    std::fs::write(cluster.log_file(i), "").unwrap();
    cluster.run_with(i, args);
    let status = cluster.wait_for_exit(i, TIMEOUT).await;
    let log = log(cluster, i);
    assert!(status.code() == Some(2) && log.contains(remedy), "{log}");
}

/// Asserts that a local process without a certificate gets no response from the peer port of `r1`.
async fn assert_peer_port_is_closed(cluster: &Cluster) {
    let http = reqwest::Client::builder().no_proxy();
    let http = http.http2_prior_knowledge().build().unwrap();
    let url = format!("http://{}/", cluster.advertised(0));
    assert!(http.post(url).send().await.is_err());
}

/// Waits until the `unsafe_configuration` conditions name exactly the `expected` remedies.
async fn wait_for_remedies(cluster: &Cluster, expected: &[&str]) {
    const REMEDIES: [&str; 3] = ["allow_plain_http", "certs init-ca", "secrets encrypt"];
    eventually(&format!("status names {expected:?}"), TIMEOUT, || async {
        let status = cluster.socket_client(0).json("/api/v1/status").await?;
        let conditions = status["conditions"].as_array()?.iter();
        let conditions = conditions.filter(|it| it["code"] == "unsafe_configuration");
        let text = String::from_iter(conditions.map(Value::to_string));
        let found = REMEDIES.iter().filter(|remedy| text.contains(**remedy));
        found.eq(expected).then_some(())
    })
    .await;
}

async fn wait_for_encryption(cluster: &Cluster, i: usize) -> Value {
    eventually("the secrets are encrypted", TIMEOUT, || async {
        let secrets = cluster.socket_client(i).json("/api/v1/secrets").await?;
        (secrets["is_finished"] == true).then(|| secrets["key"].clone())
    })
    .await
}

/// Returns the challenge that a client gets through a proxy that forwards only its `Host` header.
async fn challenge_behind_bare_proxy(cluster: &Cluster) -> String {
    let anonymous = cluster.client(0).anonymous();
    let request = anonymous.request(reqwest::Method::GET, "/v2/");
    let response = request.header("host", "a.example").send().await.unwrap();
    let challenge = response.headers()["www-authenticate"].to_str().unwrap();
    challenge.to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_reports_no_scheme_gets_an_https_realm_unless_plain_http_is_allowed() {
    let opt_in = ("ROADSTEAD_REGISTRY__ALLOW_PLAIN_HTTP", "true");
    for (settings, scheme) in [
        (&[PRODUCTION][..], "https"),
        (&[PRODUCTION, opt_in], "http"),
    ] {
        let cluster = Cluster::start_with_accounts(1, settings).await;
        let challenge = challenge_behind_bare_proxy(&cluster).await;
        let realm = format!("realm=\"{scheme}://a.example/token");
        assert!(challenge.contains(&realm), "{challenge}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_secures_its_peer_port_and_encrypts_with_a_generated_key() {
    let mut cluster = Cluster::start_with_accounts(1, &[PRODUCTION]).await;
    assert_peer_port_is_closed(&cluster).await;
    let first_log = log(&cluster, 0);
    assert!(first_log.contains("restoring a backup needs it"));
    let key = wait_for_encryption(&cluster, 0).await;
    wait_for_remedies(&cluster, &[]).await;

    // A second region needs a token, the key, and TLS for its clients.
    let second = cluster.add_stopped("r2", "learner").await;
    let added = eventually("a join token is issued", TIMEOUT, || async {
        let output = run(&cluster, 0, "region add r2 --role learner").await;
        output.status.success().then(|| expect_success(&output))
    });
    let added = added.await;
    let token = ["--join-token", added["token"].as_str().unwrap()];
    assert_refused(&mut cluster, second, &token, "secrets.key_file").await;
    let key_file = cluster.data_dir(0).join("secrets-key");
    let with_key = ("SECRETS__KEY_FILE", key_file.to_str().unwrap());
    cluster.set_region_env(second, env(&[with_key]));
    cluster.expose_registry(second);
    assert_refused(&mut cluster, second, &token, "allow_plain_http").await;
    let opt_in = ("REGISTRY__ALLOW_PLAIN_HTTP", "true");
    cluster.set_region_env(second, env(&[with_key, opt_in]));
    cluster.run_with(second, &token);
    cluster.wait_ready(TIMEOUT).await;
    assert!(log(&cluster, 0).contains(r#""action":"region-add""#));

    let backup = cluster.dir().join("backup").display().to_string();
    let created = run(&cluster, 0, &format!("backup create {backup}")).await;
    assert_eq!(expect_success(&created)["secrets_key"], key);
    (0..2).for_each(|i| cluster.kill(i));

    // A node without a configured key file gets a copy of the key, or else a new key.
    let keep_key = format!("--key-file={}", key_file.display());
    for (name, option) in [("kept", &keep_key[..]), ("lost", "--without-key")] {
        let i = cluster.add_stopped(name, "voter").await;
        let file = cluster.dir().join(format!("{name}.toml"));
        let (dir, peer) = (cluster.data_dir(i), cluster.advertised(i));
        let settings = format!(
            "[node]\nregion = {name:?}\ndata_dir = {dir:?}\n[cluster]\nbootstrap = true\n[peer]\nadvertise = {peer:?}"
        );
        std::fs::write(&file, settings).unwrap();
        run_checked(command(&["backup", "restore", &backup, option, "--config"]).arg(file));
        cluster.run(i);
        let restored_key = wait_for_encryption(&cluster, i).await;
        assert_eq!(restored_key == key, name == "kept");
        cluster.kill(i);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_refuses_plain_http_beyond_loopback() {
    let mut cluster = Cluster::allocate(&["voter"], &[PRODUCTION]).await;
    cluster.expose_registry(0);
    assert_refused(&mut cluster, 0, &[], "allow_plain_http").await;
    let files = std::fs::read_dir(cluster.data_dir(0)).unwrap();
    let files = Vec::from_iter(files.map(|entry| entry.unwrap().file_name()));
    assert_eq!(files, ["lock"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_single_node_secures_itself_and_finalize_asks_for_the_rest() {
    let archive = fixtures_dir().join(PREVIOUS_RELEASE).join("data.tar.gz");
    let mut cluster = unpacked_cluster(&archive, 1).await;
    cluster.enable_accounts();
    cluster.set_env(PRODUCTION.0, PRODUCTION.1);
    cluster.expose_registry(0);
    start_alone(&mut cluster).await;
    assert_peer_port_is_closed(&cluster).await;
    wait_for_remedies(&cluster, &["allow_plain_http", "secrets encrypt"]).await;
    let challenge = challenge_behind_bare_proxy(&cluster).await;
    assert!(challenge.contains("http://a.example"), "{challenge}");
    let upgrade = expect_success(&run(&cluster, 0, "upgrade show").await);
    let changes = upgrade["changes"].to_string();
    assert!(changes.contains("they must use HTTPS"), "{upgrade}");
    let refused = run(&cluster, 0, "upgrade finalize --yes").await;
    let reason = output_text(&refused);
    assert!(
        !refused.status.success() && reason.contains("secrets.allow_unencrypted"),
        "{reason}"
    );

    cluster.stop(0);
    let key_file = cluster.dir().join("key");
    std::fs::write(&key_file, format!("{}=", "A".repeat(43))).unwrap();
    let with_key = ("SECRETS__KEY_FILE", key_file.to_str().unwrap());
    let behind_proxy = ("REGISTRY__EXTERNAL_URLS", "https://127.0.0.1:1");
    cluster.set_region_env(0, env(&[with_key, behind_proxy]));
    start_alone(&mut cluster).await;
    wait_for_remedies(&cluster, &["secrets encrypt"]).await;
    expect_success(&run(&cluster, 0, "secrets encrypt").await);
    wait_for_remedies(&cluster, &[]).await;
    expect_success(&run(&cluster, 0, "upgrade finalize --yes").await);
    expect_success(&run(&cluster, 0, "region add r2").await);

    cluster.stop(0);
    cluster.set_region_env(0, env(&[with_key]));
    assert_refused(&mut cluster, 0, &[], "allow_plain_http").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_cluster_with_plain_peers_runs_until_it_has_certificates() {
    let (mut cluster, _) = killed_cluster(PREVIOUS_RELEASE).await;
    cluster.enable_accounts();
    cluster.set_env(PRODUCTION.0, PRODUCTION.1);
    cluster.set_env("ROADSTEAD_SECRETS__ALLOW_UNENCRYPTED", "true");
    cluster.run_all().await;
    wait_for_remedies(&cluster, &["certs init-ca"]).await;
    let refused = run(&cluster, 0, "upgrade finalize --yes").await;
    assert!(!refused.status.success(), "{}", output_text(&refused));

    let ca = cluster.dir().join("ca");
    run_checked(command(&["certs", "init-ca", "--out"]).arg(&ca));
    for i in 0..3 {
        cluster.stop(i);
        let out = cluster.dir().join(format!("certs{i}"));
        let mut issue = command(&["certs", "issue", "--region", cluster.name(i), "--ca"]);
        run_checked(issue.arg(&ca).arg("--out").arg(&out));
        let variables = ["ca", "cert", "key"].map(|name| {
            let file = out.join(format!("{name}.pem")).display().to_string();
            (format!("ROADSTEAD_PEER__{}", name.to_uppercase()), file)
        });
        cluster.set_region_env(i, variables.into());
    }
    cluster.run_all().await;
    assert_peer_port_is_closed(&cluster).await;
    wait_for_remedies(&cluster, &[]).await;
}
