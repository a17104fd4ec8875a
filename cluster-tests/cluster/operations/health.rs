//! Tests what `roadstead status` reports while a node starts or cannot be reached.

use std::process::Stdio;
use std::time::Duration;

use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn wait_healthy_waits_for_the_socket_of_a_starting_node() {
    let mut cluster = Cluster::start(1).await;
    cluster.stop(0);
    let _ = std::fs::remove_file(cluster.data_dir(0).join("admin.sock"));
    let mut status = command(&["status", "--wait-healthy", "--timeout", "1m", "--data-dir"]);
    let status = status
        .arg(cluster.data_dir(0))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let waiting = status.spawn().unwrap();
    cluster.run(0);
    let output = waiting.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_that_the_leader_cannot_reach_is_not_healthy() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let mut cluster = Cluster::start(1).await;
    let learner = cluster.add_region("r2", "learner").await;
    cluster.wait_members(&[0, learner], TIMEOUT).await;
    cluster.kill(learner);
    cluster.break_link_one_way(0, learner);
    cluster.run(learner);
    let status = eventually("the learner names the cause", TIMEOUT, || async {
        let status = cluster.status(learner).await?;
        let reasons = status["reasons"].to_string();
        reasons
            .contains("the leader cannot connect to its peer address")
            .then_some(status)
    })
    .await;
    assert_eq!(status["healthy"], false);
}
