//! Tests rolling restarts, upgrades and rollbacks under load. `just long upgrade` builds each
//! earlier release and runs the upgrade test with it.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use reqwest::Method;
use roadstead::state::COMMAND_VERSION;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::Image;
use crate::harness::cluster::{Cluster, ROADSTEAD, node_binary};
use crate::harness::deltas::{DELTA_MODE, delta_transfers, push_base, rebuilt_blob};
use crate::harness::images::run;
use crate::harness::keyless;
use crate::harness::load::Load;
use crate::harness::scanner::{Adapter, pull};
use crate::harness::seed;
use crate::harness::signer::Signer;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const REGIONS: [usize; 3] = [0, 1, 2];

/// Restarts region `i` as an operator would: removes it from the load, stops it with SIGTERM,
/// starts its configured binary, and waits until it accepts pushes.
async fn restart(cluster: &mut Cluster, load: &Load, i: usize) {
    let started = Instant::now();
    load.take_out_of_service(i).await;
    let exit_status = cluster.stop(i);
    assert!(exit_status.success(), "{exit_status}");
    cluster.run(i);
    cluster.wait_members(&REGIONS, TIMEOUT).await;
    let accepts_pushes = || async {
        let health = cluster.client(i).get("/healthz?for=pushes").await.ok()?;
        (health.status() == 200).then_some(())
    };
    eventually("the region accepts pushes", TIMEOUT, accepts_pushes).await;
    load.put_in_service(cluster, i);
    println!(
        "  {} restarted: {:.1} s",
        cluster.name(i),
        started.elapsed().as_secs_f64()
    );
    load.wait_for_pushes(10).await;
}

/// Stops the load, and asserts that no request failed and that every region serves every image.
async fn stop_and_verify_load(cluster: &Cluster, load: Load) {
    let report = load.finish().await;
    println!(
        "  {} pushes, {} pulls, slowest push {:?}, {} failed",
        report.pushes,
        report.pulls,
        report.slowest_push,
        report.failed.len()
    );
    assert!(report.failed.is_empty(), "{:?}", report.failed);
    for i in REGIONS {
        let lost = report.pull_all(&cluster.client(i)).await;
        assert!(lost.is_empty(), "in {}: {lost:?}", cluster.name(i));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rolling_restart_fails_no_requests() {
    let seed = seed("upgrading");
    let mut cluster = Cluster::start(3).await;
    let load = Load::start(seed);
    REGIONS
        .iter()
        .for_each(|i| load.put_in_service(&cluster, *i));
    load.wait_for_pushes(10).await;
    for i in REGIONS {
        restart(&mut cluster, &load, i).await;
    }
    stop_and_verify_load(&cluster, load).await;
}

fn roadstead(cluster: &Cluster, args: &str) -> (Option<i32>, String) {
    let mut command = Command::new(ROADSTEAD);
    command.args(args.split(' '));
    let output = run(command.env("ROADSTEAD_SERVER", cluster.servers()));
    let message = [output.stdout, output.stderr].concat();
    (
        output.status.code(),
        String::from_utf8_lossy(&message).into_owned(),
    )
}

/// Waits until all nodes have the same state. Both releases must apply entries identically (I7).
async fn wait_for_same_state(cluster: &Cluster) {
    eventually("all nodes have the same state", TIMEOUT, || async {
        let verified = cluster.client(0).json("/api/v1/verify/metadata").await?;
        assert_ne!(verified["verdict"], "different", "{verified}");
        (verified["verdict"] == "equal").then_some(())
    })
    .await;
}

/// A signature policy for `team`, a vulnerability policy for `scan`, and a webhook that fails.
struct PullPolicies {
    signer: Signer,
    adapter: Adapter,
}

impl PullPolicies {
    async fn set(cluster: &Cluster) -> PullPolicies {
        let (signer, adapter) = (Signer::new(), Adapter::start().await);
        let client = cluster.client(0);
        let signed = json!({"signed-by": signer.key, "unsigned": "refuse"});
        put_policy(&client, "team", signed).await;
        put_policy(&client, "scan", json!({"findings": "high"})).await;
        let settings = json!({"url": adapter.url, "prefix": "scan"});
        for path in ["/api/v1/scanners/mock", "/api/v1/webhooks/failing"] {
            expect_ok(call(&client, Method::PUT, path, &settings).await);
        }
        PullPolicies { signer, adapter }
    }

    /// Pushes a signed image and a vulnerable one, and waits for every region to decide correctly.
    async fn check(&self, cluster: &Cluster, region: usize, tag: &str) {
        let (client, image) = (cluster.client(region), Image::small(tag));
        let finding = json!({"id": "CVE-2026-1", "severity": "Critical"});
        let layer = image.blobs[1].0.to_string().leak();
        self.adapter.state().findings.push((layer, finding));
        for repository in ["team/app", "scan/app"] {
            assert_eq!(client.push(repository, tag, &image).await.unwrap(), 201);
        }
        assert_eq!(pull(&client, "team/app", tag).await.0, 403);
        self.signer.sign_by_tag(&client, &image).await;
        for client in REGIONS.map(|i| cluster.client(i)) {
            eventually("both policies have decided", TIMEOUT, || async {
                let is_admitted = pull(&client, "team/app", tag).await.0 == 200;
                (is_admitted && pull(&client, "scan/app", tag).await.0 == 403).then_some(())
            })
            .await;
        }
    }
}

/// Adds a signer and a block through `region`, as commands in even rounds and as configuration steps
/// in odd ones. Every region must then enforce those of all rounds.
async fn check_extensions(cluster: &Cluster, region: usize, round: usize) {
    let (client, name) = (cluster.client(region), format!("keyless{round}"));
    let (mut signer, block) = (keyless::signer(), json!({"reason": "INC-1"}));
    signer["prefix"] = json!(name);
    let (image, signature) = (keyless::artifact("image"), keyless::artifact("bundle"));
    keyless::push_signed(&client, &name, &image, &signature).await;
    let (blocked, unsigned) = (Image::small(&name), Image::small("unsigned"));
    assert_eq!(client.push("blocked", &name, &blocked).await.unwrap(), 201);
    assert_eq!(
        client.push(&name, "unsigned", &unsigned).await.unwrap(),
        201
    );
    let digest = blocked.digest.to_string();
    if round.is_multiple_of(2) {
        expect_ok(
            call(
                &client,
                Method::PUT,
                &format!("/api/v1/signers/{name}"),
                &signer,
            )
            .await,
        );
        expect_ok(
            call(
                &client,
                Method::PUT,
                &format!("/api/v1/blocks/{digest}"),
                &block,
            )
            .await,
        );
    } else {
        let body =
            json!({"configuration": {"signers": {&name: signer}, "blocks": {digest: block}}});
        expect_ok(call(&client, Method::POST, "/api/v1/configuration", &body).await);
    }
    put_policy(&client, &name, json!({"unsigned": "refuse"})).await;
    wait_for_same_state(cluster).await;
    for client in REGIONS.map(|i| cluster.client(i)) {
        for name in (0..=round).map(|round| format!("keyless{round}")) {
            assert_eq!(pull(&client, "blocked", &name).await.0, 403);
            assert_eq!(pull(&client, &name, "unsigned").await.0, 403);
            assert_eq!(pull(&client, &name, "v1").await.0, 200);
        }
    }
    // The records of the other regions come from a peer call.
    let records = client
        .json(&format!("/api/v1/pulls/{name}:v1"))
        .await
        .unwrap();
    for i in REGIONS {
        let region = json!(cluster.name(i)).to_string();
        assert!(records["pulls"].to_string().contains(&region), "{records}");
    }
}

fn rebuilt_image(build: usize) -> Image {
    Image::new("rebuilt", vec![rebuilt_blob(1, build, 512 << 10)])
}

/// Pushes a rebuilt layer to `region`, and pulls it in every region.
async fn check_rebuilt_layer(cluster: &Cluster, region: usize, build: usize) {
    let (image, tag) = (rebuilt_image(build), format!("v{build}"));
    let pushed = cluster.client(region).push("rebuilt", &tag, &image).await;
    assert_eq!(pushed.unwrap(), 201);
    for client in REGIONS.map(|i| cluster.client(i)) {
        client.pull("rebuilt", &tag, &image).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of an earlier release: just long upgrade"]
async fn upgrade_can_be_rolled_back_until_finalized() {
    let old =
        PathBuf::from(std::env::var_os("ROADSTEAD_OLD_BINARY").expect("ROADSTEAD_OLD_BINARY"));
    let new = node_binary();
    let seed = seed("upgrading, and back");
    let mut cluster = Cluster::start_with_binary(old.clone(), 3).await;
    let upgrade = cluster.client(0).json("/api/v1/upgrade").await.unwrap();
    let old_version = upgrade["cluster_version"].as_u64().unwrap();
    let load = Load::start(seed);
    REGIONS
        .iter()
        .for_each(|i| load.put_in_service(&cluster, *i));
    load.wait_for_pushes(10).await;
    let mut steps = vec![(0, &new), (1, &new), (1, &old), (0, &old)];
    steps.extend(REGIONS.map(|i| (i, &new)));
    // Release 0.1.0 has no pull policies.
    let mut policies = None;
    if old_version >= 12 {
        policies = Some(PullPolicies::set(&cluster).await);
    }
    push_base(&cluster, "rebuilt", &rebuilt_image(0)).await;
    if old_version >= 15 {
        check_extensions(&cluster, 0, 0).await;
    }
    for (step, (i, binary)) in steps.into_iter().enumerate() {
        let to = if *binary == new {
            "the new release"
        } else {
            "the old release"
        };
        println!("  {} to {to}", cluster.name(i));
        cluster.set_binary(i, binary.clone());
        let mode = (*binary == new).then(|| (DELTA_MODE.to_owned(), "always".to_owned()));
        cluster.set_region_env(i, mode.into_iter().collect());
        restart(&mut cluster, &load, i).await;
        check_rebuilt_layer(&cluster, i, step + 1).await;
        if step == 0 && old_version < 13 {
            for result in ["ok", "failed"] {
                let count = delta_transfers(&cluster, i, result).await;
                assert_eq!(count, 0, "a delta was sent to the old release");
            }
        }
        if old_version >= 15 {
            check_extensions(&cluster, i, step + 1).await;
        }
        if let Some(policies) = &policies {
            policies.check(&cluster, i, &format!("v{step}")).await;
        }
        wait_for_same_state(&cluster).await;
    }
    if old_version == u64::from(COMMAND_VERSION) {
        return stop_and_verify_load(&cluster, load).await;
    }
    // Features that the old release cannot read are rejected until the upgrade is finalized.
    let new_feature_command = "policy set unused keep=a,@images";
    if old_version < 13 {
        let (code, message) = roadstead(&cluster, new_feature_command);
        assert_eq!(code, Some(2), "{message}");
        assert!(message.contains("upgrade finalize"), "{message}");
    }
    let is_name_blocked = || {
        assert_eq!(roadstead(&cluster, "region cancel-add r9").0, Some(0));
        roadstead(&cluster, "region add r9 --dry-run")
            .1
            .contains("this name is blocked")
    };
    assert_eq!(is_name_blocked(), old_version >= 14);
    let (code, message) = roadstead(&cluster, "upgrade show");
    assert_eq!(code, Some(0), "{message}");
    println!("  {}", message.lines().next().unwrap_or_default());
    let new_version = format!("cluster version {COMMAND_VERSION}");
    assert!(!message.starts_with(&new_version), "{message}");
    let (code, message) = roadstead(&cluster, "upgrade finalize");
    assert_eq!(code, Some(0), "{message}");
    assert!(message.starts_with(&new_version), "{message}");
    assert!(is_name_blocked());
    let (code, message) = roadstead(&cluster, new_feature_command);
    assert_eq!(code, Some(0), "{message}");
    load.wait_for_pushes(10).await;
    let policies = match policies {
        Some(policies) => policies,
        None => PullPolicies::set(&cluster).await,
    };
    policies.check(&cluster, 0, "finalized").await;
    wait_for_same_state(&cluster).await;
    // After finalization, the old release exits with an explanation.
    load.take_out_of_service(2).await;
    cluster.stop(2);
    cluster.set_binary(2, old);
    cluster.set_region_env(2, Vec::new());
    cluster.allow_error("is of a kind that this release does not know");
    cluster.allow_error("Raft has ended");
    cluster.run(2);
    let exit_status = cluster.wait_for_exit(2, TIMEOUT).await;
    assert!(!exit_status.success());
    let log = std::fs::read_to_string(cluster.log_file(2)).unwrap();
    // It fails at startup or, if it has no startup check, at the first unknown log entry.
    let message = ["cluster versions up to", "release does not know"];
    assert!(message.iter().any(|message| log.contains(message)), "{log}");
    cluster.set_binary(2, new);
    cluster.run(2);
    let is_back = || async {
        let regions: Value = cluster.client(2).json("/api/v1/regions").await?;
        let mut regions = regions["regions"].as_array()?.iter();
        regions.all(|r| r["state"] == "up").then_some(())
    };
    eventually("the region is back on the new release", TIMEOUT, is_back).await;
    load.put_in_service(&cluster, 2);
    load.wait_for_pushes(10).await;
    stop_and_verify_load(&cluster, load).await;
}
