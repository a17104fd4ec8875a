//! Benchmarks one node with many images: push rate, memory, disk space, restart time and reads.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::catalog::Catalog;
use crate::connection::Endpoint;
use crate::harness::cluster::Cluster;
use crate::harness::rounds;
use crate::harness::wait::eventually;
use crate::load::{Until, wrk};
use crate::report::Row;
use crate::usage::{allocated_bytes, proc_status_mib};
use crate::{Testbed, median, registry, seconds};

const REPOSITORIES: usize = 100;
const POOL_SIZE: usize = 1000;
const SMALL: usize = 10_000;
const MEDIUM: usize = 100_000;
const RESTART_TIMEOUT: Duration = Duration::from_secs(1800);
/// Parts of the log line that announces an index rebuild, in this version and in earlier releases.
const REBUILD_MESSAGES: [&str; 2] = ["rebuilding the metadata index", "is made again"];

/// A node that stores the first `count` images of a catalog.
struct Node {
    cluster: Cluster,
    endpoint: Endpoint,
    catalog: Catalog,
    count: usize,
}

impl Node {
    fn start(bed: &Testbed, catalog: Catalog) -> Node {
        let cluster = bed.cluster(1);
        let endpoint = Endpoint::from(registry(&cluster, 0));
        catalog.push_blobs(&endpoint);
        Node {
            cluster,
            endpoint,
            catalog,
            count: 0,
        }
    }

    /// Pushes images until the node has `count`, and returns the pushes per second.
    fn grow_to(&mut self, count: usize) -> f64 {
        let first = std::mem::replace(&mut self.count, count);
        let until = Until::Count(count - first);
        self.catalog.push_own_layers(&self.endpoint, first..count);
        self.catalog.push_manifests(&self.endpoint, first, until)
    }

    fn memory_mib(&self, field: &str) -> f64 {
        proc_status_mib(self.cluster.pid(0), field)
    }

    fn disk_bytes(&self, subdirectory: &str) -> f64 {
        allocated_bytes(&self.cluster.data_dir(0).join(subdirectory))
    }

    /// Describes the disk use of the stopped node by kind of file.
    fn disk_use(&self) -> String {
        let snapshot_files = |extension: &str| -> f64 {
            let paths = self.snapshots().into_iter();
            let paths =
                paths.filter(|path| path.extension().is_some_and(|found| found == extension));
            paths.fold(0.0, |sum, path| sum + allocated_bytes(&path))
        };
        let kinds = [
            ("snapshot", snapshot_files("snap")),
            ("sidecar", snapshot_files("index")),
            ("unfinished snapshot", snapshot_files("tmp")),
            ("sled", self.disk_bytes("meta/db")),
            ("spare file", self.disk_bytes("meta/spare")),
            ("log", self.disk_bytes("meta/log")),
            ("local journal", self.disk_bytes("meta/notes")),
        ];
        let total = self.disk_bytes("");
        let other = total - kinds.iter().map(|(_, bytes)| bytes).sum::<f64>();
        let kinds = kinds.map(|(kind, bytes)| format!("{kind} {:.0}", bytes / 1e6));
        let (total, other) = (total / 1e6, other / 1e6);
        format!("{total:.0} MB: {}, other {other:.0}", kinds.join(", "))
    }

    fn snapshots(&self) -> BTreeSet<PathBuf> {
        let entries = std::fs::read_dir(self.cluster.data_dir(0).join("meta/snapshots"));
        let entries = entries.into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect()
    }

    fn rebuilds(&self) -> usize {
        let log = std::fs::read_to_string(self.cluster.log_file(0)).expect("read the log");
        let counts = REBUILD_MESSAGES.map(|message| log.matches(message).count());
        counts.iter().sum()
    }

    /// Starts the stopped node, and returns a row with the time until the newest image is pulled.
    fn restart(&mut self, bed: &Testbed, label: String) -> Row {
        let (n, rebuilds) = (self.count - 1, self.rebuilds());
        let (repository, tag) = (self.catalog.repository(n), format!("v{n}"));
        let (client, image) = (self.cluster.client(0), self.catalog.image(n));
        let until_pull = seconds(|| {
            self.cluster.run(0);
            bed.run(eventually("a pull succeeds", RESTART_TIMEOUT, || async {
                self.cluster.assert_alive(0);
                client.pull(&repository, &tag, &image).await.ok()
            }));
        });
        let until_push = until_pull + seconds(|| bed.run(self.cluster.wait_ready(RESTART_TIMEOUT)));
        let index = if self.rebuilds() > rebuilds {
            "index rebuilt"
        } else {
            "index not rebuilt"
        };
        let resident = self.memory_mib("VmRSS");
        Row::new(label, until_pull, "s").note(format!(
            "pushes after {until_push:.1} s, {index}, {resident:.0} MiB resident"
        ))
    }

    fn random_tag_reads(&self) -> f64 {
        let (script, last) = (self.cluster.dir().join("random.lua"), self.count - 1);
        let source = format!(
            "request = function() local n = math.random(0, {last}) \
             return wrk.format(nil, '/v2/bench/app' .. n % {REPOSITORIES} .. '/manifests/v' .. n) end"
        );
        std::fs::write(&script, source).expect("write the script");
        let script = script.to_str().expect("utf-8");
        wrk(&self.endpoint, "/", &["-s", script])
    }

    /// Returns the median time in milliseconds to list the first 100 tags of a repository.
    fn tag_page_ms(&self) -> f64 {
        let mut connection = self.endpoint.connect();
        let pages = (0..REPOSITORIES).map(|n| {
            let target = format!("/v2/{}/tags/list?n=100", self.catalog.repository(n));
            1e3 * seconds(|| assert!(connection.get(&target).length > 500))
        });
        median(pages.collect())
    }
}

/// Grows one node to each of `sizes` in turn, and measures it at each size.
fn measure_sizes(bed: &Testbed, sizes: &[usize]) {
    let mut node = Node::start(bed, Catalog::new(REPOSITORIES, POOL_SIZE).with_own_layers());
    let (mut small_rate, mut small_reads) = (None, None);
    for &size in sizes {
        let label = |name: &str| format!("{size} images: {name}");
        // Snapshot intervals grow with the state, so the window grows with it too.
        let window = (size / 2).max(SMALL).min(size - node.count);
        node.grow_to(size - window);
        let snapshots = node.snapshots();
        let rate = node.grow_to(size);
        let has_snapshot = node.snapshots() != snapshots;
        let (resident, peak) = (node.memory_mib("VmRSS"), node.memory_mib("VmHWM"));
        node.cluster.kill(0);

        let snapshot = if has_snapshot { "with" } else { "without" };
        let pushes = Row::new(label("manifest pushes, 16 clients"), rate, "/s")
            .note(format!("over the last {window}, {snapshot} a snapshot"));
        let memory = Row::new(label("resident memory"), resident, "MiB");
        let memory = memory.note(format!("peak {peak:.0} MiB"));
        let per_image = node.disk_bytes("") / 1e3 / size as f64;
        let disk = Row::new(label("disk per image"), per_image, "KB").note(node.disk_use());
        let rows = match small_rate {
            None => [pushes, memory, disk],
            Some(small_rate) => {
                let name = "10000 images";
                [
                    pushes.baseline(name, small_rate).target_ratio(0.9, name),
                    memory.at_most(if size <= MEDIUM { 300.0 } else { 1024.0 }),
                    disk.at_most(8.0),
                ]
            }
        };
        small_rate.get_or_insert(rate);
        rows.into_iter().for_each(|row| bed.report(row));

        let crash = node.restart(bed, label("first pull after kill -9"));
        bed.report(crash.at_most(5.0));
        let reads = node.random_tag_reads();
        let row = Row::new(label("random tag reads"), reads, "/s");
        let row = row.baseline("10000 images", *small_reads.get_or_insert(reads));
        bed.report(row.target_ratio(0.5, "10000 images"));
        let page = Row::new(label("page of 100 tags"), node.tag_page_ms(), "ms");
        bed.report(page.at_most(5.0));
        let stop = seconds(|| assert!(node.cluster.stop(0).success(), "the node failed to stop"));
        let clean = node.restart(bed, label("first pull after a clean stop"));
        bed.report(clean.note(format!("stopped in {stop:.1} s")).at_most(5.0));
    }
}

pub fn scale(bed: &Testbed) {
    measure_sizes(bed, &[SMALL, MEDIUM]);
}

/// Like `scale`, and then with a million images, or with `ROADSTEAD_ROUNDS` if that is set.
pub fn million(bed: &Testbed) {
    let largest = rounds(1_000_000).max(SMALL);
    let mut sizes = vec![SMALL, MEDIUM];
    sizes.retain(|size| *size < largest);
    sizes.push(largest);
    measure_sizes(bed, &sizes);
}

/// Measures the cost of each distinct blob, by comparing two nodes with the same number of images.
/// The images share their layers on one node, and have no layer in common on the other.
/// `ROADSTEAD_ROUNDS` sets the number of images.
pub fn distinct_blobs(bed: &Testbed) {
    let images = rounds(10_000);
    let pool_sizes = [100, 10 * images];
    let [shared, distinct] = pool_sizes.map(|pool_size| {
        let mut node = Node::start(bed, Catalog::new(1, pool_size));
        node.grow_to(images);
        let resident = node.memory_mib("VmRSS") * f64::from(1 << 20);
        node.cluster.kill(0);
        let [metadata, files] = ["meta", "blobs"].map(|dir| node.disk_bytes(dir));
        let label = format!("{images} images with {pool_size} layers: first pull after kill -9");
        bed.report(node.restart(bed, label).at_most(5.0));
        // This start replays no Raft log, whose cost is bounded and would hide the cost per blob.
        assert!(node.cluster.stop(0).success(), "the node failed to stop");
        let restart = node.restart(bed, String::new()).measured.0;
        [resident, metadata, files, restart * 1e6]
    });
    let costs = [
        ("resident memory", "B"),
        ("metadata on disk", "B"),
        ("files, for 2 KB of content", "B"),
        ("first pull after a clean stop", "µs"),
    ];
    for (i, (name, unit)) in costs.into_iter().enumerate() {
        let cost = (distinct[i] - shared[i]) / (pool_sizes[1] - pool_sizes[0]) as f64;
        bed.report(Row::new(format!("Per distinct blob: {name}"), cost, unit));
    }
}
