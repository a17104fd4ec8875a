//! Applies the commands that take a node out of the cluster or change its role. Deciding them in
//! the state machine ensures that all nodes agree.
//!
//! A node leaves in three steps. `Drain` marks it as *draining*, so that its blobs are replicated
//! elsewhere. `Remove` starts the removal. `Forget` then deletes its *holder records*, which say
//! which blobs it stores.
//!
//! Invariants:
//! - After `Drain`, a node's replicas and receipts (its promises to keep a blob) no longer count.
//! - Unless it is forced, a removal starts only when nothing depends on the node.
//! - A removal cannot be canceled, and blocks the region's name for the operator's certificates.
//! - The last voter and the last data region cannot be removed.

use std::collections::BTreeSet;
use std::io;

use crate::model::fault::Fault;
use crate::model::policy::{COPIES_AFTER_REMOVAL, DURABLE_COPIES, Prefix};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, Role};
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::members::node_info::REMOTE_GRACE_MS;
use crate::state::machine::placement::placements;
use crate::state::machine::placement::placements::PlacementTable;
use crate::state::machine::refusal;
use crate::state::machine::version;
use crate::state::machine::version::VERSION_WITH_DRAINS;

/// The maximum number of holder records that one `Forget` entry deletes, to keep it quick to apply.
const FORGET_BATCH_SIZE: usize = 1000;

/// How long after a drain clients may still rely on blobs that the node confirmed to them but that
/// no manifest references yet.
pub const UNFINISHED_PUSH_WINDOW_MS: u64 = 24 * 60 * 60 * 1000;

const MAX_VOTERS: usize = 7;

impl Apply<'_> {
    fn member(&self, id: u64) -> Decision<pb::NodeRecord> {
        let record = self.tx.get(keys::node(NodeId(id)))?;
        Ok(record.ok_or_else(|| refusal::not_a_member(NodeId(id)))?)
    }

    pub fn drain(&mut self, drain: &pb::Drain) -> Decision {
        let mut record = self.member(drain.node)?;
        let nodes = self.nodes()?;
        let is_other_active_data_node =
            |node: &NodeInfo| node.id.0 != drain.node && node.keeps_blobs() && !node.draining;
        let is_target_data_node = |node: &NodeInfo| node.id.0 == drain.node && node.keeps_blobs();
        if nodes.iter().any(is_target_data_node) && !nodes.iter().any(is_other_active_data_node) {
            return Err(refusal::drain_of_last_region().into());
        }
        if drain.grace_ms == REMOTE_GRACE_MS {
            self.check_remote(&NodeInfo::of(NodeId(drain.node), record.clone())?, &nodes)?;
        }
        if !record.draining {
            record.draining = true;
            record.drained_at_ms = self.log_time_ms()?;
        }
        record.grace_ms = drain.grace_ms;
        self.tx.put(keys::node(NodeId(drain.node)), &record);
        Ok(DONE)
    }

    /// Refuses to make `node` remote unless it is a learner that nothing depends on.
    fn check_remote(&self, node: &NodeInfo, nodes: &[NodeInfo]) -> Decision<()> {
        let has_standby = nodes
            .iter()
            .any(|other| other.region == node.region && other.id != node.id);
        let others = placements::data_regions(nodes, Some(node.id), true);
        let refusal = if node.removing > 0 {
            refusal::remote_during_removal(&node.region)
        } else if node.role != Role::Learner || node.target_role() != Role::Learner {
            refusal::remote_voter(&node.region)
        } else if has_standby {
            refusal::remote_with_standby(&node.region)
        } else if let Some((prefix, ack, regions)) = self.first_unsatisfiable_policy(&others)? {
            refusal::remote_needed_by_policy(&node.region, prefix, ack, regions)
        } else {
            return Ok(());
        };
        Err(refusal.into())
    }

    /// Cancels a drain, unless the removal has started.
    pub fn cancel_drain(&mut self, cancel_drain: &pb::Resume) -> Decision {
        let mut record = self.member(cancel_drain.node)?;
        if record.removing > 0 {
            return Err(refusal::removal_has_begun().into());
        }
        record.draining = false;
        record.drained_at_ms = 0;
        record.grace_ms = 0;
        self.tx.put(keys::node(NodeId(cancel_drain.node)), &record);
        Ok(DONE)
    }

    /// Starts the removal of a node. Succeeds without effect if it has already started or finished.
    pub fn remove(&mut self, remove: &pb::Remove) -> Decision {
        let id = NodeId(remove.node);
        if self.tx.has(keys::removed(id))? {
            return Ok(DONE);
        }
        let mut record = self.member(remove.node)?;
        // `removing` is the log index at which the removal started, or 0.
        if record.removing > 0 {
            return Ok(DONE);
        }
        self.check_removal(id, &record, remove)?;
        let node = NodeInfo::of(id, record.clone())?;
        if node.target_role() != Role::Standby
            && self.supports(version::VERSION_WITH_BLOCKED_REGIONS)?
        {
            self.tx.mark(keys::blocked_region(node.region.as_str()));
        }
        if node.target_role() != Role::Standby
            && self.supports(version::VERSION_WITH_SAFE_DEFAULTS)?
        {
            self.tx.delete(keys::left_behind(node.region.as_str()));
        }
        record.removing = self.index;
        self.tx.put(keys::node(id), &record);
        Ok(DONE)
    }

    /// Drains and removes a node, and refuses only if no amount of waiting would help. For use in a
    /// dry run.
    pub(crate) fn try_removal(&mut self, node: &NodeInfo, forced: bool) -> Decision<()> {
        let (id, nodes) = (node.id.0, self.nodes()?);
        if !node.draining {
            self.drain(&pb::Drain {
                node: id,
                grace_ms: 0,
            })?;
        }
        let remove = pb::Remove {
            node: id,
            forced: true,
            vouches_for_nothing: false,
        };
        self.remove(&remove)?;
        if forced || node.removing > 0 || !node.keeps_blobs() {
            return Ok(());
        }
        self.check_policies_without(node.id, &nodes)
    }

    fn check_removal(
        &self,
        id: NodeId,
        record: &pb::NodeRecord,
        remove: &pb::Remove,
    ) -> Decision<()> {
        let nodes = self.nodes()?;
        let role = NodeInfo::of(id, record.clone())?.target_role();
        if role == Role::Standby {
            return Ok(());
        }
        let remains = |node: &&NodeInfo| node.id != id && node.removing == 0;
        if !nodes
            .iter()
            .filter(remains)
            .any(|node| node.target_role().votes())
        {
            return Err(refusal::removal_of_last_voter().into());
        }
        let keeps_blobs = role.stores_blobs();
        if keeps_blobs && !nodes.iter().filter(remains).any(NodeInfo::keeps_blobs) {
            return Err(refusal::removal_of_last_region().into());
        }
        if !record.draining {
            return Err(refusal::not_draining().into());
        }
        if remove.forced || !keeps_blobs {
            return Ok(());
        }
        let under_replicated = self.under_replicated_without(id, &nodes, |_| true)?;
        if under_replicated.blobs > 0 {
            return Err(
                refusal::not_drained(under_replicated.blobs, under_replicated.bytes).into(),
            );
        }
        let window_end_ms = record
            .drained_at_ms
            .saturating_add(UNFINISHED_PUSH_WINDOW_MS);
        // `vouches_for_nothing` means that the node has confirmed that no unfinished push relies on
        // it.
        if !remove.vouches_for_nothing && self.log_time_ms()? < window_end_ms {
            return Err(refusal::unfinished_pushes().into());
        }
        self.check_policies_without(id, &nodes)
    }

    /// Returns how many replicas a removal must leave of a blob with `copies=all`.
    pub(crate) fn replicas_for_all_after_removal(&self) -> io::Result<u32> {
        if !self.supports(version::VERSION_WITH_SAFE_DEFAULTS)? {
            return Ok(DURABLE_COPIES);
        }
        if Fault::RemovesBelowAck.is_injected() {
            return Ok(COPIES_AFTER_REMOVAL);
        }
        // A placement does not record its `ack`, so the highest one applies to every blob.
        let acks = self.all_requirements()?.into_iter().map(|(_, ack, _)| ack);
        Ok(acks.fold(COPIES_AFTER_REMOVAL, u32::max))
    }

    /// Counts the referenced blobs that would have too few replicas without the node, including
    /// those that it does not hold. See [`PlacementTable::under_replicated_without`].
    pub(crate) fn under_replicated_without(
        &self,
        id: NodeId,
        nodes: &[NodeInfo],
        is_serving: impl Fn(NodeId) -> bool,
    ) -> io::Result<placements::UnderReplicated> {
        let mut stored_placements = placements::read(&self.tx.scan(keys::PLACEMENTS)?, nodes)?;
        stored_placements.extend(placements::read(
            &self.tx.scan(keys::PLACEMENTS_WITHIN)?,
            nodes,
        )?);
        if self.supports(version::VERSION_WITH_REMOVAL_AFTER_LOSS)? {
            stored_placements.retain(|placement| !placement.holders.is_empty());
        }
        let rows = PlacementTable {
            placements: stored_placements,
            policy: self.policy(&Prefix::All)?,
            ignores_unbooted: self.supports(VERSION_WITH_DRAINS)?,
            stores: self.shared_stores()?,
        };
        let replicas_for_all = self.replicas_for_all_after_removal()?;
        Ok(rows.under_replicated_without(nodes, id, replicas_for_all, is_serving))
    }

    /// Refuses if a policy would require more of its regions than remain without the node.
    fn check_policies_without(&self, id: NodeId, nodes: &[NodeInfo]) -> Decision<()> {
        let remaining =
            placements::data_regions(nodes, Some(id), self.supports(VERSION_WITH_DRAINS)?);
        match self.first_unsatisfiable_policy(&remaining)? {
            None => Ok(()),
            Some((prefix, ack, regions)) => {
                Err(refusal::needed_by_policy(prefix, ack, regions).into())
            }
        }
    }

    /// Deletes one batch of a leaving node's holder records. Marks the node as `forgotten` when
    /// none remain.
    pub fn delete_holder_records_batch(&mut self, forget: &pb::Forget) -> Decision {
        let id = NodeId(forget.node);
        let mut record = self.member(forget.node)?;
        if record.removing == 0 {
            return Err(refusal::removal_has_not_begun().into());
        }
        let mut has_holder_records = false;
        if let Some(store) = self.store_of(id)? {
            let prefix = keys::held_by(store);
            for (key, _) in self.tx.first(&prefix, &prefix, FORGET_BATCH_SIZE)? {
                has_holder_records = true;
                if let Some((digest, _)) = keys::take_digest(&key[prefix.len()..]) {
                    self.drop_holder(&digest, store)?;
                }
            }
        }
        if !has_holder_records {
            record.forgotten = true;
            self.tx.put(keys::node(id), &record);
        }
        Ok(DONE)
    }

    /// Requests a change between voter and learner. A later membership entry completes it.
    pub fn set_role(&mut self, set: &pb::SetRole) -> Decision {
        let mut record = self.member(set.node)?;
        let requested = Role::from(set.role());
        let nodes = self.nodes()?;
        let current = nodes.iter().find(|node| node.id.0 == set.node);
        let current = current.map_or(requested, NodeInfo::target_role);
        if [current, requested].contains(&Role::Standby) {
            return Err(refusal::standby_role().into());
        }
        if current == Role::Witness || requested == Role::Witness {
            return Err(refusal::witness_role().into());
        }
        if record.removing > 0 {
            return Err(refusal::role_during_removal().into());
        }
        if requested.votes()
            && nodes
                .iter()
                .any(|node| node.id.0 == set.node && node.is_remote())
        {
            return Err(refusal::remote_cannot_vote().into());
        }
        let voters: BTreeSet<NodeId> = nodes
            .iter()
            .filter(|node| {
                node.id.0 != set.node && node.removing == 0 && node.target_role().votes()
            })
            .map(|node| node.id)
            .collect();
        if !requested.votes() && voters.is_empty() {
            return Err(refusal::demotion_of_last_voter().into());
        }
        if requested.votes() && voters.len() >= MAX_VOTERS {
            return Err(refusal::too_many_voters(MAX_VOTERS).into());
        }
        record.wanted_role = pb::Role::from(requested).into();
        self.tx.put(keys::node(NodeId(set.node)), &record);
        Ok(DONE)
    }
}
