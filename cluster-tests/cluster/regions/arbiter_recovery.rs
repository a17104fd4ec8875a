//! Tests `recover` and `backup restore` for a cluster that has an arbiter.

use std::process::Output;

use serde_json::Value;

use crate::harness::cluster::Cluster;
use crate::harness::cluster::arbiter::arbiter_env;
use crate::harness::commands::{command, expect_success, output_text, run_async, run_line};
use crate::harness::images::run;
use crate::harness::recovery::{give_up_lost_regions, path_str, wait_until_writable};
use crate::harness::two_regions::{TIMEOUT, pull, push, start_with_image};

/// Runs `recover` on r1 with a configuration file and `options`, and declares r2 lost.
fn recover(cluster: &Cluster, options: &[&str]) -> Output {
    let (data_dir, config) = (cluster.data_dir(0), cluster.dir().join("r1.toml"));
    let text =
        format!("node = {{ region = 'r1', data_dir = {data_dir:?} }}\ncluster.bootstrap = true\n");
    std::fs::write(&config, text).unwrap();
    let mut command = command(&["recover", "--lost", "r2", "--yes"]);
    command.arg("--data-dir").arg(data_dir);
    command.arg("--config").arg(config);
    command.envs([arbiter_env(&cluster.arbiter_dir())]);
    run(command.args(options))
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, part: &str) {
    let text = output_text(output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(text.contains(part), "{part} in {text}");
}

fn is_retired(cluster: &Cluster) -> bool {
    let content = std::fs::read(cluster.arbiter_object()).unwrap();
    serde_json::from_slice::<Value>(&content).unwrap()["is_retired"] == true
}

/// Starts the recovered r1, and checks that it accepts pushes and has the image `before`.
async fn assert_recovered(cluster: &mut Cluster) {
    cluster.run(0);
    give_up_lost_regions(cluster, 0).await;
    wait_until_writable(cluster, 0).await;
    pull(cluster, 0, "before").await;
    push(cluster, 0, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recover_is_refused_until_the_holder_has_stopped() {
    let mut cluster = start_with_image().await;
    cluster.kill(0);
    push(&cluster, 1, "missed").await;
    // At a new address, only the arbiter shows that r2 is running, as in a partition.
    cluster.kill(1);
    cluster.move_peer(1).await;
    cluster.run(1);
    wait_until_writable(&cluster, 1).await;

    for options in [&[][..], &["--without-arbiter"]] {
        assert_exit(&recover(&cluster, options), 2, "still writing");
    }
    assert!(!is_retired(&cluster));
    push(&cluster, 1, "undisturbed").await;

    cluster.kill(1);
    assert_exit(&recover(&cluster, &[]), 0, "r2 held the arbiter");
    assert!(is_retired(&cluster));
    assert_recovered(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recover_continues_without_the_arbiter_only_on_request() {
    let mut cluster = start_with_image().await;
    cluster.kill(0);
    cluster.kill(1);
    std::fs::remove_file(cluster.arbiter_object()).unwrap();

    assert_exit(&recover(&cluster, &[]), 2, "--without-arbiter");
    let waived = recover(&cluster, &["--without-arbiter"]);
    assert_exit(&waived, 0, "failed to check the arbiter");
    assert_recovered(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_restored_copy_leaves_the_arbiter_of_the_original_unchanged() {
    let mut original = start_with_image().await;
    let backup = original.dir().join("backup");
    let line = format!("backup create {}", backup.display());
    run_line(&original, &line, true);
    // The original is stopped, so any change of its object would come from the copy.
    original.kill(0);
    original.kill(1);
    let object = original.arbiter_object();
    let content = std::fs::read(&object).unwrap();

    let (name, value) = arbiter_env(&original.arbiter_dir());
    let copy = Cluster::allocate(&["voter"], &[(name.as_str(), value.as_str())]).await;
    let mut copy = copy.without_accounts();
    let (data_dir, peer) = (copy.data_dir(0), copy.advertised(0));
    let args = [
        ["restore", path_str(&backup)],
        ["-o", "json"],
        ["--data-dir", path_str(&data_dir)],
        ["--region", "r1"],
        ["--peer-advertise", &peer],
    ];
    expect_success(&run_async(&[&["backup"][..], args.as_flattened()].concat()).await);
    copy.run(0);
    let second = copy.add_region("r2", "voter").await;
    copy.wait_members(&[0, second], TIMEOUT).await;
    copy.wait_for_arbiter(second, "ready").await;
    copy.kill(0);
    push(&copy, second, "copy").await;

    assert_eq!(original.arbiter_objects().len(), 2);
    assert_eq!(std::fs::read(&object).unwrap(), content);
}
