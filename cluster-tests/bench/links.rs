//! Benchmarks of many regions, distant learners and unreliable links.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::blobs::region_without;
use crate::connection::{Connection, blob_path};
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::damage::files_under;
use crate::harness::faults::Links;
use crate::harness::images::run_checked;
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;
use crate::regions::{push_like_containerd, transferred_bytes};
use crate::report::Row;
use crate::{Testbed, median, pause, registry};

const REPOSITORY: &str = "bench/regions";
const TIMEOUT: Duration = Duration::from_secs(120);
const OUTAGE: Duration = Duration::from_secs(12);
/// Long enough for a node to count as unreachable, and for its lease to expire.
const SETTLE_TIME: Duration = Duration::from_secs(5);

impl Testbed {
    /// Starts voters and learners that are connected through the fault proxies.
    pub fn mixed_cluster(
        &self,
        [voters, learners]: [usize; 2],
        round_trip_ms: u64,
        env: &[(&str, &str)],
    ) -> Cluster {
        let round_trip = Some(Duration::from_millis(round_trip_ms));
        let env = [env, &[("ROADSTEAD_RAFT__PROFILE", "continental")]].concat();
        let mut cluster = self.run(Cluster::start_for_bench(
            voters,
            &env,
            round_trip,
            self.binary.clone(),
        ));
        for _ in 0..learners {
            self.add_learner(&mut cluster, Duration::from_millis(round_trip_ms));
        }
        cluster
    }

    /// Adds a learner that is `round_trip` away from its start on, and waits for it.
    pub fn add_learner(&self, cluster: &mut Cluster, round_trip: Duration) {
        let i = self.run(cluster.add_stopped(&format!("r{}", cluster.len() + 1), "learner"));
        cluster.links.set_distance(cluster.peer_ip(i), round_trip);
        cluster.set_binary(i, self.binary.clone());
        cluster.run(i);
        self.run(eventually(
            "the learner accepts pushes",
            TIMEOUT,
            || async {
                let health = cluster.client(i).get("/healthz?for=pushes").await.ok()?;
                health.status().is_success().then_some(())
            },
        ));
    }
}

/// Measures pushes at a follower while one of two learners is offline, distant or remote.
pub fn learners(bed: &Testbed) {
    let mut cluster = bed.mixed_cluster([3, 2], 20, &[]);
    let (address, mut seed) = (registry(&cluster, (bed.run(cluster.leader()) + 1) % 3), 0);
    let mut measure = || {
        pause(SETTLE_TIME);
        let pushes = Vec::from_iter((0..9).map(|_| {
            seed += 4;
            let layers = (seed..seed + 4).map(|seed| random_bytes(seed, 8 << 10));
            let tag = format!("v{seed}");
            push_like_containerd(address, &tag, &Image::new(&tag, layers.collect()))
        }));
        let check = median(pushes.iter().map(|steps| steps[0] * 1e3).collect());
        (
            check,
            median(
                pushes
                    .iter()
                    .map(|steps| steps.iter().sum::<f64>() * 1e3)
                    .collect(),
            ),
        )
    };
    let healthy = measure();
    cluster.partition(4);
    let row = Row::new("Blob check with one learner offline", measure().0, "ms");
    bed.report(row.baseline("healthy", healthy.0));
    cluster
        .links
        .set_distance(cluster.peer_ip(4), Duration::from_millis(600));
    cluster.heal();
    bed.run(cluster.wait_healthy(TIMEOUT));
    let distant = measure();
    bed.run(cluster.make_remote(4));
    let row = Row::new("Push with a remote learner 600 ms away", measure().1, "ms")
        .baseline("healthy", healthy.1)
        .baseline("without the setting", distant.1);
    bed.report(row);
}

/// Measures how often concurrent small blobs cross a slow access link.
pub fn small_blobs(bed: &Testbed) {
    const SIZE: usize = 250_000;
    let env = [
        ("ROADSTEAD_TEST__REPAIR", "off"),
        ("ROADSTEAD_CACHE__PREFETCH", "false"),
    ];
    let cluster = bed.mixed_cluster([3, 0], 20, &env);
    let image = Image::new(
        "small",
        (0..100).map(|seed| random_bytes(seed, SIZE)).collect(),
    );
    let policy = bed
        .command(&[
            "policy",
            "set",
            REPOSITORY,
            "regions=r1,r2",
            "--server",
            &cluster.servers(),
        ])
        .output();
    assert!(policy.expect("set the policy").status.success());
    Connection::new(registry(&cluster, 0)).push(REPOSITORY, "v1", &image);
    let policy = bed
        .command(&[
            "policy",
            "unset",
            REPOSITORY,
            "regions",
            "--server",
            &cluster.servers(),
        ])
        .output();
    assert!(policy.expect("unset the policy").status.success());
    cluster.links.limit_ingress(900_000);
    let (address, before) = (registry(&cluster, 2), delivered(&cluster));
    std::thread::scope(|scope| {
        for (digest, bytes) in &image.blobs[1..] {
            scope.spawn(move || {
                Connection::new(address).verify(&blob_path(REPOSITORY, digest), "", bytes)
            });
        }
    });
    let crossed = (delivered(&cluster) - before) / (100 * SIZE) as f64;
    bed.report(Row::new(
        "100 small blobs over a 900 kB/s link",
        crossed,
        "x their size",
    ));
}

/// Returns the bytes that have crossed all links, including headers and Raft messages.
fn delivered(cluster: &Cluster) -> f64 {
    (0..cluster.len())
        .map(|i| cluster.delivered_bytes(i) as f64)
        .sum()
}

/// Measures how often a 12 MB layer crosses a 1 MB/s link that fails after 5 s.
pub fn outage(bed: &Testbed) {
    const SIZE: usize = 12_000_000;
    let interrupt = |fail: &(dyn Fn() + Sync), heal: &(dyn Fn() + Sync), transfer: &dyn Fn()| {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                pause(Duration::from_secs(5));
                fail();
                pause(OUTAGE);
                heal();
            });
            transfer();
        });
    };
    let report = |name: &str, bytes: f64| {
        let row = Row::new(
            format!("{name} with an outage of 12 s"),
            bytes / SIZE as f64,
            "x the layer",
        );
        bed.report(row);
    };
    let cluster = bed.mixed_cluster([3, 0], 20, &[("ROADSTEAD_TEST__REPAIR", "off")]);
    let image = Image::new("outage", vec![random_bytes(1, SIZE)]);
    Connection::new(registry(&cluster, 0)).push(REPOSITORY, "v1", &image);
    let (digest, bytes) = &image.blobs[1];
    let (region, before) = (
        region_without(&cluster, digest),
        transferred_bytes(bed, &cluster),
    );
    cluster.links.limit_ingress(1_000_000);
    let client = cluster.client(region);
    interrupt(&|| cluster.partition(region), &|| cluster.heal(), &|| {
        bed.run(eventually("the pull succeeds", TIMEOUT, || async {
            let body = client
                .blob(REPOSITORY, digest)
                .await
                .ok()?
                .bytes()
                .await
                .ok()?;
            (body == *bytes).then_some(())
        }));
    });
    report("Fetch", transferred_bytes(bed, &cluster) - before);

    let (links, local, target) = (
        Links::new(),
        IpAddr::from(Ipv4Addr::LOCALHOST),
        bed.cluster(1),
    );
    let url = format!("http://{}", bed.run(links.proxy_to(registry(&cluster, 0))));
    links.limit(1_000_000);
    interrupt(&|| links.drop_data(local, local), &|| links.heal(), &|| {
        let import = bed
            .command(&["import", &url, "--server", &target.servers()])
            .output();
        assert!(import.expect("run the import").status.success());
    });
    report("Import", links.delivered_bytes(local) as f64);
}

/// Measures the traffic of 25 idle regions.
pub fn idle(bed: &Testbed) {
    // This covers every periodic request at least once, except the tests of new connections and the
    // status requests, which are minutes apart.
    const PERIOD: Duration = Duration::from_secs(45);
    let cluster = bed.mixed_cluster([5, 20], 0, &[]);
    pause(SETTLE_TIME * 2);
    let before = delivered(&cluster);
    pause(PERIOD);
    let rate = (delivered(&cluster) - before) / PERIOD.as_secs_f64() / 1e3;
    bed.report(Row::new(
        "Idle traffic of 25 regions",
        rate,
        "kB per second",
    ));
}

/// Measures the traffic of concurrent cold pulls just after a fast link has become slow.
pub fn slowdown(bed: &Testbed) {
    const SIZE: usize = 270_000;
    let env = [
        ("ROADSTEAD_TEST__REPAIR", "off"),
        ("ROADSTEAD_CACHE__PREFETCH", "false"),
    ];
    let cluster = bed.mixed_cluster([3, 0], 20, &env);
    let layers = (0..16)
        .map(|seed| random_bytes(seed, SIZE))
        .chain([random_bytes(16, 64 << 20)]);
    let image = Image::new("small", layers.collect());
    let policy = |args: &[&str]| {
        let output = bed
            .command(args)
            .args(["--server", &cluster.servers()])
            .output();
        assert!(output.expect("run the CLI").status.success());
    };
    policy(&["policy", "set", REPOSITORY, "regions=r1,r2"]);
    Connection::new(registry(&cluster, 0)).push(REPOSITORY, "v1", &image);
    policy(&["policy", "unset", REPOSITORY, "regions"]);
    let address = registry(&cluster, 2);
    let pull = |n: usize| {
        let (digest, bytes) = &image.blobs[n];
        Connection::new(address).verify(&blob_path(REPOSITORY, digest), "", bytes)
    };
    pull(17);
    (0..2).for_each(|i| cluster.slow_link(i, 2, 900_000));
    let before = delivered(&cluster);
    std::thread::scope(|scope| (1..=16).for_each(|n| drop(scope.spawn(move || pull(n)))));
    pause(SETTLE_TIME);
    let crossed = (delivered(&cluster) - before) / (16 * SIZE) as f64;
    bed.report(Row::new(
        "16 small blobs after a link drops to 900 kB/s",
        crossed,
        "x their size",
    ));
}

/// Returns a gzipped archive of about 18 MB of Go's source files, of which `build` changes a few.
fn source_layer(build: usize) -> Image {
    let root = run_checked(Command::new("go").args(["env", "GOROOT"]));
    let mut files = files_under(&Path::new(root.trim()).join("src"));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "go"));
    files.sort();
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (n, file) in files.iter().enumerate() {
        let mut content = std::fs::read(file).expect("read a source file");
        if n % 1000 == 1 {
            content.extend(format!("// build {build}\n").repeat(build).bytes());
        }
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        archive
            .append_data(&mut header, format!("{n}.go"), &content[..])
            .expect("write to memory");
    }
    let layer = archive
        .into_inner()
        .and_then(GzEncoder::finish)
        .expect("write to memory");
    Image::new("source", vec![layer.into()])
}

/// Measures the traffic until three regions have a layer, and a rebuild that is pushed right after it.
pub fn rebuild(bed: &Testbed) {
    let (images, cluster) = ([1, 2].map(source_layer), bed.mixed_cluster([3, 0], 80, &[]));
    for (i, j) in [(0, 1), (0, 2), (1, 2)] {
        cluster.slow_link(i, j, 2_000_000);
    }
    for image in &images {
        Connection::new(registry(&cluster, 0)).push(REPOSITORY, "latest", image);
    }
    bed.run(eventually(
        "every region has both layers",
        TIMEOUT,
        || async {
            let is_stored = |image: &Image| {
                (0..3).all(|i| blob_file(&cluster, i, image.blobs[1].0.hex()).exists())
            };
            images.iter().all(is_stored).then_some(())
        },
    ));
    let size = images[0].blobs[1].1.len() as f64;
    let row = Row::new(
        "A rebuild to two regions at 2 MB/s",
        transferred_bytes(bed, &cluster) / size - 2.0,
        "x its size",
    );
    bed.report(row.note(format!("{:.0} MB", size / 1e6)));
}
