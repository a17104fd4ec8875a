//! Benchmarks between distant regions: byte ranges, transfers over lossy links, the round trips of a
//! push, and the time until an image is pulled in a second region.

use std::net::SocketAddr;
use std::time::Duration;

use crate::baselines::{Baseline, DISTRIBUTION_3, Mode, ZOT};
use crate::blobs::region_without;
use crate::connection::{Connection, blob_path};
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::faults::Links;
use crate::lineup::has_zot;
use crate::load::{Until, run_clients};
use crate::report::Row;
use crate::{Testbed, interleave, mb_per_second, median, mirror, pause, registry, seconds};

const REPOSITORY: &str = "bench/regions";
const ROUND_TRIP: Duration = Duration::from_millis(80);
/// The bandwidth of a link, in bytes per second.
const LINK_RATE: u64 = 20_000_000;
/// The share of a link that one TCP connection gets, as on a long path with packet loss.
const CONNECTION_RATE: u64 = 5_000_000;

/// Delays and limits every link of the cluster.
fn make_lossy(cluster: &Cluster) {
    for i in 0..cluster.len() {
        for j in 0..i {
            cluster.slow_link(i, j, LINK_RATE);
            cluster.limit_connections(i, j, CONNECTION_RATE);
        }
    }
}

/// Connects to the region that does not store the first layer of `image`.
fn connect_to_non_holder(cluster: &Cluster, image: &Image) -> Connection {
    let region = region_without(cluster, &image.blobs[1].0);
    let mut connection = Connection::new(registry(cluster, region));
    // This waits until the region has applied the push. A manifest GET would start a prefetch.
    connection.get(&format!("/v2/{REPOSITORY}/tags/list"));
    connection
}

/// Measures the first read of a lazy-pulling client, from a layer that only other regions store.
pub fn range(bed: &Testbed) {
    const SIZE: usize = 60_000_000;
    let cluster = bed.proxied_cluster(3, "continental", ROUND_TRIP);
    let cases = [
        ("Last 51 bytes", SIZE - 51..SIZE),
        ("Middle 64 KiB", SIZE / 2..SIZE / 2 + (64 << 10)),
    ];
    let cases = cases.map(|(name, range)| {
        let image = Image::new(name, vec![random_bytes(range.start as u64, SIZE)]);
        let tag = format!("v{}", range.start);
        Connection::new(registry(&cluster, 0)).push(REPOSITORY, &tag, &image);
        (name, range, image)
    });
    make_lossy(&cluster);
    for (name, range, image) in cases {
        let (digest, bytes) = &image.blobs[1];
        let path = blob_path(REPOSITORY, digest);
        let header = format!("range: bytes={}-{}\r\n", range.start, range.end - 1);
        let mut connection = connect_to_non_holder(&cluster, &image);
        let elapsed = seconds(|| {
            assert_eq!(connection.verify(&path, &header, &bytes[range]).status, 206);
        });
        let label = format!("{name} of a remote 60 MB layer");
        let row = Row::new(label, elapsed / ROUND_TRIP.as_secs_f64(), "round trips");
        bed.report(row);
        // Finish the transfer, so that it does not compete with the next measurement.
        connection.verify(&path, "", bytes);
    }
}

/// Returns the blob bytes that the nodes have counted as transferred between regions.
pub fn transferred_bytes(bed: &Testbed, cluster: &Cluster) -> f64 {
    let mut total = 0.0;
    for i in 0..cluster.len() {
        let client = Client::new(&cluster.ops(i));
        let metrics = bed.run(async { client.get("/metrics").await?.text().await });
        for line in metrics.expect("scrape the metrics").lines() {
            if line.starts_with("roadstead_region_bytes_total{") {
                let (_, value) = line.rsplit_once(' ').expect("a sample");
                total += value.parse::<f64>().expect("a number");
            }
        }
    }
    total
}

/// Measures a push and a cold pull of one layer, and the latency of small writes during each.
pub fn lossy(bed: &Testbed) {
    const SIZE: usize = 160_000_000;
    let cluster = bed.proxied_cluster(3, "continental", ROUND_TRIP);
    let small = Image::small("lossy");
    Connection::new(registry(&cluster, 0)).push(REPOSITORY, "small", &small);
    make_lossy(&cluster);
    let mut writes = 0;
    let mut write_ms = |region: usize| {
        writes += 1;
        pause(Duration::from_millis(100));
        let (mut connection, tag) = (Connection::new(registry(&cluster, region)), writes);
        1e3 * seconds(|| connection.put_manifest(REPOSITORY, &format!("w{tag}"), &small.manifest))
    };
    let mut measure = |name: &str, region: usize, links: u64, transfer: &(dyn Fn() + Sync)| {
        let idle = median((0..3).map(|_| write_ms(region)).collect());
        let (before, mut latencies) = (transferred_bytes(bed, &cluster), Vec::new());
        let elapsed = std::thread::scope(|scope| {
            let running = scope.spawn(|| seconds(transfer));
            while latencies.is_empty() || !running.is_finished() {
                latencies.push(write_ms(region));
            }
            running.join().expect("the transfer succeeds")
        });
        let crossed = (transferred_bytes(bed, &cluster) - before) / SIZE as f64;
        let label = format!("{name}, 5 MB/s per connection");
        let row = Row::new(label, mb_per_second(SIZE, elapsed), "MB/s")
            .baseline("link capacity", (links * LINK_RATE) as f64 / 1e6)
            .note(format!("{crossed:.2} x the blob size transferred"));
        bed.report(row.charted());
        let slowest = latencies.iter().copied().fold(0.0, f64::max);
        let label = format!("{name}: concurrent manifest push");
        let row = Row::new(label, median(latencies), "ms").baseline("idle", idle);
        bed.report(row.note(format!("slowest {slowest:.0} ms")));
    };
    let image = Image::new("lossy", vec![random_bytes(1, SIZE)]);
    let (digest, bytes) = &image.blobs[1];
    let address = registry(&cluster, 0);
    measure("Push over one link", 0, 1, &|| {
        Connection::new(address).push(REPOSITORY, "v1", &image);
    });
    let region = region_without(&cluster, digest);
    let address = registry(&cluster, region);
    measure("Cold pull from two holders", region, 2, &|| {
        Connection::new(address).verify(&blob_path(REPOSITORY, digest), "", bytes);
    });
}

const PUSH_STEPS: [&str; 5] = ["blob HEAD", "POST", "PUT", "manifest HEAD", "PUT"];

/// Pushes an image in containerd's request order, with all blobs in parallel. Returns the seconds
/// that each of `PUSH_STEPS` took, using the slowest blob.
pub fn push_like_containerd(address: SocketAddr, tag: &str, image: &Image) -> [f64; 5] {
    let blobs: Vec<[f64; 3]> = std::thread::scope(|scope| {
        let mut uploads = Vec::new();
        for (digest, bytes) in &image.blobs {
            uploads.push(scope.spawn(move || {
                let (mut connection, mut target) = (Connection::new(address), String::new());
                [
                    seconds(|| connection.assert_missing(&blob_path(REPOSITORY, digest))),
                    seconds(|| target = connection.start_upload(REPOSITORY, digest)),
                    seconds(|| connection.finish_upload(&target, bytes[..].into())),
                ]
            }));
        }
        let results = uploads.into_iter().map(|upload| upload.join());
        results.map(|steps| steps.expect("an upload")).collect()
    });
    let total = |steps: &[f64; 3]| steps.iter().sum::<f64>();
    let slowest = blobs
        .into_iter()
        .max_by(|a, b| total(a).total_cmp(&total(b)));
    let [head, post, put] = slowest.expect("a blob");
    let mut connection = Connection::new(address);
    [
        head,
        post,
        put,
        seconds(|| connection.assert_missing(&format!("/v2/{REPOSITORY}/manifests/{tag}"))),
        seconds(|| connection.put_manifest(REPOSITORY, tag, &image.manifest)),
    ]
}

/// Counts the round trips between regions in a push of a small image.
pub fn trips(bed: &Testbed) {
    const ROUNDS: usize = 5;
    let round_trip = Duration::from_millis(150);
    let cluster = bed.proxied_cluster(3, "global", round_trip);
    let leader = bed.run(cluster.leader());
    let nodes = [("the leader", leader), ("a follower", (leader + 1) % 3)];
    for (name, region) in nodes {
        let push = |round: usize| {
            let seed = |layer: usize| (region * 1000 + round * 10 + layer) as u64;
            let layers = (0..4).map(|layer| random_bytes(seed(layer), 8 << 10));
            let tag = format!("v{region}-{round}");
            let image = Image::new(&tag, layers.collect());
            let steps = push_like_containerd(registry(&cluster, region), &tag, &image);
            steps.map(|elapsed| elapsed / round_trip.as_secs_f64())
        };
        // The first push also opens the connections between the regions.
        push(ROUNDS);
        let mut pushes: Vec<[f64; 5]> = (0..ROUNDS).map(push).collect();
        pushes.sort_by(|a, b| a.iter().sum::<f64>().total_cmp(&b.iter().sum::<f64>()));
        let steps = pushes[ROUNDS / 2];
        let label = format!("Push of five blobs at {name}, 150 ms apart");
        let mut row = Row::new(label, steps.iter().sum(), "round trips");
        for (step, trips) in PUSH_STEPS.into_iter().zip(steps) {
            row = row.note(format!("{step} {trips:.1}"));
        }
        bed.report(row);
    }
}

/// Returns the address at which `origin` is reachable over a lossy link.
fn behind_lossy_link(bed: &Testbed, links: &Links, origin: &Baseline) -> SocketAddr {
    let loopback = origin.address.ip();
    links.set_round_trip(ROUND_TRIP);
    links.slow_down(loopback, loopback, LINK_RATE);
    links.limit_connections(loopback, loopback, CONNECTION_RATE);
    bed.run(links.proxy_to(origin.address))
}

/// Measures the time from the start of a push until the image is pulled in a second region. Each
/// system has two regions and one link, and clients transfer three layers at a time.
pub fn propagation(bed: &Testbed) {
    const LAYERS: usize = 10;
    const LAYER_SIZE: usize = 10_000_000;
    let (cluster, links) = (
        bed.proxied_cluster(2, "continental", ROUND_TRIP),
        Links::new(),
    );
    make_lossy(&cluster);
    let mirror_of = |origin: &Baseline| Mode::MirrorOf(behind_lossy_link(bed, &links, origin));
    let distribution = Baseline::distribution(DISTRIBUTION_3, Mode::Plain);
    let distribution_mirror = Baseline::distribution(DISTRIBUTION_3, mirror_of(&distribution));
    let mut others = vec![(DISTRIBUTION_3, distribution, distribution_mirror)];
    if has_zot() {
        let zot = Baseline::zot(Mode::Plain);
        let zot_mirror = Baseline::zot(mirror_of(&zot));
        others.insert(0, (ZOT, zot, zot_mirror));
    }
    let mut systems = vec![(registry(&cluster, 0), registry(&cluster, 1))];
    systems.extend(
        others
            .iter()
            .map(|(_, origin, mirror)| (origin.address, mirror.address)),
    );
    let times = interleave(3, systems.len(), |round, system| {
        let layer = |n: usize| random_bytes((round * LAYERS + n) as u64, LAYER_SIZE);
        let repository = format!("bench/app{round}");
        let image = Image::new(&repository, (0..LAYERS).map(layer).collect());
        let (first, second) = systems[system];
        let client = Client::new(&second.to_string());
        let push = seconds(|| {
            let until = Until::Count(image.blobs.len());
            run_clients(&first.into(), 3, until, |connection, n| {
                let (digest, bytes) = &image.blobs[n];
                connection.push_blob(&repository, digest, bytes[..].into());
            });
            Connection::new(first).put_manifest(&repository, "v1", &image.manifest);
        });
        let pull = bed.run(mirror::pull(&client, &repository, &image));
        let verified = bed.run(client.pull(&repository, "v1", &image));
        verified.expect("the second region serves the pushed image");
        push + pull
    });
    let mut row = Row::new("Push 100 MB and pull it in a second region", times[0], "s");
    for ((name, ..), time) in others.iter().zip(&times[1..]) {
        row = row.baseline(name, *time);
    }
    if !has_zot() {
        row = row.note("zot is not installed");
    }
    bed.report(row.charted());
}
