//! Kills a region immediately after it acknowledges a push. The other regions must still serve the
//! image (P1, P2), and a rebuilt layer that they may have received as a delta.

use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::deltas::{ALWAYS_DELTA, delta_transfers, push_base, rebuilt_gzip_layer};
use crate::harness::object_stores::TestObjectStore;
use crate::harness::{images, rounds, seed};

const REBUILT_REPOSITORY: &str = "loss/rebuilt";

/// Failure counts over all rounds. All must be zero.
#[derive(Debug, Default, PartialEq, Eq)]
struct Failures {
    pushes_failed: usize,
    images_lost: usize,
    pulls_failed: usize,
}

fn pull_and_compare(registry: &str, name: &str, image: &std::path::Path, failures: &mut Failures) {
    let (pulled, output) = images::skopeo_pull(registry, name);
    if !output.status.success() {
        eprintln!(
            "pull {name} from {registry}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        failures.pulls_failed += 1;
    } else if !images::same_image(image, pulled.path()) {
        failures.images_lost += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn image_survives_loss_of_receiving_region() {
    lose_regions(Cluster::start_with(3, &[ALWAYS_DELTA]).await, rounds(2)).await;
}

/// The same scenario with blobs in S3 and Azure. `.ci/selections` selects this test by name.
#[tokio::test(flavor = "multi_thread")]
async fn it_does_so_where_blobs_are_in_buckets() {
    let (s3, azure) = (TestObjectStore::s3().await, TestObjectStore::azure().await);
    let region_settings = [Vec::new(), s3.settings("r2"), azure.settings("r3")];
    let cluster = Cluster::start_each(&region_settings, &[ALWAYS_DELTA]).await;
    lose_regions(cluster, rounds(2)).await;
}

async fn lose_regions(mut cluster: Cluster, rounds: usize) {
    let mut rng = rand::rngs::StdRng::seed_from_u64(seed("region_loss"));
    let mut failures = Failures::default();
    let mut slowest_write = Duration::ZERO;
    let rebuilt = |build| Image::new("rebuilt", vec![rebuilt_gzip_layer(1, build)]);
    push_base(&cluster, REBUILT_REPOSITORY, &rebuilt(0)).await;
    let mut deltas = 0;
    for round in 0..rounds {
        let lost = rng.random_range(0..3);
        // Use the large image in every tenth round, or in the last round of a short run.
        let is_large = if rounds >= 10 {
            round % 10 == 9
        } else {
            round + 1 == rounds
        };
        let image = if is_large {
            images::large_image()
        } else {
            images::busybox()
        };
        let (build, tag) = (rebuilt(round + 1), format!("v{round}"));
        let (client, before) = (
            cluster.client(lost),
            delta_transfers(&cluster, lost, "ok").await,
        );
        assert_eq!(
            client.push(REBUILT_REPOSITORY, &tag, &build).await.unwrap(),
            201
        );
        deltas += delta_transfers(&cluster, lost, "ok").await - before;
        let name = format!("loss/round{round}:v1");
        let push = images::skopeo_push(image, &cluster.registry(lost), &name);
        cluster.kill(lost);
        let killed = Instant::now();
        if !push.status.success() {
            eprintln!("push {name}: {}", String::from_utf8_lossy(&push.stderr));
            failures.pushes_failed += 1;
        }
        let survivors: Vec<usize> = (0..3).filter(|i| *i != lost).collect();
        let next = format!("loss/round{round}:v2");
        let registry = cluster.registry(survivors[0]);
        // The push runs beside the pulls, so that their duration does not count as an outage.
        let (push, outage) = std::thread::scope(|scope| {
            let pushing = scope.spawn(|| {
                let push = images::skopeo_push(images::busybox(), &registry, &next);
                (push, killed.elapsed())
            });
            for survivor in &survivors {
                pull_and_compare(&cluster.registry(*survivor), &name, image, &mut failures);
            }
            pushing.join().unwrap()
        });
        slowest_write = slowest_write.max(outage);
        if !push.status.success() {
            eprintln!("push {next}: {}", String::from_utf8_lossy(&push.stderr));
            failures.pushes_failed += 1;
        }
        assert!(
            outage < Duration::from_secs(60),
            "no push within the minute"
        );
        for survivor in survivors {
            let client = cluster.client(survivor);
            client.pull(REBUILT_REPOSITORY, &tag, &build).await.unwrap();
        }
        cluster.run(lost);
        cluster.wait_ready(Duration::from_secs(60)).await;
        pull_and_compare(&cluster.registry(lost), &name, image, &mut failures);
        pull_and_compare(
            &cluster.registry(lost),
            &next,
            images::busybox(),
            &mut failures,
        );
    }
    println!(
        "region_loss: {rounds} rounds, {deltas} deltas, {failures:?}, slowest from kill to the next acknowledged push {slowest_write:?}"
    );
    assert_eq!(failures, Failures::default());
    assert!(deltas > 0, "no push used a delta");
}
