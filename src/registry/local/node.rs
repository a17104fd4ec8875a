//! This node's identity and role, and its handles to the metadata, the blob store and its peers.
//!
//! Each region has one active node, which stores its blobs, and may have standbys, which can take
//! over. A draining region is about to be removed, and stops accepting pushes. A boot is one start
//! of the node, and is announced by a log entry. The inventory is the node's comparison of its blob
//! files with the replicated state.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::TryStreamExt;
use prometheus_client::metrics::counter::Counter;

use crate::blobs::{BlobStore, ByteStream, foreign};
use crate::consensus::{Metadata, WriteError};
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::{DeltaMode, NodeId, RegionName};
use crate::net::peers::Peers;
use crate::registry::error::Error;
use crate::registry::local::missing::MissingFiles;
use crate::state::View;
use crate::state::query::NodeInfo;
use crate::util::budget::Budget;
use crate::util::disk_io::may_block;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

/// Handles to the layers below the registry, shared by all of its components.
pub(crate) struct LocalNode {
    pub metadata: Metadata,
    pub blobs: BlobStore,
    pub peers: Peers,
    pub metrics: Metrics,
    pub tasks: Tasks,
    pub delta_mode: DeltaMode,
    /// The number of installed snapshots when the last inventory reported missing files.
    pub inventoried_snapshot: AtomicU64,
    pub missing_files: MissingFiles,
}

impl LocalNode {
    /// Returns the reason why this node may delete no blob now, if any.
    pub fn deletion_blocker(&self) -> io::Result<Option<String>> {
        if let Err(reason) = self
            .metadata
            .check_not_displaced()
            .and(self.metadata.check_not_halted())
        {
            return Ok(Some(reason.to_owned()));
        }
        match self.blobs.deletion_blocker() {
            None => self.foreign_blobs_warning(),
            reason => Ok(reason),
        }
    }

    pub fn foreign_blobs_warning(&self) -> io::Result<Option<String>> {
        let region = self.region();
        let store = self.record()?.map_or(self.id(), |own| own.store);
        // In this order, because the mark moves from the file to the state.
        let is_foreign = may_block(|| foreign::is_marked(self.blobs.root()))?
            || self.view().has_foreign_blobs(store)?;
        Ok(is_foreign.then(|| {
            format!(
                "region {region} has adopted the blobs of another cluster, and deletes no blob; \
                 to get their images back, see `roadstead backup restore`; to delete them, run \
                 `roadstead region reclaim-blobs {region} --delete-adopted`"
            )
        }))
    }

    /// Like [`Self::wait_for_boot`], for a background loop that starts after the boot.
    pub fn booted(self: &Arc<Self>) -> impl Future<Output = bool> + use<> {
        let node = self.clone();
        async move { node.wait_for_boot().await }
    }

    pub fn region(&self) -> &RegionName {
        self.metadata.identity().region()
    }

    pub fn id(&self) -> NodeId {
        self.metadata.identity().node()
    }

    /// Returns a view of the locally applied state, which may be stale.
    pub fn view(&self) -> View {
        self.metadata.view()
    }

    /// Commits a command and returns its log index. A refusal is returned as an error.
    pub async fn commit(&self, body: Body, budget: Budget) -> Result<u64, Error> {
        match self.metadata.commit(body, budget).await {
            Ok(index) => Ok(index),
            Err(WriteError::Failed(error)) => Err(error.into()),
            Err(WriteError::Refused(refusal, _)) => Err(refusal.into()),
            Err(WriteError::NotApplied(_)) => Err(Error::WaitedForPeer(
                "outcome unknown: the write may still take effect".to_owned(),
            )),
        }
    }

    /// Commits a command with the default budget, and ignores a refusal.
    pub async fn submit(&self, body: Body) -> Result<(), Error> {
        self.metadata
            .commit_ignoring_refusal(body, Budget::default())
            .await?;
        Ok(())
    }

    /// Returns this node's membership record, or `None` if it is not a member.
    pub fn record(&self) -> io::Result<Option<NodeInfo>> {
        self.view().node(self.id())
    }

    /// Wraps a stream that is sent to another region, to count its bytes in the traffic metrics.
    pub fn count_sent(&self, bytes: ByteStream, to: &RegionName, kind: &str) -> ByteStream {
        metered(bytes, self.metrics.bytes_between(self.region(), to, kind))
    }

    /// Like [`Self::count_sent`], for a stream that is received from another region.
    pub fn count_received(&self, bytes: ByteStream, from: &RegionName, kind: &str) -> ByteStream {
        metered(bytes, self.metrics.bytes_between(from, self.region(), kind))
    }

    /// Returns whether this node stores its region's blobs. A standby does not, and acknowledges an
    /// upload only when another node has stored it.
    pub fn is_active(&self) -> bool {
        self.blobs.location().keeps()
    }

    /// Waits until this boot is announced in the log (A5). Returns `false` if the node stops first.
    pub async fn wait_for_boot(&self) -> bool {
        let mut boot = self.metadata.boot_applied();
        boot.wait_for(|applied| *applied).await.is_ok()
    }

    /// Returns whether an inventory has reported missing files since the last installed snapshot.
    pub fn is_inventory_current(&self) -> bool {
        let snapshots = self.metadata.snapshots_installed();
        self.inventoried_snapshot.load(Ordering::Acquire) == *snapshots.borrow()
    }

    /// Returns whether the inventory is current, and the cluster has recorded it for this boot.
    pub fn is_inventory_registered(&self) -> io::Result<bool> {
        let (record, boot) = (self.record()?, self.metadata.identity().boot());
        // `listed` is set when the node reports that it has completed its inventory.
        let is_listed = record.is_some_and(|record| record.listed && record.boot == boot);
        Ok(is_listed && self.is_inventory_current())
    }

    /// Returns the record of the region's active node, which may be this one.
    pub fn active_node(&self) -> io::Result<Option<NodeInfo>> {
        let mut nodes = self.view().nodes()?.into_iter();
        Ok(nodes.find(|node| node.region == *self.region() && node.keeps_blobs()))
    }

    /// Returns the record that holds the drain if this node's region is draining. A drain marks
    /// only the active node.
    pub fn drain_record(&self) -> io::Result<Option<NodeInfo>> {
        let record = match self.record()? {
            Some(record) if !record.draining && !record.keeps_blobs() => self.active_node()?,
            record => record,
        };
        Ok(record.filter(|record| record.draining))
    }

    /// Fails if this region is draining and the grace period of the drain has ended.
    pub fn check_accepts_pushes(&self) -> Result<(), Error> {
        match self.drain_record()? {
            Some(record) if record.has_drained(self.view().log_time_ms()?) => {
                Err(Error::Declined(format!(
                    "region {} is draining and no longer accepts pushes; push to another region",
                    record.region
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Adds the length of each chunk of `bytes` to `counter`.
pub(crate) fn metered(bytes: ByteStream, counter: Counter) -> ByteStream {
    Box::pin(bytes.inspect_ok(move |chunk| {
        counter.inc_by(chunk.len() as u64);
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::Role;

    #[test]
    fn pushes_end_after_drain_grace_or_on_removal() {
        let mut record = NodeInfo::new(NodeId(1), "r1".parse().unwrap(), "a:1", Role::Voter);
        assert!(!record.has_drained(u64::MAX));
        record.draining = true;
        record.drained_at_ms = 100;
        record.grace_ms = 50;
        assert!(!record.has_drained(149));
        assert!(record.has_drained(150));
        record.removing = 9;
        assert!(record.has_drained(0));
    }
}
