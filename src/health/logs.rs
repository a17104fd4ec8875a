//! The Raft logs and metadata snapshots of the nodes in the cluster status.

use crate::health::statuses::NodeStatuses;
use crate::health::types::MetadataLog;
use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::state::query::NodeInfo;

/// A snapshot is overdue if the log has grown by this much, and for this long. The alert
/// `RoadsteadSnapshotOverdue` has the same limits.
const OVERDUE_BYTES: u64 = 320 << 20;
const OVERDUE_SECONDS: u64 = 900;

pub(super) fn of_node(node: &NodeInfo, status: &NodeStatusResponse) -> Option<MetadataLog> {
    Some(MetadataLog {
        region: node.region.to_string(),
        node: node.id.to_string(),
        bytes: status.log_bytes?,
        bytes_since_snapshot: status.log_bytes_since_snapshot,
        snapshot_age_seconds: status.snapshot_age_seconds,
    })
}

pub(super) fn of_nodes(nodes: &[NodeInfo], statuses: &NodeStatuses) -> Vec<MetadataLog> {
    let describe = |node: &NodeInfo| of_node(node, statuses.get(&node.id)?);
    let mut logs: Vec<MetadataLog> = nodes.iter().filter_map(describe).collect();
    logs.sort_by(|a, b| a.region.cmp(&b.region));
    logs
}

/// Warns about a node that has stopped taking snapshots.
pub(super) fn warning(log: &MetadataLog) -> Option<String> {
    let is_old = log
        .snapshot_age_seconds
        .is_none_or(|age| age > OVERDUE_SECONDS);
    (is_old && log.bytes_since_snapshot > OVERDUE_BYTES).then(|| {
        format!(
            "the metadata snapshot of region {} (node {}) is overdue: its log has grown by {} MiB since; check the node's log and the free space of its metadata volume",
            log.region, log.node, log.bytes_since_snapshot >> 20
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_snapshot_behind_a_long_log_is_overdue() {
        let is_overdue = |bytes_since_snapshot, snapshot_age_seconds| {
            let (region, node) = ("r1".to_owned(), "1".to_owned());
            warning(&MetadataLog {
                region,
                node,
                bytes: 1 << 30,
                bytes_since_snapshot,
                snapshot_age_seconds,
            })
            .is_some()
        };
        assert!(is_overdue(1 << 30, Some(3600)) && is_overdue(1 << 30, None));
        assert!(!is_overdue(1 << 30, Some(60)) && !is_overdue(1 << 20, Some(86_400)));
    }
}
