//! Maintains the node table and log time: membership, boots, liveness and clock ticks.
//!
//! *Log time* is a clock that only the leader's `Tick` entries advance, so all nodes agree on it. A
//! *boot* is one start of a node. After each boot, the node runs an *inventory*, which compares its
//! blob files with the *holder records* that say which blobs it stores, and sets `listed`.
//!
//! A node's replicas count only after it has announced its boot and completed an inventory (A5),
//! and only while the log does not mark it as `gone`, which means unreachable (A6).

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;
use crate::state::machine::version::VERSION_WITH_CHECKED_LOCATIONS;

/// The maximum that one tick advances log time, however long the leader was silent.
const MAX_TICK_MS: u64 = 120_000;

impl Apply<'_> {
    /// Updates the node table from a Raft membership entry. A node that left is removed
    /// permanently: its ID is rejected from then on, and its holder records are deleted.
    pub fn membership(&mut self, membership: &pb::Membership) -> io::Result<()> {
        for (id, node) in &membership.nodes {
            let key = keys::node(NodeId(*id));
            let mut record: pb::NodeRecord = match self.tx.get(&key)? {
                Some(record) => record,
                None => {
                    self.restart_drill_history(&node.region)?;
                    self.new_node_record(node)?
                }
            };
            record.node = Some(node.clone());
            if record.wanted_role == node.role {
                record.wanted_role = pb::Role::Unspecified.into();
            }
            self.tx.put(key, &record);
        }
        for (key, _) in self.tx.scan(keys::NODES)? {
            let Some((node, _)) = keys::take_node(&key[1..]) else {
                continue;
            };
            if !membership.nodes.contains_key(&node.0) {
                self.purge_node(node)?;
            }
        }
        Ok(())
    }

    fn purge_node(&mut self, node: NodeId) -> io::Result<()> {
        if let Some(store) = self.store_of(node)? {
            for (key, _) in self.tx.scan(keys::held_by(store))? {
                if let Some((digest, _)) = keys::take_digest(&key[9..]) {
                    self.drop_holder(&digest, store)?;
                }
            }
        }
        for (key, _) in self.tx.scan(keys::outcomes(node))? {
            self.tx.delete(key);
        }
        self.reset_pull_coverage();
        self.tx.delete(keys::requests(node));
        self.tx.delete(keys::node(node));
        self.tx.put(keys::removed(node), &self.index);
        Ok(())
    }

    /// Advances log time by the time elapsed on the leader's clock since its previous tick, and
    /// records the log index that each node has acknowledged.
    pub fn tick(&mut self, tick: &pb::Tick) -> io::Result<()> {
        let mut time = self.tx.get(keys::TIME)?.unwrap_or_default();
        let elapsed_ms = match tick.term.cmp(&time.term) {
            std::cmp::Ordering::Less => return Ok(()),
            std::cmp::Ordering::Equal => tick.elapsed_ms.saturating_sub(time.elapsed_ms),
            std::cmp::Ordering::Greater => tick.elapsed_ms,
        };
        time.now_ms = time.now_ms.saturating_add(elapsed_ms.min(MAX_TICK_MS));
        time.elapsed_ms = if tick.term == time.term {
            time.elapsed_ms.max(tick.elapsed_ms)
        } else {
            tick.elapsed_ms
        };
        time.term = tick.term;
        self.tx.put(keys::TIME, &time);
        for ack in &tick.acknowledged {
            let key = keys::node(NodeId(ack.node));
            let stored = self.tx.get(&key)?;
            if let Some(mut record) = stored.filter(|record| record.acknowledged < ack.index) {
                record.acknowledged = ack.index;
                self.tx.put(key, &record);
            }
        }
        Ok(())
    }

    /// Records a new boot of the proposer. Its earlier receipts become invalid, and its replicas do
    /// not count until it completes an inventory. Refuses a node that lost acknowledged entries.
    pub fn boot(&mut self, command: &pb::Command, boot: &pb::Boot) -> Decision {
        let id = command.request.unwrap_or_default();
        let stored = self.tx.get(keys::node(self.proposer))?;
        let acknowledged = stored.as_ref().map_or(0, |record| record.acknowledged);
        if boot.last_log < acknowledged {
            return Err(refusal::log_lost(boot.last_log, acknowledged).into());
        }
        if let Some(node) = stored
            .filter(|it| it.boot == 0 || !it.draining)
            .and_then(|it| it.node)
            && node.role() != pb::Role::Standby
        {
            self.stop_awaiting(&node.region)?;
        }
        self.update_proposer(|record| {
            if id.boot > record.boot {
                record.boot = id.boot;
                record.listed = false;
                record.version.clone_from(&boot.version);
            }
        })
    }

    /// Records that the proposer has completed its blob inventory.
    pub fn record_inventory_complete(&mut self) -> Decision {
        self.update_proposer(|record| record.listed = true)
    }

    fn update_proposer(&mut self, change: impl FnOnce(&mut pb::NodeRecord)) -> Decision {
        let key = keys::node(self.proposer);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        change(&mut record);
        self.tx.put(key, &record);
        Ok(DONE)
    }

    /// Sets or clears a region's geographic location, in ten-thousandths of a degree.
    pub fn set_region_location(&mut self, put: &pb::PlaceRegion) -> Decision {
        let is_checked = self.supports(VERSION_WITH_CHECKED_LOCATIONS)?;
        let is_within =
            |value: i32, limit| value.checked_abs().map_or(!is_checked, |it| it <= limit);
        let is_valid_location = |place: &pb::Place| {
            is_within(place.latitude, 900_000) && is_within(place.longitude, 1_800_000)
        };
        if !put.place.as_ref().is_none_or(is_valid_location) {
            return Err(refusal::bad_location().into());
        }
        let mut region_exists = false;
        for (key, value) in self.tx.scan(keys::NODES)? {
            let mut record = value.decode()?;
            if record
                .node
                .as_ref()
                .is_some_and(|node| node.region == put.region)
            {
                record.place = put.place;
                self.tx.put(key, &record);
                region_exists = true;
            }
        }
        if region_exists {
            Ok(DONE)
        } else {
            Err(refusal::unknown_region(&put.region).into())
        }
    }

    /// Marks a node as unreachable, or as reachable again.
    pub fn set_gone(&mut self, node: NodeId, gone: bool) -> Decision {
        let key = keys::node(node);
        let Some(mut record) = self.tx.get(&key)? else {
            return Err(refusal::unknown_node(node).into());
        };
        record.gone = gone;
        self.tx.put(key, &record);
        Ok(DONE)
    }
}
