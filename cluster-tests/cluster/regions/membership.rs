//! Tests joining, draining, role changes and removal of regions. A region is removed only when
//! nothing depends on it (P7, A4).

use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;

use crate::harness::client::{Client, Image};
use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::images::run;
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Advances log time often enough for a one-second grace period.
const FAST_TICKS: [(&str, &str); 1] = [("ROADSTEAD_TEST__TICK", "200")];

fn roadstead(cluster: &Cluster, args: &str) -> Output {
    let mut command = Command::new(ROADSTEAD);
    command.args(args.split(' '));
    run(command.env("ROADSTEAD_SERVER", cluster.servers()))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs the CLI, asserts that it succeeds, and returns its stdout.
fn run_ok(cluster: &Cluster, args: &str) -> String {
    let output = roadstead(cluster, args);
    assert_eq!(
        output.status.code(),
        Some(0),
        "{args}: {}",
        text(&output.stderr)
    );
    text(&output.stdout)
}

/// Runs the CLI, asserts that it exits with code 2, and returns its stderr.
fn refused(cluster: &Cluster, args: &str) -> String {
    let output = roadstead(cluster, args);
    assert_eq!(
        output.status.code(),
        Some(2),
        "{args}: {}",
        text(&output.stdout)
    );
    text(&output.stderr)
}

async fn push(client: &Client, tags: std::ops::Range<usize>) -> Vec<Image> {
    let mut images = Vec::new();
    for n in tags {
        let image = Image::small(&format!("image {n}"));
        let pushed = client.push("members/app", &format!("v{n}"), &image).await;
        assert_eq!(pushed.unwrap(), 201);
        images.push(image);
    }
    images
}

async fn pull_all(client: &Client, images: &[Image]) {
    for (n, image) in images.iter().enumerate() {
        let pulled = client.pull("members/app", &format!("v{n}"), image).await;
        pulled.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn removed_region_loses_no_data_and_cannot_reuse_its_id() {
    let mut cluster = Cluster::start_with(4, &FAST_TICKS).await;
    let mut images = push(&cluster.client(3), 0..3).await;
    let unknown = roadstead(&cluster, "region remove nowhere");
    let message = text(&unknown.stderr);
    assert!(
        message.contains("region \"nowhere\" is not a member"),
        "{message}"
    );
    // This cluster has no built-in CA, so a dry run must not promise a join token.
    let message = run_ok(&cluster, "region add r5 --dry-run");
    assert!(message.contains("voters              4 -> 5"), "{message}");
    assert!(message.contains("cluster.join"), "{message}");
    assert!(!message.contains("run again"), "{message}");
    let message = run_ok(&cluster, "region remove r4 --dry-run");
    assert!(message.contains("voters              4 -> 3"), "{message}");
    assert!(message.contains("nothing was changed"), "{message}");

    // Follow the documented procedure: drain, inspect, resume, remove.
    run_ok(&cluster, "region drain r4 --grace 1m");
    let status = cluster.client(3).get("/healthz?for=pushes").await.unwrap();
    assert_eq!(
        status.status(),
        503,
        "the health check for pushes fails immediately"
    );
    images.extend(push(&cluster.client(3), 3..4).await);
    let message = run_ok(&cluster, "region list");
    assert!(message.contains("draining: "), "{message}");
    run_ok(&cluster, "region resume r4");
    let again = || async {
        let health = cluster.client(3).get("/healthz?for=pushes").await.ok()?;
        (health.status() == 200).then_some(())
    };
    eventually("r4 accepts pushes again", TIMEOUT, again).await;

    // Only r4 has a link to this unreferenced blob. Losing the file must not block the removal.
    let unreferenced = Image::small("not named");
    let ((digest, bytes), client) = (&unreferenced.blobs[0], cluster.client(3));
    let pushed = client.push_blob("members/app", digest, bytes.clone());
    assert_eq!(pushed.await.unwrap(), 201);
    std::fs::remove_file(blob_file(&cluster, 3, digest.hex())).unwrap();

    let message = run_ok(&cluster, "region remove r4 --grace 1s");
    assert!(message.contains("r4 was removed"), "{message}");
    cluster.wait_members(&[0, 1, 2], TIMEOUT).await;
    let exit_status = cluster.wait_for_exit(3, TIMEOUT).await;
    assert_eq!(exit_status.code(), Some(2));
    for i in 0..3 {
        pull_all(&cluster.client(i), &images).await;
        let log = std::fs::read_to_string(cluster.log_file(i)).unwrap();
        let mut unreachable = log
            .lines()
            .filter(|l| l.contains("peer became unreachable"));
        assert_eq!(unreachable.find(|line| line.contains("region=r4 ")), None);
    }
    let again = run(&mut cluster.command(3));
    assert_eq!(again.status.code(), Some(2));
    let message = text(&again.stderr);
    assert!(
        message.contains("was permanently removed from its cluster"),
        "{message}"
    );
    assert!(
        message.contains("region add r4") && !message.contains("roadstead recover"),
        "{message}"
    );

    // The region name can be reused, and the old blobs can be adopted without a transfer.
    let at = cluster.data_dir(3).join("blobs");
    let rejoined = cluster.add_stopped("r4", "voter").await;
    std::fs::create_dir(cluster.data_dir(rejoined)).unwrap();
    std::fs::rename(at, cluster.data_dir(rejoined).join("blobs")).unwrap();
    cluster.run(rejoined);
    cluster.wait_members(&[0, 1, 2, rejoined], TIMEOUT).await;
    let (client, blob) = (cluster.client(rejoined), &images[0].blobs[1].0);
    let is_served_locally = || async {
        let response = client.blob("members/app", blob).await.ok()?;
        (response.headers().get("roadstead-source")? == "local").then_some(())
    };
    eventually(
        "the adopted blob is served locally",
        TIMEOUT,
        is_served_locally,
    )
    .await;
    pull_all(&cluster.client(rejoined), &images).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn dead_region_is_removed_with_force() {
    let mut cluster = Cluster::start_with(3, &FAST_TICKS).await;
    let images = push(&cluster.client(0), 0..5).await;
    cluster.wait_healthy(TIMEOUT).await;
    let dead = cluster.leader().await;
    let others: Vec<usize> = (0..3).filter(|i| *i != dead).collect();
    cluster.kill(dead);
    let name = cluster.name(dead).to_owned();
    // An unforced removal times out, because the dead region's dependents cannot be checked.
    let remove_command = format!("region remove {name} --timeout 3s");
    let output = roadstead(&cluster, &remove_command);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stderr));
    let message = run_ok(&cluster, &format!("region remove {name} --force"));
    assert!(
        message.contains("If its node comes back, the cluster will reject it"),
        "{message}"
    );
    cluster.wait_members(&others, TIMEOUT).await;
    for i in &others {
        pull_all(&cluster.client(*i), &images).await;
    }
    let (client, image) = (cluster.client(others[0]), Image::small("after"));
    assert_eq!(
        client.push("members/app", "after", &image).await.unwrap(),
        201
    );
    // The node missed its removal. It learns of it on restart and exits without side effects.
    cluster.run(dead);
    let exit_status = cluster.wait_for_exit(dead, TIMEOUT).await;
    assert_eq!(exit_status.code(), Some(2));
    cluster.wait_members(&others, TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn removal_survives_leader_loss() {
    let mut cluster = Cluster::start_with(5, &FAST_TICKS).await;
    let images = push(&cluster.client(0), 0..5).await;
    let leader = cluster.leader().await;
    let leaving = (0..5).find(|i| *i != leader).unwrap();
    let observer = (0..5).find(|i| *i != leader && *i != leaving).unwrap();
    let name = cluster.name(leaving).to_owned();
    let client = cluster.client(observer);
    let call = |method: reqwest::Method, path: String, body: Value| {
        let request = client.request(method, &path).json(&body);
        async move { request.send().await.unwrap().status() }
    };
    let drain = serde_json::json!({"grace_seconds": 0});
    let path = format!("/api/v1/regions/{name}");
    let drained = call(reqwest::Method::POST, format!("{path}/drain"), drain).await;
    assert_eq!(drained, 200);
    let ready = || async {
        let plan = client.json(&format!("{path}/removal")).await?;
        plan["waits_for"].as_array()?.is_empty().then_some(())
    };
    eventually("nothing depends on the region", TIMEOUT, ready).await;
    let removal_status = call(reqwest::Method::DELETE, path.clone(), Value::Null).await;
    assert_eq!(removal_status, 200);
    cluster.kill(leader);
    let remaining: Vec<usize> = (0..5).filter(|i| *i != leader && *i != leaving).collect();
    let is_removed = || async {
        let status = cluster.status(observer).await?;
        let mut regions = status["regions"].as_array()?.iter();
        regions.all(|r| r["name"] != name.as_str()).then_some(())
    };
    eventually("the next leader completes the removal", TIMEOUT, is_removed).await;
    assert_eq!(
        cluster.wait_for_exit(leaving, TIMEOUT).await.code(),
        Some(2)
    );
    cluster.run(leader);
    let mut members = remaining.clone();
    members.push(leader);
    cluster.wait_members(&members, TIMEOUT).await;
    for i in remaining {
        pull_all(&cluster.client(i), &images).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn role_changes_apply_online_and_unsafe_ones_are_rejected() {
    let mut cluster = Cluster::start(3).await;
    let role = |cluster: &Cluster, name: &'static str| {
        let client = cluster.client(0);
        async move {
            let member = client.json(&format!("/api/v1/regions/{name}")).await?;
            let is_settled = member["becomes"].is_null() && member["state"] == "up";
            is_settled.then(|| member["role"].as_str().unwrap_or("").to_owned())
        }
    };
    let becomes = |cluster: &Cluster, name, expected: &'static str| {
        let role = role(cluster, name);
        async move { (role.await? == expected).then_some(()) }
    };
    for name in ["r1", "r3"] {
        let message = run_ok(&cluster, &format!("region demote {name}"));
        assert!(message.contains("is becoming a learner"), "{message}");
        eventually("the region is a learner", TIMEOUT, || {
            becomes(&cluster, name, "learner")
        })
        .await;
        let image = Image::small(name);
        let pushed = cluster.client(0).push("members/app", name, &image).await;
        assert_eq!(pushed.unwrap(), 201, "pushes still succeed");
    }
    let message = refused(&cluster, "region demote r2");
    assert!(message.contains("last voter"), "{message}");
    for name in ["r1", "r3"] {
        run_ok(&cluster, &format!("region promote {name}"));
        eventually("the region is a voter", TIMEOUT, || {
            becomes(&cluster, name, "voter")
        })
        .await;
    }
    cluster.kill(2);
    let down = || async {
        let status = cluster.status(0).await?;
        (status["regions"][2]["state"] == "unreachable").then_some(())
    };
    eventually("r3 is reported as unreachable", TIMEOUT, down).await;
    let message = refused(&cluster, "region remove r2");
    assert!(message.contains("pushes would stop"), "{message}");
    let message = refused(&cluster, "region demote r2");
    assert!(message.contains("pushes would stop"), "{message}");
    // A changed role survives a restart with the original configuration.
    cluster.run(2);
    cluster.wait_ready(TIMEOUT).await;
    run_ok(&cluster, "region demote r3");
    eventually("r3 is a learner", TIMEOUT, || {
        becomes(&cluster, "r3", "learner")
    })
    .await;
    cluster.stop(2);
    cluster.run(2);
    let image = Image::small("last");
    let pulled = || async {
        let client = cluster.client(2);
        client.push("members/app", "last", &image).await.ok()?;
        client.pull("members/app", "last", &image).await.ok()
    };
    eventually("r3 serves requests again", TIMEOUT, pulled).await;
    eventually("r3 is still a learner", TIMEOUT, || {
        becomes(&cluster, "r3", "learner")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_survives_two_simultaneous_address_changes() {
    let mut cluster = Cluster::start(3).await;
    let images = push(&cluster.client(0), 0..3).await;
    cluster.wait_healthy(TIMEOUT).await;
    let leader = cluster.leader().await;
    let moved = [leader, (leader + 1) % 3];
    for i in moved {
        cluster.stop(i);
        cluster.move_peer(i).await;
    }
    moved.into_iter().for_each(|i| cluster.run(i));
    cluster.wait_healthy(TIMEOUT).await;
    let addresses_registered = || async {
        let status = cluster.status((leader + 2) % 3).await?;
        let has_new_address = |i: &usize| {
            let peer = &status["regions"][*i]["nodes"][0]["peer"];
            *peer == cluster.advertised(*i)
        };
        moved.iter().all(has_new_address).then_some(())
    };
    eventually(
        "the new addresses are registered",
        TIMEOUT,
        addresses_registered,
    )
    .await;
    for i in 0..3 {
        pull_all(&cluster.client(i), &images).await;
        let (client, image) = (cluster.client(i), Image::small(&format!("after {i}")));
        let tag = format!("after{i}");
        assert_eq!(client.push("members/app", &tag, &image).await.unwrap(), 201);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn draining_two_of_three_regions_blocks_pushes() {
    let cluster = Cluster::start_with(3, &FAST_TICKS).await;
    cluster.wait_healthy(TIMEOUT).await;
    let message = run_ok(&cluster, "region drain r3");
    assert!(!message.contains("would stop"), "{message}");
    let message = run_ok(&cluster, "region drain r2");
    assert!(message.contains("pushes to * would stop"), "{message}");
    let status = cluster.status(0).await.unwrap();
    assert_eq!(status["failure_tolerance"], 0, "{status}");
    let (client, image) = (cluster.client(0), Image::small("one copy"));
    let held = client.push("members/app", "held", &image).await.unwrap();
    assert_eq!(held, 503);
    run_ok(&cluster, "policy set * on-unmet=accept");
    let accepted = client.push("members/app", "accepted", &image).await;
    assert_eq!(accepted.unwrap(), 201);
    run_ok(&cluster, "policy set * on-unmet=hold");
    run_ok(&cluster, "region resume r2");
    assert_eq!(
        client.push("members/app", "two", &image).await.unwrap(),
        201
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_warns_if_pushes_stop_because_another_region_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_healthy(TIMEOUT).await;
    let warning = "pushes to * would stop without the replicas of r2";
    assert!(!run_ok(&cluster, "region drain r2").contains(warning));
    run_ok(&cluster, "region resume r2");
    cluster.stop(2);
    let message = run_ok(&cluster, "region drain r2");
    assert!(message.contains(warning), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_plan_warns_if_pushes_stop_because_another_region_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_healthy(TIMEOUT).await;
    run_ok(&cluster, "region demote r2");
    run_ok(&cluster, "region demote r3");
    let is_only_voter = || async {
        let status = cluster.status(0).await?;
        let regions = status["regions"].as_array()?.iter();
        (regions.filter(|region| region["role"] == "voter").count() == 1).then_some(())
    };
    eventually("r1 is the only voter", TIMEOUT, is_only_voter).await;
    let warning = "pushes to * would stop without the replicas of r2";
    assert!(!run_ok(&cluster, "region remove r2 --dry-run").contains(warning));
    cluster.stop(2);
    let message = run_ok(&cluster, "region remove r2 --dry-run");
    assert!(message.contains(warning), "{message}");
}

/// The new region has a wrong `--peer-advertise` address.
#[tokio::test(flavor = "multi_thread")]
async fn unreachable_joiner_is_rejected_with_reason() {
    let mut cluster = Cluster::start(1).await;
    let new = cluster.add_stopped("r2", "voter").await;
    let valid_command = cluster.command(new);
    let mut args: Vec<_> = valid_command.get_args().map(ToOwned::to_owned).collect();
    let at = args.iter().position(|arg| arg == "--peer-advertise");
    args[at.unwrap() + 1] = "127.0.0.1:1".into();
    let log = cluster.log_file(new);
    let file = std::fs::File::create(&log).unwrap();
    let misconfigured = Command::new(ROADSTEAD)
        .args(args)
        .env("ROADSTEAD_RAFT__PROFILE", "local")
        .stderr(file)
        .spawn();
    let mut misconfigured = misconfigured.unwrap();
    let reason = "cannot reach the joining node at 127.0.0.1:1 (peer.advertise)";
    eventually("the new region logs the reason", TIMEOUT, || async {
        let message = std::fs::read_to_string(&log).ok()?;
        message.contains(reason).then_some(())
    })
    .await;
    let local_status = run(Command::new(ROADSTEAD)
        .args(["status", "--check", "--data-dir"])
        .arg(cluster.data_dir(new)));
    assert_eq!(local_status.status.code(), Some(1));
    assert!(
        text(&local_status.stdout).contains("has not joined a cluster yet"),
        "{}",
        text(&local_status.stdout)
    );
    assert!(!run_ok(&cluster, "region list").contains("r2"));
    misconfigured.kill().unwrap();
    misconfigured.wait().unwrap();
    cluster.run(new);
    cluster.wait_ready(TIMEOUT).await;
    run_ok(&cluster, "status --wait-healthy --regions 2 --timeout 60s");
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_evaluates_policies_before_it_changes_anything() {
    let mut cluster = Cluster::start(3).await;
    let run = |cluster: &Cluster, args: &str| {
        let output =
            crate::harness::commands::roadstead(cluster, &args.split(' ').collect::<Vec<_>>());
        (
            output.status.code(),
            crate::harness::commands::output_text(&output),
        )
    };
    assert_eq!(run(&cluster, "policy set team regions=r2,r3").0, Some(0));
    for args in ["region remove r3 --dry-run", "region remove r3"] {
        let (code, text) = run(&cluster, args);
        assert!(code == Some(2) && text.contains("team"), "{text}");
        assert_eq!(
            cluster.status(0).await.unwrap()["regions"][2]["state"],
            "up"
        );
    }
    cluster.kill(2);
    cluster.leader().await;
    let (code, text) = run(&cluster, "region remove r3 --force");
    assert!(
        code == Some(0) && text.contains("the policy of team names r3"),
        "{text}"
    );
    let (_, text) = run(&cluster, "status");
    assert!(
        text.contains("the policy of team names r3, which is not a member"),
        "{text}"
    );
}
