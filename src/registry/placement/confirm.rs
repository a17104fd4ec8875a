//! Confirms that other regions have the files of blobs, before this node gives up its replicas.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use crate::model::proto::peer::v1 as peer;
use crate::model::topology::NodeId;
use crate::registry::local::node::LocalNode;

/// The deadline for looking up a batch of blobs in another region.
const BATCH_STAT_TIMEOUT: Duration = Duration::from_secs(10);
const STAT_BATCH_SIZE: usize = 100;

/// Returns the digests of those `blobs` whose file some live holder has, and none lacks. A holder
/// record can outlive its file. The lookup makes the holder report the loss, which starts a repair.
pub(super) async fn confirmed_elsewhere(
    node: &LocalNode,
    blobs: &[(String, Vec<NodeId>)],
) -> io::Result<Vec<String>> {
    let (mut found, mut missing) = (BTreeSet::new(), BTreeSet::new());
    let (nodes, peers) = (node.view().nodes()?, &node.peers);
    for holder in nodes {
        if holder.id == node.id() || !holder.is_live() || !peers.is_reachable(holder.id) {
            continue;
        }
        let mut digests = Vec::new();
        for (digest, holders) in blobs {
            if holders.contains(&holder.id) {
                digests.push(digest.clone());
            }
        }
        for batch in digests.chunks(STAT_BATCH_SIZE) {
            let request = peer::StatRequest {
                repository: String::new(),
                digest: batch[0].clone(),
                further: batch[1..].to_vec(),
            };
            let Ok(first) = peers.stat(holder.id, request, BATCH_STAT_TIMEOUT).await else {
                break;
            };
            let stats = std::iter::once(&first).chain(&first.further);
            for (digest, stat) in batch.iter().zip(stats) {
                if stat.has_file {
                    found.insert(digest.clone());
                } else {
                    missing.insert(digest.clone());
                }
            }
        }
    }
    Ok(found.difference(&missing).cloned().collect())
}
