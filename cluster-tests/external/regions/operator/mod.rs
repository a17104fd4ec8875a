//! The operator test of `regions/operator`, for the features that need other programs: three regions
//! with a region list, a join secret, a key file, accounts, buckets and wrong clocks.
//!
//! The seed chooses the steps, their regions and their options. After each step, every image must be
//! pullable, and no revoked secret may work. At the end, the printed hints must lead to a healthy status, a
//! backup and a passed drill.

mod runbooks;
mod site;
mod standbys;
mod steps;

use Step::*;
use site::Site;

use crate::harness::cluster::Cluster;
use crate::harness::fleet::TIMEOUT;
use crate::harness::images::run_checked;
use crate::harness::{rounds, seed};

#[derive(Clone, Copy, Debug)]
enum Step {
    Revoke,
    Replace,
    /// A region with the only replica of an image is replaced, and the tag is rebuilt.
    LoseImage,
    /// All metadata is lost, and a new cluster is started on one region's blobs before the restore.
    LoseMetadata,
    RestoreWithoutKey,
    RestoreElsewhere,
    Undo,
    WrongClock,
}

async fn run(seed: u64, steps: &[Step]) {
    println!("ROADSTEAD_SEED={seed}: {steps:?}");
    let mut site = Site::start(seed).await;
    for step in steps {
        let i = site.rng.usize(..3);
        println!("{step:?} in r{i}");
        match step {
            Revoke => site.revoke().await,
            Replace => site.replace(i).await,
            LoseImage => site.lose_image(i).await,
            LoseMetadata => site.lose_metadata(i).await,
            RestoreWithoutKey => site.restore_beside(i, true).await,
            RestoreElsewhere => site.restore_beside(i, false).await,
            Undo => site.recover_and_undo(i).await,
            WrongClock => site.wrong_clock(i).await,
        }
        site.check_guarantees().await;
    }
    site.back_up("").await;
    site.pass_drill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disasters_delete_no_blob() {
    run(seed("disasters"), &[LoseMetadata, WrongClock]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disasters_leave_no_second_writable_cluster() {
    run(seed("disasters"), &[RestoreWithoutKey, RestoreElsewhere]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disasters_respect_earlier_decisions() {
    run(seed("disasters"), &[Revoke, Replace, Undo]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disasters_with_a_real_loss_end_healthy() {
    run(seed("disasters"), &[LoseImage]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_disasters_break_no_guarantee() {
    let all = [
        Revoke,
        Replace,
        LoseImage,
        LoseMetadata,
        RestoreWithoutKey,
        RestoreElsewhere,
        Undo,
        WrongClock,
    ];
    let first = seed("disasters");
    for seed in (0..rounds(1) as u64).map(|round| first.wrapping_add(round)) {
        let mut rng = fastrand::Rng::with_seed(!seed);
        run(seed, &[(); 4].map(|()| all[rng.usize(..all.len())])).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn root_does_not_take_over_the_directory_of_the_service() {
    let mut cluster = Cluster::start(1).await;
    cluster.stop(0);
    run_checked(
        std::process::Command::new("chown")
            .args(["-R", "65534"])
            .arg(cluster.data_dir(0)),
    );
    cluster.run(0);
    assert_eq!(cluster.wait_for_exit(0, TIMEOUT).await.code(), Some(2));
    assert!(
        std::fs::read_to_string(cluster.log_file(0))
            .unwrap()
            .contains("belongs to user 65534")
    );

    // A survivor of a recovery, or a node that waits to join, has no metadata.
    std::fs::remove_dir_all(cluster.data_dir(0).join("meta")).unwrap();
    cluster.run(0);
    assert_eq!(cluster.wait_for_exit(0, TIMEOUT).await.code(), Some(2));
    assert!(!cluster.data_dir(0).join("meta").exists());

    // The directory of a node that has never run has no lock file either.
    std::fs::remove_file(cluster.data_dir(0).join("lock")).unwrap();
    cluster.run(0);
    assert_eq!(cluster.wait_for_exit(0, TIMEOUT).await.code(), Some(2));
    assert!(!cluster.data_dir(0).join("lock").exists());
}
