//! The regions' buckets: failing requests, ownership conflicts and shared stores.

use crate::health::inputs::{StatusInputs, about_node};
use crate::health::object_storage::bucket_health;
use crate::health::types::{ObjectStorage, Region, StoreOperation, StoreState};
use crate::model::conditions::{Condition, codes};

/// Returns the failing operations, such as `reads, writes`, and the error of the first one.
fn failure(storage: &ObjectStorage) -> Option<(String, &str)> {
    let operations = storage.operations().into_iter();
    let failing = operations.filter(|(_, operation)| operation.state == StoreState::Failing);
    let (names, failing): (Vec<&str>, Vec<&StoreOperation>) = failing.unzip();
    let error = failing.first().copied()?.last_error.as_deref();
    Some((names.join(", "), error.unwrap_or("unknown error")))
}

impl StatusInputs {
    pub(super) fn check_buckets(&self, regions: &[Region], all: &mut Vec<Condition>) {
        for region in regions {
            let (name, storage) = (&region.name, region.object_storage.as_ref());
            let blocks_pushes = storage.is_some_and(ObjectStorage::blocks_pushes);
            let mut add = |code, message| all.push(self.about_region(code, name, message));
            match storage.and_then(failure) {
                Some((operations, error)) if blocks_pushes => add(
                    codes::BUCKET_FAILING,
                    format!(
                        "the bucket of region {name} is failing ({operations}), so pushes should \
                         go to another region: {error}"
                    ),
                ),
                Some((_, error)) => add(
                    codes::BUCKET_DELETES_FAILING,
                    format!(
                        "the bucket of region {name} is failing deletes, so garbage collection \
                         frees no space: {error}"
                    ),
                ),
                None => {}
            }
            if let Some(conflict) = storage.and_then(|it| it.ownership_conflict.as_ref()) {
                let message = format!(
                    "region {name} has suspended deletion because of an ownership conflict: \
                     {conflict}"
                );
                add(codes::BUCKET_CONFLICT, message);
            }
            if !blocks_pushes {
                self.check_standbys(name, all);
            }
        }
        for (store, regions) in self.shared_stores() {
            let store = if self.is_for_admin {
                store
            } else {
                "one store"
            };
            let regions = regions.join(", ");
            let condition = codes::SHARED_STORE.of_cluster(format!(
                "regions {regions} share {store}, so their replicas fail together unless that \
                 store is geo-replicated; see `roadstead risk`"
            ));
            all.push(condition.about(format!("regions {regions}")));
        }
    }

    /// Reports the standbys that cannot use a bucket that works for the region's active node.
    fn check_standbys(&self, region: &str, all: &mut Vec<Condition>) {
        let standbys = self.nodes.iter().filter(|node| !node.keeps_blobs());
        for node in standbys.filter(|node| node.region.as_str() == region) {
            let health = self.statuses.get(&node.id).and_then(bucket_health);
            let health = health.filter(ObjectStorage::blocks_pushes);
            if let Some((operations, error)) = health.as_ref().and_then(failure) {
                let message = format!(
                    "standby {} of region {region} cannot use the bucket ({operations}); check its \
                     credentials and network: {error}",
                    node.id
                );
                all.push(about_node(codes::STANDBY_BUCKET_FAILING, node, message));
            }
        }
    }
}
