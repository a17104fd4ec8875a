//! Tests that the default policy, `copies=all`, puts every blob in every region.

use std::time::Duration;

use serde_json::json;

use crate::harness::admin::put_policy;
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::run_line;
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn push(cluster: &Cluster, repository: &str) -> Image {
    let image = Image::small(repository);
    let pushed = cluster.client(0).push(repository, "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    image
}

fn has_files(cluster: &Cluster, region: usize, image: &Image) -> bool {
    let mut blobs = image.blobs.iter();
    blobs.all(|(digest, _)| blob_file(cluster, region, digest.hex()).exists())
}

async fn wait_for_files(cluster: &Cluster, regions: usize, image: &Image) {
    eventually("every region has the image", TIMEOUT, || async {
        (0..regions)
            .all(|region| has_files(cluster, region, image))
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fourth_region_receives_every_allowed_image_and_its_absence_harms_nobody() {
    let mut cluster = Cluster::start(3).await;
    put_policy(&cluster.client(0), "eu", json!({"regions": "r1,r2"})).await;
    let resident = push(&cluster, "eu/app").await;
    let existing = push(&cluster, "existing").await;
    cluster.wait_healthy(TIMEOUT).await;

    let fourth = cluster.add_region("r4", "learner").await;
    wait_for_files(&cluster, 4, &existing).await;
    for number in 0..4 {
        let image = push(&cluster, &format!("new{number}")).await;
        wait_for_files(&cluster, 4, &image).await;
    }

    cluster.kill(fourth);
    let missed = push(&cluster, "missed").await;
    wait_for_files(&cluster, 3, &missed).await;
    eventually("no blob is under-replicated", TIMEOUT, || async {
        (cluster.status(0).await?["under_replicated_blobs"] == 0).then_some(())
    })
    .await;

    cluster.run(fourth);
    wait_for_files(&cluster, 4, &missed).await;
    eventually("r4 has registered its replicas", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let held = |region: usize| status["regions"][region]["blobs_held"].as_u64();
        (held(fourth)? == held(2)?).then_some(())
    })
    .await;
    let excluded = blob_file(&cluster, fourth, resident.blobs[0].0.hex());
    assert!(!excluded.exists(), "the policy excludes r4");
}

#[tokio::test(flavor = "multi_thread")]
async fn absent_region_does_not_block_the_removal_of_another() {
    let mut cluster = Cluster::start(1).await;
    cluster.allow_error("permanently removed");
    for name in ["r2", "r3", "r4"] {
        cluster.add_region(name, "learner").await;
    }
    cluster.wait_ready(TIMEOUT).await;
    cluster.wait_healthy(TIMEOUT).await;
    cluster.kill(3);
    let image = push(&cluster, "app").await;
    eventually("the image has three replicas", TIMEOUT, || async {
        (cluster.status(0).await?["under_replicated_blobs"] == 0).then_some(())
    })
    .await;

    let output = run_line(&cluster, "region remove r3 --grace 0s --timeout 1m", true);
    let blobs = image.blobs.len();
    let warning = format!("{blobs} blob(s) will have fewer than three replicas until r4");
    assert!(output.contains(&warning), "{output}");
    cluster.wait_for_exit(2, TIMEOUT).await;
    assert!(has_files(&cluster, 0, &image) && has_files(&cluster, 1, &image));
    let status = cluster.status(0).await.unwrap();
    assert_eq!(status["under_replicated_blobs"], blobs);
    let mut conditions = status["conditions"].as_array().unwrap().iter();
    let is_reported = conditions.any(|condition| condition["code"] == "under_replicated");
    assert!(is_reported, "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_first_repairs_files_that_the_other_regions_have_lost() {
    let mut cluster = Cluster::start(1).await;
    cluster.allow_error("permanently removed");
    for name in ["r2", "r3"] {
        cluster.add_region(name, "learner").await;
    }
    cluster.wait_ready(TIMEOUT).await;
    cluster.wait_healthy(TIMEOUT).await;
    let image = push(&cluster, "app").await;
    eventually("the image has three replicas", TIMEOUT, || async {
        (cluster.status(0).await?["under_replicated_blobs"] == 0).then_some(())
    })
    .await;
    wait_for_files(&cluster, 3, &image).await;
    for region in [0, 1] {
        std::fs::remove_file(blob_file(&cluster, region, image.blobs[1].0.hex())).unwrap();
    }

    run_line(&cluster, "region remove r3 --grace 0s --timeout 1m", true);
    cluster.wait_for_exit(2, TIMEOUT).await;
    assert!(has_files(&cluster, 0, &image) && has_files(&cluster, 1, &image));
}
