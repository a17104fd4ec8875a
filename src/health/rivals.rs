//! Reports the nodes of other lineages of the cluster.

use std::collections::BTreeSet;

use crate::health::statuses::NodeStatuses;

/// Describes the rivals that displace this cluster, or those that do not.
pub(super) fn describe(statuses: &NodeStatuses, displaces: bool) -> Option<String> {
    let reports = statuses.values().flat_map(|status| &status.health);
    let rivals = Vec::from_iter(
        reports
            .flat_map(|health| &health.rivals)
            .filter(|rival| !rival.is_excluded),
    );
    // A displaced cluster must not advise stopping the right one.
    if rivals.iter().map(|rival| rival.has_quorum).max()? != displaces {
        return None;
    }
    let addresses = BTreeSet::from_iter(rivals.iter().map(|rival| rival.address.as_str()));
    let addresses = Vec::from_iter(addresses).join(", ");
    Some(if displaces {
        format!(
            "pushes are blocked: this cluster yields to another lineage ({addresses}); choose one of them, as described in docs/operate/disaster-recovery.md under \"Two clusters\""
        )
    } else {
        format!(
            "nodes of another lineage are running ({addresses}); unless that lineage should continue, disable them and keep their data directories"
        )
    })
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
