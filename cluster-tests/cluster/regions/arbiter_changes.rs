//! Tests that the arbiter follows changes of its setting and of the voters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinSet;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::cluster::arbiter::arbiter_env;
use crate::harness::commands::run_line;
use crate::harness::recovery::REPOSITORY;
use crate::harness::two_regions::{TIMEOUT, pull, push, wait_until_redundant};
use crate::harness::wait::eventually;

/// Advances log time often enough for a one-second grace period.
const FAST_TICKS: (&str, &str) = ("ROADSTEAD_TEST__TICK", "200");

/// Restarts one region after the other, with `env` as its own environment.
async fn restart_each(cluster: &mut Cluster, env: &[(String, String)]) {
    for i in 0..cluster.len() {
        cluster.stop(i);
        cluster.set_region_env(i, env.to_vec());
        cluster.run(i);
        cluster.wait_ready(TIMEOUT).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn voters_with_different_stores_get_no_arbiter() {
    let dir = tempfile::tempdir().unwrap();
    let envs = ["one", "other"].map(|name| vec![arbiter_env(&dir.path().join(name))]);
    let cluster = Cluster::start_each(&envs, &[]).await;
    let status = eventually("the status has the reason", TIMEOUT, || async {
        let status = cluster.status(cluster.leader().await).await?;
        assert_ne!(status["arbiter"]["state"], "ready", "{status}");
        let has_reason = status["warnings"].to_string().contains("same store");
        has_reason.then_some(status)
    })
    .await;
    let problem = status["arbiter"]["problem"].to_string();
    assert!(problem.contains("different values"), "{status}");
    assert_eq!(status["failure_tolerance"], 0, "{status}");
    push(&cluster, 0, "both").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_setting_can_be_added_to_and_removed_from_a_running_cluster() {
    let mut cluster = Cluster::start(2).await;
    run_line(&cluster, "policy set * on-unmet=accept", true);
    assert!(cluster.status(0).await.unwrap()["arbiter"].is_null());

    let env = [arbiter_env(&cluster.arbiter_dir())];
    restart_each(&mut cluster, &env).await;
    wait_until_redundant(&cluster).await;
    cluster.kill(0);
    push(&cluster, 1, "alone").await;
    cluster.run(0);
    wait_until_redundant(&cluster).await;

    restart_each(&mut cluster, &[]).await;
    for i in 0..2 {
        let status = eventually("the arbiter is removed", TIMEOUT, || async {
            let status = cluster.status(i).await?;
            status["arbiter"].is_null().then_some(status)
        })
        .await;
        assert_eq!(status["failure_tolerance"], 0, "{status}");
        push(&cluster, i, cluster.name(i)).await;
        pull(&cluster, i, "alone").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_third_voter_joins_and_leaves_without_a_failed_push() {
    let mut cluster = Cluster::start_with_arbiter(&[FAST_TICKS]).await;
    let is_done = Arc::new(AtomicBool::new(false));
    // In a task of its own, because the commands below block this one.
    let mut pushes = JoinSet::new();
    pushes.spawn({
        let (client, is_done) = (cluster.client(0), is_done.clone());
        async move {
            let mut tags = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                let tag = format!("v{}", tags.len());
                let image = Image::small(&tag);
                let status = client.push(REPOSITORY, &tag, &image).await;
                assert_eq!(status.unwrap(), 201, "{tag}");
                tags.push(tag);
            }
            tags
        }
    });
    let third = cluster.add_region("r3", "voter").await;
    cluster.wait_members(&[0, 1, third], TIMEOUT).await;
    cluster.wait_for_arbiter(0, "unused").await;
    run_line(&cluster, "region remove r3 --grace 1s", true);
    cluster.wait_for_exit(third, TIMEOUT).await;
    cluster.wait_for_arbiter(0, "ready").await;
    is_done.store(true, Ordering::Relaxed);
    let tags = pushes.join_next().await.unwrap().unwrap();

    wait_until_redundant(&cluster).await;
    cluster.kill(0);
    push(&cluster, 1, "alone").await;
    for tag in &tags {
        pull(&cluster, 1, tag).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_holder_replaces_a_lost_region() {
    let mut cluster = Cluster::start_with_arbiter(&[]).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster.kill(1);
    push(&cluster, 0, "alone").await;
    run_line(&cluster, "region replace r2 --yes", true);

    // Without the other voter and the arbiter, the survivor must be able to elect itself.
    eventually("the arbiter is removed", TIMEOUT, || async {
        cluster.arbiter_objects().is_empty().then_some(())
    })
    .await;
    cluster.kill(0);
    cluster.run(0);
    let replacement = cluster.add_region("r2", "voter").await;
    cluster.wait_members(&[0, replacement], TIMEOUT).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster.wait_for_arbiter(replacement, "ready").await;

    cluster.kill(0);
    push(&cluster, replacement, "after").await;
    pull(&cluster, replacement, "alone").await;
}
