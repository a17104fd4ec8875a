//! Predicts whether background replication will complete an image in each region that lacks it.

use std::collections::BTreeMap;
use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::format_copies;
use crate::model::topology::RegionName;
use crate::state::query::{ReplicaOutlook, View};

/// What will happen to the blobs of an image that one region has no copy of.
#[derive(Clone, Default)]
pub(super) struct Outlook {
    /// Whether there are such blobs, and all of them will arrive.
    pub is_pending: bool,
    /// Why at least one of them will never arrive.
    pub no_replica_reason: Option<String>,
}

/// Returns the outlook of each data region for the `blobs` of an image in `repository`.
pub(super) fn by_region(
    view: &View,
    repository: &RepositoryName,
    blobs: &BTreeMap<Digest, u64>,
) -> io::Result<BTreeMap<RegionName, Outlook>> {
    let mut outlooks = BTreeMap::new();
    // Until a changed policy has been applied, the blobs' records have the old requirements.
    if view.copies_walk()?.is_some() {
        return Ok(outlooks);
    }
    let mut records = Vec::new();
    for digest in blobs.keys() {
        records.extend(view.blob(digest)?);
    }
    let nodes = view.nodes()?;
    let rules = view.copy_rules()?;
    let policy = view.policy(&repository.into())?;
    for node in nodes.iter().filter(|node| node.keeps_blobs()) {
        let mut predictions = Vec::new();
        let mut lacks_source = false;
        for blob in &records {
            if blob.holders.iter().any(|holder| holder.node == node.id) {
                continue;
            }
            let replicas = blob.replica_holders();
            if replicas.is_empty() {
                // No policy is to blame if no region has a replica to copy.
                lacks_source = true;
            } else {
                let region = &node.region;
                let prediction =
                    ReplicaOutlook::of(region, &replicas, &blob.wanted, &rules, &nodes);
                predictions.push(prediction);
            }
        }
        let reason = || {
            let cause = if !policy.regions.value.has(&node.region) {
                format!("the policy regions={}", policy.regions.value)
            } else if node.is_remote() {
                return "a remote learner receives no replicas".to_owned();
            } else if node.draining {
                return "a draining region receives no replicas".to_owned();
            } else {
                format!("the policy copies={}", format_copies(policy.copies.value))
            };
            format!("{cause} puts no replica there")
        };
        let is_expected = |prediction: &ReplicaOutlook| *prediction == ReplicaOutlook::Expected;
        let outlook = Outlook {
            is_pending: !lacks_source
                && !predictions.is_empty()
                && predictions.iter().all(is_expected),
            no_replica_reason: predictions.contains(&ReplicaOutlook::Never).then(reason),
        };
        outlooks.insert(node.region.clone(), outlook);
    }
    Ok(outlooks)
}
