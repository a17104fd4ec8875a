//! Tests rolling restarts, upgrades and rollbacks under load. `just long upgrade` builds the
//! earlier releases that the upgrade tests need.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use reqwest::Method;
use roadstead::state::COMMAND_VERSION;
use serde_json::json;

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::Image;
use crate::harness::cluster::{Cluster, node_binary};
use crate::harness::commands::run_line;
use crate::harness::deltas::{DELTA_MODE, push_base, rebuilt_blob};
use crate::harness::keyless;
use crate::harness::load::Load;
use crate::harness::released::{assert_migrated, assert_serves, killed_cluster};
use crate::harness::scanner::{Adapter, pull};
use crate::harness::seed;
use crate::harness::signer::Signer;
use crate::harness::wait::eventually;
use crate::released::migration::{wait_for_obstacle, wait_for_same_state};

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
    let mut cluster = Cluster::start(3).await;
    let load = start_load(&cluster, "upgrading").await;
    for i in REGIONS {
        restart(&mut cluster, &load, i).await;
    }
    stop_and_verify_load(&cluster, load).await;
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
async fn check_signers_and_blocks(cluster: &Cluster, region: usize, round: usize) {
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
    for i in REGIONS {
        check_merged_views(cluster, i, &name).await;
    }
}

/// Checks that `region` reads the pull records, audit log and status of every region, whichever
/// release each runs. Every region must have served `repository:v1`.
async fn check_merged_views(cluster: &Cluster, region: usize, repository: &str) {
    let client = cluster.client(region);
    let pulls = format!("/api/v1/pulls/{repository}:v1");
    // The first call after a restart may use a connection that the restart has closed.
    let without_gaps = async |path: &str| {
        eventually(&format!("{path} has no gaps"), TIMEOUT, || async {
            let merged = client.json(path).await?;
            (merged["gaps"] == json!([])).then_some(merged)
        })
        .await
    };
    let records = without_gaps(&pulls).await;
    let audit = without_gaps("/api/v1/audit?all_nodes=true").await;
    let status = cluster.status(region).await.unwrap();
    for name in REGIONS.map(|i| cluster.name(i)) {
        let quoted = json!(name).to_string();
        assert!(records["pulls"].to_string().contains(&quoted), "{records}");
        assert!(audit["regions"].to_string().contains(&quoted), "{name}");
        assert!(status["serving"][name].is_object(), "{status}");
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

fn binary(variable: &str) -> PathBuf {
    std::env::var_os(variable).expect(variable).into()
}

async fn start_load(cluster: &Cluster, name: &str) -> Load {
    let load = Load::start(seed(name));
    for i in REGIONS {
        load.put_in_service(cluster, i);
    }
    load.wait_for_pushes(10).await;
    load
}

/// Upgrades two regions from `old`, rolls them back, and then upgrades all three.
/// `paused_by` is who must have paused collection before the upgrade is finalized.
async fn upgrade_with_rollback(
    cluster: &mut Cluster,
    load: &Load,
    old: &PathBuf,
    paused_by: Option<&str>,
) {
    let new = node_binary();
    let mut steps = vec![(0, &new), (1, &new), (1, old), (0, old)];
    steps.extend(REGIONS.map(|i| (i, &new)));
    let last_round = steps.len();
    let policies = PullPolicies::set(cluster).await;
    push_base(cluster, "rebuilt", &rebuilt_image(0)).await;
    check_signers_and_blocks(cluster, 0, 0).await;
    for (step, (i, binary)) in steps.into_iter().enumerate() {
        let release = if *binary == new { "new" } else { "old" };
        println!("  {} to the {release} release", cluster.name(i));
        cluster.set_binary(i, binary.clone());
        let mode = (*binary == new).then(|| (DELTA_MODE.to_owned(), "always".to_owned()));
        cluster.set_region_env(i, mode.into_iter().collect());
        restart(cluster, load, i).await;
        check_rebuilt_layer(cluster, i, step + 1).await;
        check_signers_and_blocks(cluster, i, step + 1).await;
        policies.check(cluster, i, &format!("v{step}")).await;
        wait_for_same_state(cluster).await;
    }
    assert_migrated(&cluster.client(0), paused_by).await;
    let finalized = run_line(cluster, "upgrade finalize", true);
    let version = format!("cluster version {COMMAND_VERSION}");
    assert!(finalized.starts_with(&version), "{finalized}");
    load.wait_for_pushes(10).await;
    check_signers_and_blocks(cluster, 0, last_round + 1).await;
    check_signers_and_blocks(cluster, 1, last_round + 2).await;
    policies.check(cluster, 0, "finalized").await;
    wait_for_same_state(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of the previous release: just long upgrade"]
async fn upgrade_can_be_rolled_back_until_finalized() {
    let old = binary("ROADSTEAD_PREVIOUS_BINARY");
    let mut cluster = Cluster::start_with_binary(old.clone(), 3).await;
    let load = start_load(&cluster, "upgrading, and back").await;
    upgrade_with_rollback(&mut cluster, &load, &old, None).await;
    stop_and_verify_load(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of the previous release: just long upgrade"]
async fn upgrade_is_rolling_if_the_previous_one_was_never_finalized() {
    let old = binary("ROADSTEAD_PREVIOUS_BINARY");
    let (mut cluster, tags) = killed_cluster("b68a16b").await;
    for i in REGIONS {
        cluster.set_binary(i, old.clone());
    }
    cluster.run_all().await;
    let upgrade = cluster.client(0).json("/api/v1/upgrade").await.unwrap();
    assert_eq!(upgrade["cluster_version"], 17);
    let load = start_load(&cluster, "upgrading from version 17").await;
    upgrade_with_rollback(&mut cluster, &load, &old, Some("the upgrade")).await;
    run_line(&cluster, "policy unset team unsigned", true);
    assert_serves(&cluster.client(0), &tags).await;
    stop_and_verify_load(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of 0.7.0: just long upgrade"]
async fn upgrade_from_an_older_release_waits_and_harms_nothing() {
    let old = binary("ROADSTEAD_OLDER_BINARY");
    let mut cluster = Cluster::start_with_binary(old.clone(), 3).await;
    let load = start_load(&cluster, "upgrading from 0.7.0 by mistake").await;
    load.take_out_of_service(0).await;
    assert!(cluster.stop(0).success());
    cluster.set_binary(0, node_binary());
    cluster.run(0);
    wait_for_obstacle(&cluster, 0, "region r2 runs 0.7.0").await;

    let added = cluster.add_region("r4", "voter").await;
    eventually("the added node says why it waits", TIMEOUT, || async {
        let log = std::fs::read_to_string(cluster.log_file(added)).unwrap();
        log.contains("because the cluster runs release 0.7.0")
            .then_some(())
    })
    .await;
    load.wait_for_pushes(30).await;
    let upgrade = cluster.client(1).json("/api/v1/upgrade").await.unwrap();
    assert_eq!(upgrade["cluster_version"], 17, "{upgrade}");
    assert_eq!(upgrade["nodes"].as_array().unwrap().len(), 3, "{upgrade}");
    let status = cluster.status(1).await.unwrap();
    assert_eq!(status["healthy"], false, "{status}");
    cluster.stop(added);

    // The mistake can be undone.
    cluster.set_binary(0, old);
    restart(&mut cluster, &load, 0).await;
    wait_for_same_state(&cluster).await;
    stop_and_verify_load(&cluster, load).await;
}

/// Returns a cluster of 0.7.0 that has one image, and the binary of that release.
async fn older_cluster() -> (Cluster, PathBuf, Image) {
    let old = binary("ROADSTEAD_OLDER_BINARY");
    let cluster = Cluster::start_with_binary(old.clone(), 3).await;
    let image = Image::small("before");
    let pushed = cluster.client(0).push("team/app", "before", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    (cluster, old, image)
}

fn start_new_release(cluster: &mut Cluster, regions: &[usize]) {
    for i in regions {
        assert!(cluster.stop(*i).success());
    }
    for i in regions {
        cluster.set_binary(*i, node_binary());
        cluster.run(*i);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of 0.7.0: just long upgrade"]
async fn upgrade_waits_for_an_older_node_that_restarts() {
    let (mut cluster, _, image) = older_cluster().await;
    start_new_release(&mut cluster, &[0, 1]);
    for i in [0, 1] {
        wait_for_obstacle(&cluster, i, "region r3 runs 0.7.0").await;
    }
    assert!(cluster.stop(2).success());
    for i in [0, 1] {
        wait_for_obstacle(&cluster, i, "may be restarting").await;
    }
    cluster.set_binary(2, node_binary());
    cluster.run(2);
    cluster.wait_ready(TIMEOUT).await;
    assert_migrated(&cluster.client(2), Some("the upgrade")).await;
    let pulled = cluster.client(2).pull("team/app", "before", &image).await;
    pulled.unwrap();
}

/// An older node that stored the entries after the raise would drop their unknown fields (A30).
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of 0.7.0: just long upgrade"]
async fn upgrade_sends_no_new_entries_to_an_older_node_that_returns() {
    let (mut cluster, _, image) = older_cluster().await;
    cluster.kill(2);
    start_new_release(&mut cluster, &[0, 1]);
    cluster.wait_ready(TIMEOUT).await;
    cluster.run(2);
    eventually("status names the older node", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        status.to_string().contains("release_too_old").then_some(())
    })
    .await;
    let later = Image::small("later");
    let pushed = cluster.client(0).push("team/app", "later", &later).await;
    assert_eq!(pushed.unwrap(), 201);
    let upgrade = cluster.client(2).json("/api/v1/upgrade").await.unwrap();
    assert_eq!(upgrade["cluster_version"], 17, "{upgrade}");

    start_new_release(&mut cluster, &[2]);
    cluster.wait_ready(TIMEOUT).await;
    wait_for_same_state(&cluster).await;
    for (tag, image) in [("before", image), ("later", later)] {
        let pulled = cluster.client(2).pull("team/app", tag, &image).await;
        pulled.unwrap();
    }
}
