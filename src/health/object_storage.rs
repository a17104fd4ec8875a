//! The health of each region's bucket in the cluster status.
//!
//! A region's active node and its standbys share one bucket prefix. An ownership conflict means
//! that an unrelated node or cluster uses that prefix too.

use crate::health::statuses::NodeStatuses;
use crate::health::types::{ObjectStorage, Region, StoreOperation, StoreState};
use crate::model::proto::peer::v1::{NodeStatusResponse, StoreOperationStatus};
use crate::state::query::NodeInfo;

fn operation(status: Option<&StoreOperationStatus>) -> StoreOperation {
    let failed = status.filter(|status| status.last_error_ms > 0);
    StoreOperation {
        state: match status {
            Some(status) if status.failing => StoreState::Failing,
            Some(status) if status.checked => StoreState::Ok,
            _ => StoreState::Unknown,
        },
        last_error: failed.map(|status| status.last_error.clone()),
        last_error_ms: failed.map(|status| status.last_error_ms),
    }
}

/// Returns the bucket health that a node reported, or `None` if it reported none.
pub(super) fn bucket_health(status: &NodeStatusResponse) -> Option<ObjectStorage> {
    let store = status.object_storage.as_ref()?;
    Some(ObjectStorage {
        read: operation(store.read.as_ref()),
        write: operation(store.write.as_ref()),
        delete: operation(store.delete.as_ref()),
        ownership_conflict: Some(store.ownership_conflict.clone())
            .filter(|conflict| !conflict.is_empty()),
    })
}

/// Replaces the store's messages by their codes, and removes the details of a conflict.
pub(super) fn redact(status: &mut NodeStatusResponse) {
    let Some(store) = &mut status.object_storage else {
        return;
    };
    let operations = [&mut store.read, &mut store.write, &mut store.delete];
    for operation in operations.into_iter().flatten() {
        operation.last_error.clone_from(&operation.last_error_code);
    }
    if !store.ownership_conflict.is_empty() {
        store.ownership_conflict = "another node uses the same prefix".to_owned();
    }
}

/// Returns whether the bucket of `node`'s region prevents pushes.
pub(super) fn blocks_pushes(regions: &[Region], node: &NodeInfo) -> bool {
    let region = regions
        .iter()
        .find(|region| region.name == node.region.as_str());
    let storage = region.and_then(|region| region.object_storage.as_ref());
    storage.is_some_and(ObjectStorage::blocks_pushes)
}

/// Returns the failing operations, such as `reads, writes`, and the error of the first one.
fn failure(storage: &ObjectStorage) -> Option<(String, &str)> {
    let operations = storage.operations().into_iter();
    let failing = operations.filter(|(_, operation)| operation.state == StoreState::Failing);
    let (names, failing): (Vec<&str>, Vec<&StoreOperation>) = failing.unzip();
    let error = failing.first().copied()?.last_error.as_deref();
    Some((names.join(", "), error.unwrap_or("unknown error")))
}

/// Returns the problems of the region's bucket that make the cluster unhealthy.
pub(super) fn reasons(region: &Region) -> Vec<String> {
    let (name, Some(storage)) = (&region.name, &region.object_storage) else {
        return Vec::new();
    };
    let outage = failure(storage).filter(|_| storage.blocks_pushes());
    let outage = outage.map(|(operations, error)| {
        format!(
            "the bucket of region {name} is failing ({operations}), so pushes should go to another \
             region: {error}"
        )
    });
    let conflict = storage.ownership_conflict.as_ref().map(|conflict| {
        format!("region {name} has suspended deletion because of an ownership conflict: {conflict}")
    });
    outage.into_iter().chain(conflict).collect()
}

/// Returns warnings for failing deletes, and for standbys that cannot use a bucket that works for
/// the active node.
pub(super) fn warnings(
    regions: &[Region],
    nodes: &[NodeInfo],
    statuses: &NodeStatuses,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for region in regions {
        let (name, storage) = (&region.name, region.object_storage.as_ref());
        if storage.is_some_and(ObjectStorage::blocks_pushes) {
            continue;
        }
        if let Some((_, error)) = storage.and_then(failure) {
            warnings.push(format!(
                "the bucket of region {name} is failing deletes, so garbage collection frees no \
                 space: {error}"
            ));
        }
        let standbys = nodes.iter().filter(|node| !node.keeps_blobs());
        for node in standbys.filter(|node| node.region.as_str() == name) {
            let health = statuses.get(&node.id).and_then(bucket_health);
            let health = health.filter(ObjectStorage::blocks_pushes);
            if let Some((operations, error)) = health.as_ref().and_then(failure) {
                warnings.push(format!(
                    "standby {} of region {name} cannot use the bucket ({operations}); check its \
                     credentials and network: {error}",
                    node.id
                ));
            }
        }
    }
    warnings
}
