//! Applies a failover (the `TakeOver` command). A region that stores its blobs in a bucket has one
//! *active* node, which serves the bucket, and may have *standbys*, which wait to replace it.
//!
//! Invariants:
//! - The records of which blobs the bucket holds do not change. They stay under the ID of the first
//!   node that served it, which is called the *store ID*.
//! - At any log entry, at most one node serves a bucket.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, Role};
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::refusal::{self, Refusal};

/// Returns the reason why `standby` cannot replace `active`, or `None` if it can.
fn failover_blocker(standby: &NodeInfo, active: &NodeInfo) -> Option<Refusal> {
    if standby.region != active.region {
        Some(refusal::standby_of_other_region())
    } else if standby.target_role() != Role::Standby || standby.removing > 0 {
        Some(refusal::not_a_standby())
    } else if !active.keeps_blobs() {
        Some(refusal::nothing_to_take_over())
    } else if active.draining || active.removing > 0 {
        Some(refusal::failover_while_leaving())
    } else {
        None
    }
}

impl Apply<'_> {
    pub fn fail_over(&mut self, command: &pb::TakeOver) -> Decision {
        let nodes = self.nodes()?;
        let node = |id| nodes.iter().find(|node| node.id == NodeId(id));
        let (Some(standby), Some(active)) = (node(command.node), node(command.from)) else {
            return Err(refusal::failover_of_unknown_node().into());
        };
        if let Some(refusal) = failover_blocker(standby, active) {
            return Err(refusal.into());
        }
        self.swap_roles(standby.id, active)?;
        Ok(DONE)
    }

    /// Gives `standby` the role and the replicas of `active`, which becomes a standby.
    pub(super) fn swap_roles(&mut self, standby: NodeId, active: &NodeInfo) -> io::Result<()> {
        self.change_role(standby, active.target_role(), active.store)?;
        self.change_role(active.id, Role::Standby, active.id)
    }

    fn change_role(&mut self, id: NodeId, role: Role, store: NodeId) -> io::Result<()> {
        let key = keys::node(id);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        record.wanted_role = pb::Role::from(role).into();
        record.store = if store == id { 0 } else { store.0 };
        // The time must increase even if the log's clock has not advanced, because it invalidates
        // the node's earlier receipts.
        record.took_over_ms = self.log_time_ms()?.max(record.took_over_ms + 1);
        // The node must check its blob files against the records again before its replicas count.
        record.listed = false;
        // The node is no longer considered unreachable.
        record.gone = false;
        self.tx.put(key, &record);
        Ok(())
    }

    /// Returns the proposer's store ID, or `None` if it is a standby.
    pub fn proposer_store(&self) -> io::Result<Option<NodeId>> {
        self.store_of(self.proposer)
    }

    /// Returns the ID under which a node's replicas are recorded, or `None` if it is a standby.
    pub(super) fn store_of(&self, id: NodeId) -> io::Result<Option<NodeId>> {
        let record = self.tx.get(keys::node(id))?;
        let Some(record) = record else {
            return Ok(Some(id));
        };
        let node = NodeInfo::of(id, record)?;
        let is_standby = node.target_role() == Role::Standby;
        Ok((!is_standby).then_some(node.store))
    }
}
