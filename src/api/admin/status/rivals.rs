//! Reports nodes of another lineage of the cluster that list the address of one of its members.

use std::collections::BTreeSet;

use crate::api::admin::call::NodeStatuses;
use crate::model::topology::NodeId;

/// Describes the rivals that have a quorum, or those that have none, for each node that has any.
pub(super) fn describe(
    statuses: &NodeStatuses,
    has_quorum: bool,
    name: impl Fn(NodeId) -> String,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, status) in statuses {
        let rivals = status.health.iter().flat_map(|health| &health.rivals);
        let rivals = rivals.filter(|rival| rival.has_quorum == has_quorum && !rival.is_excluded);
        let addresses: BTreeSet<&str> = rivals.map(|rival| rival.address.as_str()).collect();
        let (addresses, region) = (Vec::from_iter(addresses).join(", "), name(*id));
        if addresses.is_empty() {
            continue;
        }
        lines.push(if has_quorum {
            format!(
                "pushes are blocked: another lineage of this cluster has a quorum ({addresses}) and \
                 lists the address of region {region}; stop one of the two clusters, as described in \
                 docs/operate/disaster-recovery.md under \"Two clusters\""
            )
        } else {
            format!(
                "a node of another lineage ({addresses}) still lists the address of region {region}; \
                 stop that node and keep its data directory"
            )
        });
    }
    lines
}

/// Describes the nodes that returned after a recovery had excluded them.
pub(super) fn describe_excluded(statuses: &NodeStatuses) -> Option<String> {
    let reports = statuses.values().flat_map(|status| &status.health);
    let rivals = reports.flat_map(|health| &health.rivals);
    let excluded = rivals.filter(|rival| rival.is_excluded);
    let addresses: BTreeSet<&str> = excluded.map(|rival| rival.address.as_str()).collect();
    (!addresses.is_empty()).then(|| {
        format!(
            "nodes that a recovery excluded ({}) returned in the last 24 hours and were stopped; they may \
             have pushes that this cluster lacks, so run `roadstead recover export` before you erase them",
            Vec::from_iter(addresses).join(", ")
        )
    })
}
