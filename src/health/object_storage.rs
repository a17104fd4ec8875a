//! The health of each region's bucket in the cluster status.
//!
//! A region's active node and its standbys share one bucket prefix. An ownership conflict means
//! that an unrelated node or cluster uses that prefix too.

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
