//! Kills the leader while clients push and pull in another region. They must see a slow response,
//! not an error (P5).

use std::process::Command;
use std::time::{Duration, Instant};

use crate::harness::cluster::Cluster;
use crate::harness::{images, rounds};

#[tokio::test(flavor = "multi_thread")]
async fn podman_pushes_and_pulls_while_the_leader_is_killed() {
    let rounds = rounds(2);
    let mut cluster = Cluster::start(3).await;
    let storage = tempfile::tempdir().expect("temp dir");
    let podman = || images::podman(storage.path());
    let source = format!("dir:{}", images::busybox().display());
    let pulled = images::run_checked(podman().args(["pull", "-q", &source]));
    let mut failed = 0;
    let mut slowest = Duration::ZERO;
    for round in 0..rounds {
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let name = format!("{}/held/podman:{round}", cluster.registry(follower));
        let push = |name: &str| -> Command {
            let mut command = podman();
            command.args(["push", "-q", "--tls-verify=false", &pulled, name]);
            command
        };
        // The leader dies during the push, so the manifest write has to wait for an election.
        let mut pushing = push(&name).spawn().expect("start podman");
        let started = Instant::now();
        cluster.kill(leader);
        let pushed = pushing.wait().expect("podman ends");
        slowest = slowest.max(started.elapsed());
        images::run_checked(podman().args(["rmi", "-f", &name]).arg("--ignore"));
        let pull = images::run(podman().args(["pull", "-q", "--tls-verify=false", &name]));
        if !pushed.success() || !pull.status.success() {
            eprintln!(
                "round {round}: push {pushed}, pull {}",
                String::from_utf8_lossy(&pull.stderr)
            );
            failed += 1;
        }
        images::run_checked(podman().args(["pull", "-q", &source]));
        cluster.run(leader);
        cluster.wait_ready(Duration::from_secs(60)).await;
    }
    println!("leader_loss: {rounds} rounds, {failed} failed, slowest push {slowest:?}");
    assert_eq!(failed, 0);
}
