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
            let mut others = self.placement_rules.data_regions.iter();
            let has_other_store = others.any(|region| !regions.contains(&region.to_string()));
            let regions = regions.join(", ");
            if has_other_store && !self.has_safe_defaults {
                let condition = codes::UNSAFE_UNTIL_FINALIZED.of_cluster(format!(
                    "regions {regions} share {store}, but count as separate replicas; after \
                     `roadstead upgrade finalize` they count as one, so pushes can need a region \
                     with another store; if the store is geo-replicated, set `blobs.geo_replicated`"
                ));
                all.push(condition.about(format!("store of {regions}")));
            }
            let condition = codes::SHARED_STORE.of_cluster(format!(
                "regions {regions} share {store}, so their replicas fail together; see `roadstead \
                 risk`, or set `blobs.geo_replicated` if that store is geo-replicated"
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

#[cfg(test)]
mod tests {
    use crate::health::tests::three_regions;
    use crate::model::topology::NodeId;

    #[test]
    fn finalize_names_a_shared_store_only_if_there_is_another() {
        for (sharing, is_named) in [(&[1, 2][..], true), (&[1, 2, 3], false)] {
            let mut inputs = three_regions(&[1, 2, 3]);
            inputs.has_safe_defaults = false;
            let stores = sharing.iter().map(|id| (NodeId(*id), "s3://a".to_owned()));
            inputs.stores = stores.collect();
            let warnings = inputs.evaluate().warnings.concat();
            assert_eq!(
                warnings.contains("upgrade finalize"),
                is_named,
                "{warnings}"
            );
        }
    }
}
