//! Benchmarks the round trips between regions that single operations cost, at the leader and at a
//! follower.

use std::process::Command;
use std::time::Duration;

use crate::connection::Connection;
use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::images::run_checked;
use crate::harness::tools::{go_command, try_run};
use crate::report::Row;
use crate::three_regions::{IDLE_TIME, Place, REPOSITORY, ROUND_TRIP, THIRD, ThreeRegions};
use crate::waiting::Timing;
use crate::{Testbed, measure_interleaved, median, pause, registry, seconds};

const SAMPLES: usize = 3;
const WRITE_SAMPLES: usize = 5;
/// The time between the starts of two overlapping writes.
const OVERLAP_DELAY: Duration = Duration::from_millis(15);
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(20);
const LAYER_SIZE: usize = 20_000;
/// The count that stands for no round trip, because it includes the server's local work.
const LOCAL_WORK: f64 = 0.2;

fn round_trips_row(operation: &str, place: &Place, timing: Timing) -> Row {
    let label = format!("{operation}, at {}", place.name);
    let round_trips = timing.waiting / ROUND_TRIP.as_secs_f64();
    Row::new(label, round_trips, "round trips").note(format!("{:.2} s in all", timing.total))
}

fn ratio_row(operation: &str, place: &Place, times: [f64; 2], unit: &'static str) -> Row {
    let label = format!("{operation}, at {}", place.name);
    let [measured, reference] = times.map(|time| time * 1e3);
    Row::new(label, measured / reference, unit).note(format!("{measured:.0} and {reference:.0} ms"))
}

/// Pushes a manifest, and returns the seconds until it is acknowledged.
fn time_push(place: &Place, reference: &str, manifest: &[u8]) -> f64 {
    let mut connection = Connection::new(place.address);
    seconds(|| connection.put_manifest(REPOSITORY, reference, manifest))
}

/// Returns a crane command that ignores the machine's credentials.
fn crane(regions: &ThreeRegions, args: &[&str]) -> Command {
    let mut command = go_command("crane");
    command.env("DOCKER_CONFIG", regions.cluster.dir());
    command.args(args);
    command
}

/// Compares a write that follows or overlaps another with a lone write. Each write is a new index,
/// which has no blobs and so needs no receipts.
pub fn writes(bed: &Testbed) {
    let regions = ThreeRegions::global(bed);
    let image = Image::small("writes");
    regions.store(&image);
    let index = Image::index(&[("amd64", &image)]);
    regions.measure_at_each_place(|place| {
        let write = |tag: &str| time_push(place, tag, &index.annotated("tag", tag));
        let samples = Vec::from_iter((0..WRITE_SAMPLES).map(|n| {
            let kinds = ["lone", "following", "overlapped", "overlapping"];
            let tags = kinds.map(|kind| format!("{kind}-{}-{n}", place.region));
            pause(IDLE_TIME);
            let lone = write(&tags[0]);
            let following = write(&tags[1]);
            pause(IDLE_TIME);
            let overlapping = std::thread::scope(|scope| {
                scope.spawn(|| write(&tags[2]));
                pause(OVERLAP_DELAY);
                write(&tags[3])
            });
            for tag in &tags {
                regions.verify_manifest(REPOSITORY, tag, &index.annotated("tag", tag));
            }
            [lone, following, overlapping]
        }));
        let median_of = |kind: usize| median(samples.iter().map(|sample| sample[kind]).collect());
        let [lone, following, overlapping] = [0, 1, 2].map(median_of);
        let results = [
            ("Write right after another", following),
            ("Write that overlaps another", overlapping),
        ];
        results.map(|(operation, time)| {
            ratio_row(operation, place, [time, lone], "x a lone write").target_at_most(1.3)
        })
    });
}

/// Counts the round trips of a new tag for an image that every region stores.
pub fn tag(bed: &Testbed) {
    let regions = ThreeRegions::global(bed);
    let image = Image::small("tag");
    regions.store(&image);
    regions.measure_at_each_place(|place| {
        let tag = |n: usize| format!("new-{}-{n}", place.region);
        let timing = regions.time(place, SAMPLES, |n, address| {
            let source = format!("{address}/{REPOSITORY}:v1");
            run_checked(&mut crane(&regions, &["tag", &source, &tag(n)]));
        });
        for n in 0..SAMPLES {
            regions.verify_image(REPOSITORY, &tag(n), &image);
        }
        let target = if place.is_leader { 1.4 } else { 2.4 };
        [round_trips_row("crane tag", place, timing).target_at_most(target)]
    });
}

/// Counts the round trips of a request for a tag that an existing repository lacks.
pub fn missing_tag(bed: &Testbed) {
    let regions = ThreeRegions::global(bed);
    regions.store(&Image::small("missing tag"));
    regions.measure_at_each_place(|place| {
        let timing = regions.time(place, SAMPLES, |n, address| {
            let image = format!("{address}/{REPOSITORY}:missing-{n}");
            let result = try_run(&mut crane(&regions, &["manifest", &image]));
            let error = result.expect_err("the tag is missing");
            assert!(error.contains("MANIFEST_UNKNOWN"), "{error}");
        });
        let row = round_trips_row("crane manifest of a missing tag", place, timing);
        [row.target_at_most(LOCAL_WORK)]
    });
}

/// Compares a push by digest with a push by tag, in two nearby regions that have a distant third.
pub fn untagged(bed: &Testbed) {
    let regions = ThreeRegions::start(bed, &bed.binary, "global", NEAR_ROUND_TRIP, ROUND_TRIP);
    let image = Image::small("untagged");
    regions.store(&image);
    regions.measure_at_each_place(|place| {
        assert_ne!(place.region, THIRD, "the distant region is the leader");
        let times = measure_interleaved(SAMPLES, |round, variant| {
            let name = format!("v{}-{round}-{variant}", place.region);
            let manifest = image.annotated("name", &name);
            let reference = match variant {
                0 => sha256(&manifest).to_string(),
                _ => name,
            };
            pause(IDLE_TIME);
            let elapsed = time_push(place, &reference, &manifest);
            // The distant region must serve the manifest as soon as it is acknowledged.
            regions.verify_manifest(REPOSITORY, &reference, &manifest);
            elapsed
        });
        let operation = "Untagged manifest with a distant third region";
        [ratio_row(operation, place, times, "x a tagged one").target_at_most(0.4)]
    });
}

/// Counts the round trips of `image copy` to a new repository. The index lists two platforms and their
/// attestations.
pub fn copy(bed: &Testbed) {
    let regions = ThreeRegions::global(bed);
    let parts = [0, 1, 2, 3].map(|n: u64| {
        let layers = [2 * n, 2 * n + 1].map(|seed| random_bytes(seed, LAYER_SIZE));
        Image::new(&format!("part {n}"), layers.into())
    });
    let mut connection = Connection::new(registry(&regions.cluster, 0));
    for part in &parts {
        connection.push(REPOSITORY, &part.digest.to_string(), part);
    }
    let architectures = ["amd64", "arm64", "unknown", "unknown"];
    let index = Image::index(&Vec::from_iter(architectures.into_iter().zip(&parts)));
    regions.store(&index);
    let source = format!("{REPOSITORY}:v1");
    regions.measure_at_each_place(|place| {
        let destination = |n: usize| format!("bench/copy{}-{n}", place.region);
        let timing = regions.time(place, SAMPLES, |n, address| {
            let mut copy = bed.command(&["image", "copy", &source, &destination(n)]);
            run_checked(copy.arg(format!("--server=http://{address}")));
        });
        for repository in (0..SAMPLES).map(destination) {
            regions.verify_manifest(&repository, "v1", &index.manifest);
            for part in &parts {
                regions.verify_image(&repository, &part.digest.to_string(), part);
            }
        }
        let target = if place.is_leader { 4.0 } else { 7.0 };
        [round_trips_row("Multi-platform image copy", place, timing).target_at_most(target)]
    });
}
