//! Corrupts the bases of delta transfers, and checks that the run uses deltas.

use super::images::{Class, Images, Layer};
use super::report::Report;
use crate::harness::cluster::Cluster;
use crate::harness::deltas::{corrupt_block, delta_transfers};
use crate::harness::replicas::blob_file;

/// Corrupts one replica of the newest rebuilt layer, which is the most likely base. A layer is always
/// corrupted in the same region, so it keeps an intact replica. Blocks if a volume is frozen.
pub fn corrupt_base(cluster: &Cluster, images: &Images, report: &Report) {
    let mut newest_first = images.acknowledged().into_iter().rev();
    let newest = newest_first.find_map(|id| Some((id, images.entry(id).rebuilt_layer?)));
    let Some((id, digest)) = newest else {
        return;
    };
    let region = id % cluster.data_regions();
    if corrupt_block(&blob_file(cluster, region, digest.hex())) {
        report.count("corrupted bases", "one block");
        report.log(format!("corrupted {digest} in r{}", region + 1));
    }
}

/// Adds the delta transfers of region `i` to the report, and returns how many succeeded. A restart
/// resets the counters, so this must be called once for each process, at its end.
pub async fn record_deltas(cluster: &Cluster, i: usize, report: &Report) -> usize {
    for result in ["ok", "no_gain", "failed"] {
        for _ in 0..delta_transfers(cluster, i, result).await {
            report.count("delta transfers", result);
        }
    }
    delta_transfers(cluster, i, "ok").await
}

/// Checks that a healthy cluster sends a rebuilt layer as a delta.
pub async fn check_delta_push(cluster: &Cluster, images: &Images, report: &Report) {
    let (client, before) = (cluster.client(0), delta_transfers(cluster, 0, "ok").await);
    // There are more pushes than receivers, so one receiver gets a layer after its base.
    for _ in 0..=cluster.len() {
        if let Err(error) = images.push(&client, Class::Release, Layer::Rebuilt).await {
            return report.violation(format!("a final push failed: {error}"));
        }
        if delta_transfers(cluster, 0, "ok").await > before {
            return;
        }
    }
    report.violation("no final push used a delta");
}
