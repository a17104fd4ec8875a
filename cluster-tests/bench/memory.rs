//! Benchmarks resident memory, both idle and while eight clients push and pull.

use std::time::Duration;

use crate::blobs::{BLOB_SIZE, LargeBlob};
use crate::connection::Connection;
use crate::harness::client::random_bytes;
use crate::report::Row;
use crate::usage::proc_status_mib;
use crate::{Testbed, pause, registry};

/// Waits until the process has released its startup memory, and returns its resident size in MiB.
pub fn idle_rss_mib(pid: u32) -> f64 {
    let mut before = proc_status_mib(pid, "VmRSS");
    loop {
        pause(Duration::from_secs(3));
        let now = proc_status_mib(pid, "VmRSS");
        if now > before * 0.99 {
            return now;
        }
        before = now;
    }
}

pub fn memory(bed: &Testbed) {
    let cluster = bed.cluster(3);
    let idle_mib: Vec<f64> = (0..3).map(|i| idle_rss_mib(cluster.pid(i))).collect();
    let idle_mib = idle_mib.into_iter().fold(0.0, f64::max);
    drop(cluster);

    let cluster = bed.cluster(1);
    let (pid, address) = (cluster.pid(0), registry(&cluster, 0));
    let before = proc_status_mib(pid, "VmRSS");
    let bytes = random_bytes(5, BLOB_SIZE);
    std::thread::scope(|scope| {
        for number in 0..8 {
            let bytes = &bytes;
            scope.spawn(move || {
                let blob = LargeBlob::new(number, bytes);
                let mut connection = Connection::new(address);
                connection.push_blob("bench/memory", &blob.digest, blob.body());
                connection.get(&format!("/v2/bench/memory/blobs/{}", blob.digest));
            });
        }
    });
    let growth = proc_status_mib(pid, "VmHWM") - before;
    let row = Row::new(
        "Idle resident memory, largest of three nodes",
        idle_mib,
        "MiB",
    );
    bed.report(row);
    let row = Row::new(
        "Memory growth, 8 clients push and pull 512 MB",
        growth,
        "MiB",
    );
    bed.report(row.note(format!("idle {before:.0} MiB")));
}
