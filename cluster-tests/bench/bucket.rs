//! Benchmarks a region with object storage against CNCF Distribution, both on a local SeaweedFS.

use std::fs::File;
use std::net::SocketAddr;

use roadstead::blobs::relative_path;

use crate::baselines::{Baseline, DISTRIBUTION_3};
use crate::blobs::LargeBlob;
use crate::connection::Connection;
use crate::harness::client::random_bytes;
use crate::harness::cluster::Cluster;
use crate::harness::faults::Links;
use crate::harness::object_stores::TestObjectStore;
use crate::report::Row;
use crate::{Testbed, mb_per_second, measure_interleaved, registry, seconds};

const SIZE: usize = 256 << 20;
const ROUNDS: usize = 5;
const REPOSITORY: &str = "bench/layers";
/// The throughput of one S3 request: 85 to 90 MB/s, per AWS's "Performance design patterns".
const S3_CONNECTION_RATE: u64 = 90_000_000;

fn push(to: SocketAddr, blob: &LargeBlob) -> f64 {
    seconds(|| Connection::new(to).push_blob(REPOSITORY, &blob.digest, blob.body()))
}

fn pull(from: SocketAddr, blob: &LargeBlob) -> f64 {
    seconds(|| drop(Connection::new(from).get(&format!("/v2/{REPOSITORY}/blobs/{}", blob.digest))))
}

/// Replaces the local file of a blob with a sparse one, as eviction under disk pressure does.
fn evict(cluster: &Cluster, blob: &LargeBlob) {
    let file = File::create(
        cluster
            .data_dir(0)
            .join("blobs")
            .join(relative_path(&blob.digest)),
    );
    file.and_then(|file| file.set_len(SIZE as u64))
        .expect("truncate the blob file");
}

/// Builds a row from the seconds that Roadstead and `baseline` took to transfer a blob.
fn row(label: &str, baseline: &'static str, elapsed: [f64; 2]) -> Row {
    let [measured, baseline_rate] = elapsed.map(|elapsed| mb_per_second(SIZE, elapsed));
    Row::new(label, measured, "MB/s").baseline(baseline, baseline_rate)
}

pub fn bucket(bed: &Testbed) {
    let dir = tempfile::tempdir().expect("temp dir");
    let objects = bed.run(TestObjectStore::seaweedfs(dir.path()));
    let bytes = random_bytes(1, SIZE);
    let blobs: Vec<LargeBlob> = (0..ROUNDS as u64)
        .map(|n| LargeBlob::new(n, &bytes))
        .collect();
    let (mut cluster, baseline) = (
        bed.cluster_with(&objects.settings("r1")),
        Baseline::on_bucket(objects.address),
    );
    let addresses = [registry(&cluster, 0), baseline.address];
    let pushes = measure_interleaved(ROUNDS, |round, variant| {
        push(addresses[variant], &blobs[round])
    });
    bed.report(row("Push of 256 MB to a bucket", DISTRIBUTION_3, pushes));
    let cold = |cluster: &Cluster, baseline: &Baseline| {
        blobs.iter().for_each(|blob| evict(cluster, blob));
        rustix::fs::sync();
        measure_interleaved(ROUNDS, |round, variant| {
            pull([addresses[0], baseline.address][variant], &blobs[round])
        })
    };
    let unthrottled = cold(&cluster, &baseline);
    // On loopback, an unthrottled cold pull measures this machine's CPU and page cache instead of
    // the store.
    bed.report(row("First pull from a bucket", DISTRIBUTION_3, unthrottled));
    // A virtual machine may return free memory to its host, which makes each new page of the page
    // cache expensive. Evicting just before each pull lets the kernel reuse the freed pages.
    let reused = measure_interleaved(3 * ROUNDS, |round, variant| {
        let blob = &blobs[round % ROUNDS];
        rustix::fs::sync();
        if variant == 0 {
            evict(&cluster, blob);
        }
        pull(addresses[variant], blob)
    });
    let label = "First pull from a bucket, reusing freed memory";
    bed.report(row(label, DISTRIBUTION_3, reused));

    let on_disk = bed.cluster(1);
    push(registry(&on_disk, 0), &blobs[0]);
    let warm = measure_interleaved(3 * ROUNDS, |_, variant| {
        pull([addresses[0], registry(&on_disk, 0)][variant], &blobs[0])
    });
    let cached = row("Cached pull from a bucket", "local disk", warm);
    bed.report(cached);

    let links = Links::new();
    links.limit(S3_CONNECTION_RATE);
    let throttled_store = bed.run(links.proxy_to(objects.address));
    cluster.stop(0);
    cluster.set_region_env(0, objects.settings_through("r1", throttled_store));
    cluster.run(0);
    bed.run(cluster.wait_ready(std::time::Duration::from_secs(60)));
    let throttled = cold(&cluster, &Baseline::on_bucket(throttled_store));
    let label = "First pull from a bucket, 90 MB/s per connection";
    bed.report(row(label, DISTRIBUTION_3, throttled));
}
