//! Benchmarks how the cost of a bulk command grows with the number of images that it handles.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use roadstead::model::oci::Digest;
use serde_json::{Value, json};

use crate::catalog::Catalog;
use crate::connection::{Connection, Endpoint};
use crate::harness::admin::put_policy;
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::images::run_checked;
use crate::load::{Until, WRITERS, run_clients};
use crate::report::Row;
use crate::three_regions::{ROUND_TRIP, ThreeRegions};
use crate::{PREVIOUS, Testbed, baseline_binary, interleave, registry, seconds};

const SAMPLES: usize = 3;
const RETENTION_REPOSITORIES: usize = 12;
/// The number of tags that retention deletes in each repository.
const EXPIRED_TAGS: usize = 3;
const IMPORTED_IMAGES: usize = 60;
/// The number of tags or referrers in the smaller export.
const EXPORTED_IMAGES: usize = 125;
const LISTED_IMAGES: usize = 30_000;

/// Compares `retention run` over twelve repositories with a run over one.
pub fn retention(bed: &Testbed) {
    let regions = ThreeRegions::global(bed);
    let image = Image::small("retention");
    let policy = json!({"keep": "v*"});
    bed.run(put_policy(&regions.cluster.client(0), "bench", policy));
    regions.measure_at_each_place(|place| {
        let single = |n: usize| format!("bench/single{}-{n}", place.region);
        let prefix = format!("bench/several{}", place.region);
        let several = (0..RETENTION_REPOSITORIES).map(|n| format!("{prefix}/app{n}"));
        let repositories = Vec::from_iter((0..SAMPLES).map(single).chain(several));
        let until = Until::Count(repositories.len());
        run_clients(&place.address.into(), WRITERS, until, |connection, n| {
            connection.push(&repositories[n], "v1", &image);
            for tag in (0..EXPIRED_TAGS).map(|number| format!("pr-{number}")) {
                connection.put_manifest(&repositories[n], &tag, &image.annotated("tag", &tag));
            }
        });
        regions.wait_until_replicated(&repositories[0], "v1");
        let run = |prefix: &str, address: SocketAddr| {
            let mut command = bed.command(&["retention", "run", prefix, "--yes"]);
            run_checked(command.arg(format!("--server=http://{address}")));
        };
        let one = regions.time(place, SAMPLES, |n, address| run(&single(n), address));
        let all = regions.time(place, 1, |_, address| run(&prefix, address));
        let client = regions.cluster.client(place.region);
        for repository in &repositories {
            let list = bed.run(client.json(&format!("/v2/{repository}/tags/list")));
            assert_eq!(list.expect("a list")["tags"], json!(["v1"]), "{repository}");
        }
        let label = format!(
            "retention run over {RETENTION_REPOSITORIES} repositories, at {}",
            place.name
        );
        let row = Row::new(label, all.waiting / one.waiting, "x one repository");
        let note = format!("{:.2} and {:.2} s", all.waiting, one.waiting);
        [row.note(note).target_at_most(3.0)]
    });
}

/// Counts the round trips of an import of one repository from a nearby registry.
pub fn import(bed: &Testbed) {
    let (source, regions) = (bed.cluster(1), ThreeRegions::global(bed));
    regions.measure_at_each_place(|place| {
        let repository = format!("bench/import{}", place.region);
        let images = Vec::from_iter((0..IMPORTED_IMAGES).map(|n| {
            let tag = format!("v{n}");
            let image = Image::small(&format!("{repository}:{tag}"));
            (tag, image)
        }));
        push_all(&source, &repository, &images);
        let timing = regions.time(place, 1, |_, address| {
            let mut import = bed.command(&["import", &source.registry(0), "--only", &repository]);
            run_checked(import.arg(format!("--server=http://{address}")));
        });
        for (tag, image) in &images {
            regions.wait_until_replicated(&repository, tag);
            regions.verify_image(&repository, tag, image);
        }
        let label = format!("import of small images, per image, at {}", place.name);
        let round_trips = timing.waiting / ROUND_TRIP.as_secs_f64() / IMPORTED_IMAGES as f64;
        let note = format!("{IMPORTED_IMAGES} images in {:.1} s", timing.total);
        let row = Row::new(label, round_trips, "round trips");
        [row.note(note).target_at_most(0.4)]
    });
}

/// Pushes each image under its tag or digest.
fn push_all(cluster: &Cluster, repository: &str, images: &[(String, Image)]) {
    let endpoint = Endpoint::from(registry(cluster, 0));
    let until = Until::Count(images.len());
    run_clients(&endpoint, WRITERS, until, |connection, n| {
        let (reference, image) = &images[n];
        connection.push(repository, reference, image);
    });
}

/// Exports a repository to `dir`, and returns the bytes that the command has read and written.
fn export_bytes(bed: &Testbed, cluster: &Cluster, repository: &str, dir: &Path) -> f64 {
    // The counters of a process include those of the children that it has waited for.
    let mut shell = Command::new("sh");
    shell.args(["-c", r#""$@" >&2 && cat /proc/$$/io"#, "sh"]);
    shell.arg(&bed.binary).arg("export").arg(dir);
    let counters = run_checked(shell.args(["--only", repository, "--server", &cluster.servers()]));
    let counter = |name: &str| {
        let value = counters.lines().find_map(|line| line.strip_prefix(name));
        value.expect("a counter").parse::<f64>().expect("a number")
    };
    counter("rchar: ") + counter("wchar: ")
}

/// Asserts that the OCI layout in `dir` lists and contains every image.
fn verify_layout(dir: &Path, images: &[(String, Image)]) {
    let index = std::fs::read(dir.join("index.json")).expect("read the index");
    let index: Value = serde_json::from_slice(&index).expect("JSON");
    let entries = index["manifests"].as_array().expect("a list").iter();
    let listed: HashSet<(&str, &str)> = entries
        .map(|entry| {
            let digest = entry["digest"].as_str().expect("a digest");
            let tag = entry["annotations"]["org.opencontainers.image.ref.name"].as_str();
            (tag.unwrap_or(digest), digest)
        })
        .collect();
    let verify_file = |digest: &Digest, expected: &[u8]| {
        let content = std::fs::read(dir.join("blobs/sha256").join(digest.hex()));
        assert_eq!(content.expect("read a blob"), expected, "{digest}");
    };
    for (reference, image) in images {
        let digest = image.digest.to_string();
        let is_listed = listed.contains(&(reference.as_str(), digest.as_str()));
        assert!(is_listed, "the index lacks {reference}");
        verify_file(&image.digest, &image.manifest);
        for (digest, bytes) in &image.blobs {
            verify_file(digest, bytes);
        }
    }
}

/// Compares the I/O of two exports to a directory, one with four times the tags or referrers.
pub fn export(bed: &Testbed) {
    let cluster = bed.cluster(1);
    let subject = Image::small("export");
    for kind in ["tags", "referrers"] {
        let image = |n: usize| {
            let name = format!("v{n}");
            if kind == "tags" {
                let image = Image::small(&name);
                (name, image)
            } else {
                let referrer = subject.referrer(&name);
                (referrer.digest.to_string(), referrer)
            }
        };
        let [fixed, small, large] = [0, EXPORTED_IMAGES, 4 * EXPORTED_IMAGES].map(|count| {
            let repository = format!("bench/{kind}-{count}");
            Connection::new(registry(&cluster, 0)).push(&repository, "subject", &subject);
            let images = Vec::from_iter((0..count).map(image));
            push_all(&cluster, &repository, &images);
            let dir = tempfile::tempdir().expect("temp dir");
            let target = dir.path().join("export");
            let bytes = export_bytes(bed, &cluster, &repository, &target);
            verify_layout(&target.join(&repository), &images);
            bytes
        });
        // The I/O that every export has would make the growth look smaller.
        let [small, large] = [small, large].map(|bytes| (bytes - fixed) / 1e6);
        let label = format!("I/O of an export with four times the {kind}");
        let row = Row::new(label, large / small, "x the smaller export");
        let note = format!("{large:.2} and {small:.2} MB");
        bed.report(row.note(note).target_at_most(5.0));
    }
}

/// Measures `image list` on one node. Each release lists its own node with its own CLI.
pub fn list(bed: &Testbed) {
    let catalog = Catalog::new(100, 1000);
    let binaries = Vec::from_iter([bed.binary.clone()].into_iter().chain(baseline_binary()));
    let clusters = Vec::from_iter(binaries.iter().map(|binary| {
        let cluster = bed.run(Cluster::start_for_bench(1, &[], None, binary.clone()));
        let endpoint = Endpoint::from(registry(&cluster, 0));
        catalog.push_blobs(&endpoint);
        catalog.push_manifests(&endpoint, 0, Until::Count(LISTED_IMAGES));
        cluster
    }));
    let names =
        Vec::from_iter((0..LISTED_IMAGES).map(|n| format!("{}:v{n}", catalog.repository(n))));
    let times = interleave(SAMPLES, binaries.len(), |_, variant| {
        let mut command = Command::new(&binaries[variant]);
        command.args(["image", "list", "--server", &clusters[variant].servers()]);
        let mut table = String::new();
        let elapsed = seconds(|| table = run_checked(&mut command));
        let first_cells = table.lines().filter_map(|line| line.split(' ').next());
        let listed: HashSet<&str> = first_cells.collect();
        let missing = names.iter().find(|name| !listed.contains(name.as_str()));
        assert_eq!(missing, None, "the list lacks an image");
        elapsed
    });
    let label = format!("image list with {LISTED_IMAGES} images");
    let mut row = Row::new(label, times[0], "s");
    if let Some(previous) = times.get(1) {
        row = row.baseline(PREVIOUS, *previous);
    }
    bed.report(row.target_ratio(0.25, PREVIOUS));
}
