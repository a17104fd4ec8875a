//! Benchmarks the pull-through cache against docker-registry and zot as mirrors.

use std::time::Instant;

use futures_util::{StreamExt, stream};

use crate::baselines::{Baseline, DISTRIBUTION_2, Mode};
use crate::connection::Connection;
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::images::run_checked;
use crate::report::Row;
use crate::{Testbed, mb_per_second, measure_interleaved};

const ROUNDS: usize = 5;
const LAYERS: usize = 8;
const LAYER_SIZE: usize = 32 << 20;

/// Pulls an image three layers at a time, like Docker, and returns the elapsed seconds.
pub async fn pull(client: &Client, repository: &str, image: &Image) -> f64 {
    let started = Instant::now();
    let manifest = client.manifest(repository, "v1").await.expect("a response");
    assert_eq!(manifest.status(), 200, "{repository}");
    manifest.bytes().await.expect("a manifest");
    stream::iter(&image.blobs)
        .for_each_concurrent(3, |(digest, bytes)| async move {
            let mut response = client.blob(repository, digest).await.expect("a response");
            let mut read = 0;
            while let Some(chunk) = response.chunk().await.expect("read the blob") {
                read += chunk.len();
            }
            assert_eq!(read, bytes.len(), "{repository} {digest}");
        })
        .await;
    started.elapsed().as_secs_f64()
}

pub fn mirror(bed: &Testbed) {
    let cluster = bed.cluster(1);
    let source = Baseline::distribution(DISTRIBUTION_2, Mode::Plain);
    let mode = Mode::MirrorOf(source.address);
    let baselines = [
        Baseline::distribution(DISTRIBUTION_2, mode),
        Baseline::zot(mode),
    ];
    let url = format!("http://{}", source.address);
    let server = cluster.servers();
    run_checked(&mut bed.command(&["upstream", "add", "hub", &url, "--server", &server]));
    let mut images = Vec::new();
    for round in 0..ROUNDS {
        let layer = |n| random_bytes((round * LAYERS + n) as u64, LAYER_SIZE);
        let image = Image::new(&format!("mirror {round}"), (0..LAYERS).map(layer).collect());
        Connection::new(source.address).push(&format!("bench/app{round}"), "v1", &image);
        images.push(image);
    }
    let pulls = |round: usize, variant: usize| {
        let (address, prefix) = match variant.checked_sub(1) {
            None => (cluster.registry(0), "hub/"),
            Some(index) => (baselines[index].address.to_string(), ""),
        };
        let repository = format!("{prefix}bench/app{round}");
        bed.run(pull(&Client::new(&address), &repository, &images[round]))
    };
    for label in [
        "First pull through a mirror",
        "Cached pull through a mirror",
    ] {
        let elapsed: [f64; 3] = measure_interleaved(ROUNDS, pulls);
        let rates = elapsed.map(|elapsed| mb_per_second(LAYERS * LAYER_SIZE, elapsed));
        let row = Row::new(label, rates[0], "MB/s")
            .baseline(baselines[0].name, rates[1])
            .baseline(baselines[1].name, rates[2]);
        bed.report(row);
    }
}
