//! Benchmarks how downloads affect each other, from a disk and from a bucket, with TLS and accounts.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::task::JoinSet;

use crate::connection::{Endpoint, blob_path};
use crate::fleet::{NODES, Node, count_failures, raise_file_limit, roll_out, rollout_image};
use crate::harness::client::{random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::disks::Host;
use crate::harness::faults::Links;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::replicas::blob_file;
use crate::lineup::{REPOSITORY, secure_cluster_of, secure_endpoint, secure_settings};
use crate::usage::{cpu_seconds, read_mib};
use crate::{Testbed, mb_per_second, pause, seconds};

const SLOW_BYTES_PER_SECOND: f64 = 2000.0;
const BUCKET_ROUND_TRIP: Duration = Duration::from_millis(100);
const FAST_BLOB_BYTES: usize = 128 << 20;
/// A starved pull is measured for this long.
const MAX_PULL_TIME: Duration = Duration::from_secs(10);

fn bucket_cluster(bed: &Testbed, binary: PathBuf, bucket: &[(String, String)]) -> Cluster {
    let mut settings = secure_settings(bed).to_vec();
    settings.extend(bucket.iter().map(|(key, value)| (&**key, &**value)));
    bed.run(Cluster::start_with_accounts_and_binary(
        binary, 1, &settings,
    ))
}

/// Pushes a blob, and returns its path in the API.
fn push(endpoint: &Endpoint, bytes: &[u8]) -> String {
    let digest = sha256(bytes);
    endpoint
        .connect()
        .push_blob(REPOSITORY, &digest, bytes.into());
    blob_path(REPOSITORY, &digest)
}

/// Leaves only the size of a blob in the cache, as on a node that has never served it.
fn uncache(cluster: &Cluster, bytes: &[u8]) {
    let path = blob_file(cluster, 0, sha256(bytes).hex());
    let file = File::create(&path).expect("truncate the cache file");
    file.set_len(bytes.len() as u64).expect("restore its size");
    std::fs::remove_file(path.with_extension("crc")).expect("delete its checksums");
}

/// Measures the reads that 300 clients of an uncached layer cause, and a rollout from an empty cache.
pub fn cold_bucket(bed: &Testbed) {
    raise_file_limit();
    let label = "Bytes read for 300 clients of an uncached layer, before their headers";
    let row = bed.beside_previous(label, "x cached", |binary| {
        let objects = bed.run(TestObjectStore::s3());
        // Without latency, the layer would be cached before most requests arrive.
        let links = Links::new();
        links.set_round_trip(BUCKET_ROUND_TRIP);
        let address = bed.run(links.proxy_to(objects.address));
        let cluster = bucket_cluster(bed, binary, &objects.settings_through("r1", address));
        let (endpoint, bytes) = (secure_endpoint(bed, &cluster, 0), random_bytes(1, 24 << 20));
        let path = push(&endpoint, &bytes);
        let mib_each = || {
            let nodes = Vec::from_iter((0..300).map(|_| Node::new(bed, &endpoint, "http/1.1")));
            let connected = bed.run(try_join_all(nodes.iter().map(|node| node.get("/v2/"))));
            drop(connected.expect("every client connects"));
            let before = read_mib(cluster.pid(0));
            let started = bed.run(try_join_all(nodes.iter().map(|node| node.get(&path))));
            let _responses = started.expect("every response starts");
            (read_mib(cluster.pid(0)) - before) / 300.0
        };
        let cached = mib_each();
        pause(Duration::from_secs(2));
        uncache(&cluster, &bytes);
        let uncached = mib_each();
        (
            uncached / cached,
            format!("{uncached:.2} and {cached:.2} MiB each"),
        )
    });
    bed.report(row);

    let (image, label) = (
        rollout_image(),
        format!("{NODES} nodes, in a region whose bucket cache is empty"),
    );
    let row = bed.beside_previous(&label, "failed", |binary| {
        let objects = bed.run(TestObjectStore::s3());
        let cluster = bucket_cluster(bed, binary, &objects.settings("r1"));
        let endpoint = secure_endpoint(bed, &cluster, 0);
        endpoint.connect().push(REPOSITORY, "v1", &image);
        for (_, bytes) in &image.blobs {
            uncache(&cluster, bytes);
        }
        count_failures(cluster, 0, || roll_out(bed, &endpoint, &image))
    });
    bed.report(row.target_no_failures());
}

/// Starts downloads that read slowly until the result is dropped.
fn start_slow(bed: &Testbed, endpoint: &Endpoint, path: &str, count: usize) -> JoinSet<()> {
    let node = Node::new(bed, endpoint, "http/1.1");
    let downloads = bed.run(async {
        let mut downloads = JoinSet::new();
        for _ in 0..count {
            let mut response = node.get(path).await.expect("a response");
            downloads.spawn(async move {
                while let Ok(Some(chunk)) = response.chunk().await {
                    let seconds = chunk.len() as f64 / SLOW_BYTES_PER_SECOND;
                    tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
                }
            });
        }
        downloads
    });
    // Their socket buffers fill first.
    pause(Duration::from_secs(3));
    downloads
}

/// Compares the server's CPU time for fast pulls beside 300 slow ones with that for lone pulls, which
/// run before and after them.
fn relative_cpu(bed: &Testbed, cluster: &Cluster, path: &str) -> (f64, String) {
    const PULLS: usize = 12;
    let endpoint = secure_endpoint(bed, cluster, 0);
    let cpu_per_gb = || {
        let before = cpu_seconds(cluster.pid(0));
        for _ in 0..PULLS {
            assert_eq!(endpoint.connect().get(path).length, FAST_BLOB_BYTES);
        }
        (cpu_seconds(cluster.pid(0)) - before) * 1e9 / (PULLS * FAST_BLOB_BYTES) as f64
    };
    endpoint.connect().get(path);
    let before = cpu_per_gb();
    let mut slow = start_slow(bed, &endpoint, path, 300);
    let crowded = cpu_per_gb();
    assert!(slow.try_join_next().is_none(), "a slow download has ended");
    bed.run(slow.shutdown());
    pause(Duration::from_secs(2));
    let lone = f64::midpoint(before, cpu_per_gb());
    (crowded / lone, format!("{crowded:.2} and {lone:.2} s/GB"))
}

/// Measures the CPU time and the rate of a fast pull beside slow ones of the same account.
pub fn fast_beside_slow(bed: &Testbed) {
    raise_file_limit();
    let bytes = random_bytes(1, FAST_BLOB_BYTES);
    let label = "CPU time of a fast pull beside 300 slow ones";
    let row = bed.beside_previous(&format!("{label}, from disk"), "x alone", |binary| {
        let cluster = secure_cluster_of(bed, binary, 1);
        let path = push(&secure_endpoint(bed, &cluster, 0), &bytes);
        relative_cpu(bed, &cluster, &path)
    });
    bed.report(row);

    let label = format!("{label}, from a bucket with a full cache");
    let row = bed.beside_previous(&label, "x alone", |binary| {
        let objects = bed.run(TestObjectStore::s3());
        let mut cluster = bucket_cluster(bed, binary, &objects.settings("r1"));
        let path = push(&secure_endpoint(bed, &cluster, 0), &bytes);
        cluster.stop(0);
        uncache(&cluster, &bytes);
        let host = Host::new(cluster.dir());
        let disk = host.disk(&cluster.data_dir(0).join("blobs"), 40);
        cluster.run(0);
        bed.run(cluster.wait_ready(Duration::from_secs(60)));
        let result = relative_cpu(bed, &cluster, &path);
        cluster.kill(0);
        drop((disk, host));
        result
    });
    bed.report(row);

    let label = "Rate of a fast pull beside 1,800 slow ones";
    let row = bed.beside_previous(label, "x alone", |binary| {
        let cluster = secure_cluster_of(bed, binary, 1);
        let endpoint = secure_endpoint(bed, &cluster, 0);
        let (path, node) = (
            push(&endpoint, &bytes),
            Node::new(bed, &endpoint, "http/1.1"),
        );
        let rate = || {
            let mut received = 0;
            let pulls = async {
                for _ in 0..8 {
                    let mut response = node.get(&path).await.expect("a response");
                    while let Some(chunk) = response.chunk().await.expect("a chunk") {
                        received += chunk.len();
                    }
                }
            };
            let elapsed = seconds(|| {
                drop(bed.run(async { tokio::time::timeout(MAX_PULL_TIME, pulls).await }))
            });
            mb_per_second(received, elapsed)
        };
        let lone = rate();
        let _slow = start_slow(bed, &endpoint, &path, 1800);
        let crowded = rate();
        (crowded / lone, format!("{crowded:.2} and {lone:.0} MB/s"))
    });
    bed.report(row);
}
