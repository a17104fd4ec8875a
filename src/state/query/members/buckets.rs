//! Reads which object storage bucket each region uses, and its *claims*: the IDs of the marker
//! objects that the region has written to the bucket to show that it owns it.

use std::io;

use crate::model::policy::{Prefix, ReplicaTarget, SharedStores};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, RegionName};
use crate::state::keys;
use crate::state::query::view::View;

impl View {
    pub(crate) fn shared_stores(&self) -> io::Result<SharedStores> {
        self.dry_run(|apply| apply.shared_stores())
    }

    /// Returns the replicas that a push under `prefix` needs, given the stores that regions share.
    pub(crate) fn ack_target(&self, prefix: &Prefix) -> io::Result<ReplicaTarget> {
        let policy = self.policy(prefix)?;
        let version = self.cluster_version()?.unwrap_or_default();
        let (ack, within) = (policy.ack.value, &policy.regions.value);
        self.dry_run(|apply| apply.ack_target(&self.nodes()?, ack, within, version))
    }

    /// Returns the bucket record with this store ID, or an empty one. A store ID is the ID of the
    /// first node that used the bucket.
    pub(crate) fn bucket_record(&self, store: NodeId) -> io::Result<pb::BucketRecord> {
        Ok(self.get(keys::bucket(store))?.unwrap_or_default())
    }

    /// Returns a region's bucket URL. Returns `None` if its blobs are on disk or it has not
    /// recorded a location yet.
    pub(crate) fn region_location(&self, region: &RegionName) -> io::Result<Option<String>> {
        let mut nodes = self.nodes()?.into_iter();
        let Some(active) = nodes.find(|node| node.region == *region && node.keeps_blobs()) else {
            return Ok(None);
        };
        let location = self.bucket_record(active.store)?.location;
        Ok(Some(location).filter(|location| !location.is_empty()))
    }
}
