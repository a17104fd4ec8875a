//! Benchmarks of small requests: reads and concurrent pushes of manifests and small blobs.

use std::time::Duration;

use crate::baselines::DISTRIBUTION_2;
use crate::catalog::Catalog;
use crate::connection::blob_path;
use crate::harness::client::{Image, random_bytes, sha256};
use crate::lineup::{Lineup, REPOSITORY, secure_cluster, secure_endpoint};
use crate::load::{Until, WRITERS, run_clients, wrk};
use crate::report::Row;
use crate::{Testbed, interleave};

const ROUNDS: usize = 3;
const POOL_SIZE: usize = 200;
/// The distance between the numbers that two measurements use, so that no content is pushed twice.
const NUMBER_STRIDE: usize = 1_000_000;

/// Pushes `image` to every registry, and measures reads of `path`, which returns `content`.
fn read_rates(bed: &Testbed, label: &str, image: &Image, path: &str, content: &[u8]) -> Row {
    let mut lineup = Lineup::start(bed);
    for endpoint in &lineup.endpoints {
        endpoint.connect().push(REPOSITORY, "v1", image);
    }
    lineup.add_nginx(bed, path, content);
    let rates = interleave(ROUNDS, lineup.endpoints.len(), |_, server| {
        wrk(&lineup.endpoints[server], path, &[])
    });
    lineup.row(label, "/s", &rates).charted()
}

pub fn read(bed: &Testbed) {
    let image = Catalog::new(1, POOL_SIZE).image(0);
    let path = format!("/v2/{REPOSITORY}/manifests/v1");
    let label = "Manifest reads by tag, 32 connections";
    let row = read_rates(bed, label, &image, &path, &image.manifest);
    bed.report(row);
}

/// Measures reads of a config-sized blob, which every node of a Kubernetes cluster requests.
pub fn small_blob(bed: &Testbed) {
    let image = Image::new("small", vec![random_bytes(4, 4096)]);
    let (digest, bytes) = &image.blobs[1];
    let label = "Reads of a 4 KB blob, 32 connections";
    let row = read_rates(bed, label, &image, &blob_path(REPOSITORY, digest), bytes);
    bed.report(row);
}

pub fn write(bed: &Testbed) {
    let (lineup, three) = (Lineup::start(bed), secure_cluster(bed, 3));
    let (catalog, leader) = (Catalog::new(1, POOL_SIZE), bed.run(three.leader()));
    let mut endpoints = lineup.endpoints.clone();
    endpoints.extend([leader, (leader + 1) % 3].map(|i| secure_endpoint(bed, &three, i)));
    for endpoint in &endpoints {
        catalog.push_blobs(endpoint);
    }
    let mut first = 0;
    let mut rates = interleave(ROUNDS, endpoints.len(), |_, server| {
        first += NUMBER_STRIDE;
        let until = Until::Elapsed(Duration::from_secs(2));
        catalog.push_manifests(&endpoints[server], first, until)
    });
    let replicated = rates.split_off(lineup.endpoints.len());
    let row = lineup.row("Manifest pushes, 16 clients", "/s", &rates);
    let baselines = row.baselines.clone();
    bed.report(row.charted());
    for (node, rate) in ["the leader", "a follower"].into_iter().zip(replicated) {
        let label = format!("Manifest pushes at {node} of three nodes");
        let mut row = Row::new(label, rate, "/s");
        row.baselines
            .extend(baselines.iter().filter(|(name, _)| *name == DISTRIBUTION_2));
        bed.report(row);
    }
}

/// Measures uploads of distinct 2 KB blobs, each with a POST and a PUT.
pub fn small_uploads(bed: &Testbed) {
    let (lineup, mut first) = (Lineup::start(bed), 0);
    let until = Until::Elapsed(Duration::from_millis(1500));
    for (clients, description) in [(1, "1 client"), (WRITERS, "16 clients")] {
        let rates = interleave(ROUNDS, lineup.endpoints.len(), |_, server| {
            first += NUMBER_STRIDE;
            run_clients(
                &lineup.endpoints[server],
                clients,
                until,
                |connection, n| {
                    let bytes = random_bytes((first + n) as u64, 2048);
                    connection.push_blob(REPOSITORY, &sha256(&bytes), bytes[..].into());
                },
            )
        });
        let label = format!("Pushes of 2 KB blobs, {description}");
        let row = lineup.row(&label, "/s", &rates);
        bed.report(row.charted());
    }
}
