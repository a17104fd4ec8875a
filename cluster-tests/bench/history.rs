//! Benchmarks of the bytes that cross between regions for realistic build histories.

use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::connection::Connection;
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::deltas::ALWAYS_DELTA;
use crate::regions::transferred_bytes;
use crate::report::Row;
use crate::{Testbed, registry};

const REPOSITORY: &str = "bench/history";
const TIMEOUT: Duration = Duration::from_secs(120);
const FILE_BYTES: usize = 64 << 10;

/// Returns a gzipped archive whose builds differ in the times of their files. Each part has a seed
/// and its approximate compressed size.
fn layer(parts: &[(u64, usize)], build: u64) -> Bytes {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (seed, size) in parts {
        let text = hex::encode(random_bytes(*seed, size / 8 * 7));
        for (n, content) in text.as_bytes().chunks(FILE_BYTES).enumerate() {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mtime(1_700_000_000 + 86_461 * build);
            let appended = archive.append_data(&mut header, format!("{seed}/{n}"), content);
            appended.expect("write to memory");
        }
    }
    let gzip = archive.into_inner().and_then(GzEncoder::finish);
    gzip.expect("write to memory").into()
}

/// Pushes an image to the first region. Returns the bytes that cross until all its replicas exist.
fn push(bed: &Testbed, cluster: &Cluster, repository: &str, layers: Vec<Bytes>) -> f64 {
    let (before, image) = (
        transferred_bytes(bed, cluster),
        Image::new("history", layers),
    );
    Connection::new(registry(cluster, 0)).push(repository, &image.digest.to_string(), &image);
    bed.run(cluster.wait_healthy(TIMEOUT));
    transferred_bytes(bed, cluster) - before
}

/// Measures a rebuild of two platforms that start with the same files, and a layer that the receiver
/// stores for another repository.
pub fn platforms(bed: &Testbed) {
    let cluster = bed.mixed_cluster([2, 0], 4, &[ALWAYS_DELTA]);
    let build = |platform, size, build| layer(&[(0, 2_600_000), (platform, size)], build);
    push(bed, &cluster, REPOSITORY, vec![build(1, 7_100_000, 0)]);
    push(bed, &cluster, REPOSITORY, vec![build(2, 5_300_000, 0)]);
    let rebuilt = build(1, 7_100_000, 1);
    let (size, sent) = (
        rebuilt.len() as f64,
        push(bed, &cluster, REPOSITORY, vec![rebuilt.clone()]),
    );
    let row = Row::new("Rebuilt layer of a two-platform image", sent / 1e6, "MB");
    bed.report(row.baseline("layer", size / 1e6));
    let sent = push(bed, &cluster, "bench/other", vec![rebuilt]);
    let row = Row::new("The same layer in another repository", sent / 1e6, "MB");
    bed.report(row.baseline("layer", size / 1e6));
}

/// Counts the rebuilds that reach a learner in full.
pub fn distant_learner(bed: &Testbed) {
    const SIZE: usize = 1_000_000;
    let mut cluster = bed.mixed_cluster([2, 0], 4, &[]);
    bed.add_learner(&mut cluster, Duration::from_millis(150));
    let received = || {
        let counter = |from| {
            format!("roadstead_region_bytes_total{{from=\"{from}\",to=\"r3\",kind=\"repair\"}}")
        };
        ["r1", "r2"]
            .map(|from| bed.run(cluster.metric(2, &counter(from))))
            .iter()
            .sum::<f64>()
    };
    let is_full = |build: &u64| {
        let before = received();
        push(bed, &cluster, REPOSITORY, vec![layer(&[(1, SIZE)], *build)]);
        assert!(received() > before, "the learner got the layer by repair");
        received() - before > SIZE as f64 / 2.0
    };
    assert!(is_full(&0), "the first build has no base");
    let full = (1..14).filter(is_full).count() as f64;
    bed.report(Row::new(
        "13 rebuilds sent to a learner 150 ms away",
        full,
        "in full",
    ));
}

/// Measures three rebuilds of four layers in six regions.
pub fn six_regions(bed: &Testbed) {
    let cluster = bed.mixed_cluster([5, 1], 4, &[ALWAYS_DELTA]);
    let (mut size, mut sent) = (0, 0.0);
    for build in 0..4 {
        let layers = Vec::from_iter((1..=4).map(|seed| layer(&[(seed, 2_000_000)], build)));
        let bytes: usize = layers.iter().map(Bytes::len).sum();
        let crossed = push(bed, &cluster, REPOSITORY, layers);
        if build > 0 {
            (size, sent) = (size + bytes, sent + crossed);
        }
    }
    bed.report(Row::new(
        "Rebuilds in six regions",
        sent / size as f64,
        "x their size",
    ));
}
