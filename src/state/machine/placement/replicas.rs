//! Records which nodes hold each blob, and validates the receipts that prove it.
//!
//! A valid receipt makes the node a *counted* holder, whose copy is a replica. A cached copy is
//! recorded as an uncounted holder. Placement records aggregate blobs by their counted holders and
//! replication requirements.
//!
//! A *lineage* is one unbroken history of the log, which a restore replaces. A *boot* is one start
//! of a node. A *draining* node is being prepared for removal. A *store ID* names a disk or bucket,
//! and stays the same when another node takes over the bucket.
//!
//! Invariants:
//! - Receipts are validated against the replicated state when they are applied (D4, A16).
//! - An unreferenced blob has no holders (A2).
//! - A holder's report of a lost blob is always accepted (A3).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::fault::Fault;
use crate::model::oci::Digest;
use crate::model::policy::{
    CopyRules, Effective, Prefix, Regions, ReplicaRequirements, ReplicaTarget,
};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, RegionName};
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::placement::placements;
use crate::state::machine::refusal;
use crate::state::machine::version;
use crate::state::machine::version::VERSION_WITH_DRAINS;

/// A blob's sorted counted holders, replication requirements and size, or `None` if it is
/// unreferenced.
type BlobPlacement = Option<(Vec<NodeId>, ReplicaRequirements, u64)>;

/// Validates receipts against state that is read once per command.
pub struct ReceiptValidator {
    now_ms: u64,
    lineage: String,
    nodes: BTreeMap<NodeId, NodeInfo>,
    /// The regions whose replicas count.
    allowed_regions: Regions,
    target: ReplicaTarget,
}

impl ReceiptValidator {
    /// Returns how many replicas a blob needs.
    pub fn required_regions(&self) -> usize {
        self.target.needed
    }

    /// Returns the node that issued a receipt, or `None` if the receipt is invalid.
    ///
    /// A valid receipt is unexpired, belongs to this lineage, and was issued since the node's last
    /// boot and failover. The node must store blobs in an allowed region and must not be draining.
    fn valid_issuer(&self, receipt: &pb::Receipt) -> Option<&NodeInfo> {
        let node = self.nodes.get(&NodeId(receipt.node))?;
        let is_unexpired = receipt.expires_at_ms > self.now_ms;
        let is_current_boot = receipt.boot == node.boot;
        let is_valid = (is_unexpired || Fault::CountsExpiredReceipts.is_injected())
            && (is_current_boot || Fault::CountsReceiptsFromEarlierBoot.is_injected())
            && receipt.lineage == self.lineage
            && receipt.took_over_ms == node.took_over_ms
            && node.keeps_blobs()
            && !node.draining
            && self.allowed_regions.has(&node.region);
        is_valid.then_some(node)
    }

    /// Returns how many replicas the live `holders` provide in the allowed regions.
    pub fn live_regions(&self, holders: &[NodeId]) -> usize {
        let nodes = self.nodes.values();
        let live = nodes.filter(|node| node.is_live() && holders.contains(&node.store));
        let live = live.filter(|node| self.allowed_regions.has(&node.region));
        self.target
            .count(BTreeSet::from_iter(live.map(|node| &node.region)))
    }

    /// Returns the store IDs with a valid receipt for the blob, and how many replicas they count as.
    pub fn holders(
        &self,
        digest: &str,
        size: u64,
        receipts: &[pb::Receipt],
    ) -> (BTreeSet<NodeId>, usize) {
        let mut holders = BTreeSet::new();
        let mut regions = BTreeSet::new();
        for receipt in receipts
            .iter()
            .filter(|r| r.digest == digest && r.size == size)
        {
            if let Some(node) = self.valid_issuer(receipt) {
                holders.insert(node.store);
                regions.insert(&node.region);
            }
        }
        (holders, self.target.count(regions))
    }
}

impl Apply<'_> {
    /// Returns the receipt validator for a push to a repository with `policy`.
    pub fn receipt_validator(&self, policy: &Effective) -> io::Result<ReceiptValidator> {
        self.receipt_validator_within(policy.ack.value, policy.regions.value.clone())
    }

    fn receipt_validator_within(&self, ack: u32, within: Regions) -> io::Result<ReceiptValidator> {
        let cluster = self.cluster()?;
        let nodes = self.nodes()?;
        let mut target = self.ack_target(&nodes, ack, &within, version::of_cluster(&cluster))?;
        if Fault::AcknowledgesWithOneRegion.is_injected() {
            target.needed = 1;
        }
        Ok(ReceiptValidator {
            now_ms: self.log_time_ms()?,
            lineage: cluster.lineage,
            nodes: nodes.into_iter().map(|node| (node.id, node)).collect(),
            allowed_regions: within,
            target,
        })
    }

    /// Returns the cluster-wide replication rules as of this entry.
    fn copy_rules(&self) -> io::Result<CopyRules> {
        let policy = self.policy(&Prefix::All)?;
        Ok(placements::rules(
            &policy,
            &self.nodes()?,
            None,
            self.supports(VERSION_WITH_DRAINS)?,
            self.shared_stores()?,
        ))
    }

    fn placement(&self, digest: &Digest) -> io::Result<BlobPlacement> {
        match self.blob_record(digest)? {
            Some(record) if record.refs > 0 => {
                let holders = self.counted_holders(digest)?;
                Ok(Some((
                    holders,
                    ReplicaRequirements::of(&record),
                    record.size,
                )))
            }
            _ => Ok(None),
        }
    }

    /// Runs `change`, which modifies a blob's references or holders, and then moves the blob from
    /// its old placement record to the new one.
    pub fn change_placement<T>(
        &mut self,
        digest: &Digest,
        change: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        let before = self.placement(digest)?;
        let result = change(self)?;
        let after = self.placement(digest)?;
        if before.is_none() && after.is_some() {
            self.new_blobs.push(digest.clone());
        }
        if before != after {
            if let Some((holders, requirements, size)) = before {
                self.update_placement_record(&holders, &requirements, |record| {
                    record.blobs = record.blobs.saturating_sub(1);
                    record.bytes = record.bytes.saturating_sub(size);
                })?;
            }
            if let Some((holders, requirements, size)) = after {
                self.update_placement_record(&holders, &requirements, |record| {
                    record.blobs += 1;
                    record.bytes = record.bytes.saturating_add(size);
                })?;
            }
        }
        self.blobs.insert(digest.clone());
        Ok(result)
    }

    fn update_placement_record(
        &mut self,
        holders: &[NodeId],
        requirements: &ReplicaRequirements,
        change: impl FnOnce(&mut pb::PlacementRecord),
    ) -> io::Result<()> {
        let key = keys::placement(holders, requirements);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        change(&mut record);
        if record.blobs == 0 {
            self.tx.delete(key);
        } else {
            self.tx.put(key, &record);
        }
        Ok(())
    }

    /// Records a replica (`counted`) or a cached copy. A cached copy never replaces a replica.
    pub fn set_holder(&mut self, digest: &Digest, node: NodeId, counted: bool) -> io::Result<()> {
        let key = keys::holder(digest, node);
        if !counted && self.tx.has(&key)? {
            return Ok(());
        }
        // Most blobs of a push are held already.
        let record = pb::HolderRecord { counted };
        let held = keys::held(node, digest);

        if self.tx.get(&key)? != Some(record) || self.tx.get(&held)? != Some(counted) {
            self.tx.put(key, &record);
            self.tx.put(held, &counted);
        }
        Ok(())
    }

    fn remove_holder(&mut self, digest: &Digest, node: NodeId) {
        self.tx.delete(keys::holder(digest, node));
        self.tx.delete(keys::held(node, digest));
    }

    /// Removes a holder of a blob and updates the placement records.
    pub fn drop_holder(&mut self, digest: &Digest, node: NodeId) -> io::Result<()> {
        self.change_placement(digest, |apply| {
            apply.remove_holder(digest, node);
            Ok(())
        })
    }

    /// Removes all holders of a blob. An unreferenced blob has none, so each node must issue a new
    /// receipt when it is pushed again (A2).
    pub fn clear_holders(&mut self, digest: &Digest) -> io::Result<()> {
        if Fault::KeepsHoldersOfUnreferencedBlobs.is_injected() {
            return Ok(());
        }
        let prefix = keys::holders(digest);
        for (key, _) in self.tx.scan(&prefix)? {
            if let Some((node, _)) = keys::take_node(&key[prefix.len()..]) {
                self.remove_holder(digest, node);
            }
        }
        Ok(())
    }

    /// Applies `Hold`, which records a replica for each valid receipt. Ignores unreferenced blobs,
    /// and regions in which the blob may not be stored.
    pub fn hold(&mut self, record_replicas: &pb::Hold) -> Decision {
        // The required number of regions matters only for pushes.
        let validator = self.receipt_validator_within(1, Regions::Any)?;
        let rules = self.copy_rules()?;
        for receipt in &record_replicas.receipts {
            let Ok(digest) = receipt.digest.parse::<Digest>() else {
                return Err(refusal::bad_receipt(&receipt.digest).into());
            };
            let blob = self.blob_record(&digest)?;
            let Some(blob) = blob.filter(|blob| blob.refs > 0 && blob.size == receipt.size) else {
                continue;
            };
            let issuer = validator.valid_issuer(receipt);
            let issuer =
                issuer.filter(|node| rules.allows(&ReplicaRequirements::of(&blob), &node.region));
            if let Some(store) = issuer.map(|node| node.store) {
                self.change_placement(&digest, |apply| apply.set_holder(&digest, store, true))?;
            }
        }
        Ok(DONE)
    }

    /// Releases replicas that the policies no longer allow in the proposer's region. A replica is
    /// released only if live holders elsewhere, at least one, satisfy the policies (G5). A remote
    /// node can release any replica, which becomes a cached copy.
    pub fn release(&mut self, release_replicas: &pb::Release) -> Decision {
        let (rules, nodes) = (self.copy_rules()?, self.nodes()?);
        let Some(proposer) = nodes.iter().find(|node| node.id == self.proposer) else {
            return Ok(DONE);
        };
        for digest in &release_replicas.digests {
            let Ok(digest) = digest.parse::<Digest>() else {
                continue;
            };
            let Some((holders, requirements, _)) = self.placement(&digest)? else {
                continue;
            };
            let live = nodes.iter().filter(|node| {
                node.is_live() && node.region != proposer.region && holders.contains(&node.store)
            });
            let live: BTreeSet<RegionName> = live.map(|node| node.region.clone()).collect();
            let is_replicated_elsewhere = Fault::ReleasesWithoutReplicaCheck.is_injected()
                || !live.is_empty() && rules.repair_candidates(&requirements, &live).is_none();
            if is_replicated_elsewhere && !rules.allows(&requirements, &proposer.region) {
                self.drop_holder(&digest, proposer.store)?;
            } else if is_replicated_elsewhere
                && proposer.is_remote()
                && holders.contains(&proposer.store)
            {
                self.drop_holder(&digest, proposer.store)?;
                self.set_holder(&digest, proposer.store, false)?;
            }
        }
        Ok(DONE)
    }

    /// Removes the proposer as a holder of the blobs. Always accepted, but a node can report only
    /// its own losses.
    pub fn lost(&mut self, record_lost_blobs: &pb::Lost) -> Decision {
        let Some(store) = self.proposer_store()? else {
            return Ok(DONE);
        };
        for digest in &record_lost_blobs.digests {
            if let Ok(digest) = digest.parse::<Digest>() {
                self.drop_holder(&digest, store)?;
            }
        }
        Ok(DONE)
    }

    /// Records the proposer's cached copies of referenced blobs.
    pub fn cached(&mut self, record_cached_copies: &pb::Cached) -> Decision {
        let proposer = self.tx.get(keys::node(self.proposer))?;
        if proposer.is_some_and(|record| record.removing > 0) {
            return Ok(DONE);
        }
        let Some(store) = self.proposer_store()? else {
            return Ok(DONE);
        };
        for digest in &record_cached_copies.digests {
            let Ok(digest) = digest.parse::<Digest>() else {
                continue;
            };
            if self.blob_record(&digest)?.is_some_and(|blob| blob.refs > 0) {
                self.set_holder(&digest, store, false)?;
            }
        }
        Ok(DONE)
    }
}
