//! Reads the cluster's members and its *data regions*: those that store blobs and are not
//! *draining* (being prepared for removal).

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;

use crate::model::lineage::{Kinship, Origin, RestoreRecord};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::state::keys;
use crate::state::machine::context::catch_refusal;
use crate::state::machine::members::node_info;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::placement::placements;
use crate::state::machine::version::VERSION_WITH_DRAINS;
use crate::state::query::view::View;

impl View {
    pub(crate) fn removed_nodes(&self) -> io::Result<Vec<u64>> {
        self.scan(keys::REMOVED_NODES)
            .map(|pair| Ok(u64::from_be_bytes(*keys::valid(pair?.0.last_chunk())?)))
            .collect()
    }

    /// Returns whether the node is known to be a witness.
    pub(crate) fn is_witness(&self, id: NodeId) -> bool {
        matches!(self.node(id), Ok(Some(node)) if node.role == Role::Witness)
    }

    pub(crate) fn has_foreign_blobs(&self, store: NodeId) -> io::Result<bool> {
        self.has(keys::foreign_store(store))
    }

    /// Classifies the node or store that a blob directory or a bucket prefix names as its owner.
    pub(crate) fn kinship(&self, writer: NodeId) -> io::Result<Kinship> {
        let is_member = self
            .nodes()?
            .iter()
            .any(|node| node.id == writer || node.store == writer);
        let restored_at = Origin::of(&self.cluster_record()?.lineage).restored_at;
        Ok(match self.get(keys::removed(writer))? {
            _ if self.has_foreign_blobs(writer)? => Kinship::Foreign,
            _ if is_member => Kinship::Related,
            Some(index) if index > restored_at => Kinship::Removed,
            Some(_) => Kinship::Related,
            None => Kinship::Foreign,
        })
    }

    pub fn nodes(&self) -> io::Result<Vec<NodeInfo>> {
        let mut nodes = Vec::new();
        for (key, value) in self.all(keys::NODES)? {
            let (id, _) = keys::valid(keys::take_node(&key[1..]))?;
            nodes.push(NodeInfo::of(id, value.decode()?)?);
        }
        Ok(nodes)
    }

    pub fn node(&self, id: NodeId) -> io::Result<Option<NodeInfo>> {
        let record = self.get(keys::node(id))?;
        record.map(|record| NodeInfo::of(id, record)).transpose()
    }

    /// Returns the number of replicas that a remote node has yet to hand over, or `None` if the node
    /// is not remote.
    pub(crate) fn remote_replicas(&self, id: NodeId) -> io::Result<Option<u64>> {
        if !self.node(id)?.is_some_and(|node| node.is_remote()) {
            return Ok(None);
        }
        let held = self
            .placements()?
            .into_iter()
            .filter(|placement| placement.holders.contains(&id));
        Ok(Some(held.map(|placement| placement.blobs).sum()))
    }

    /// Returns [`Self::remote_replicas`] for each remote region.
    pub(crate) fn remote_regions(&self) -> io::Result<BTreeMap<String, u64>> {
        let mut regions = BTreeMap::new();
        for node in self.nodes()? {
            let replicas = self.remote_replicas(node.id)?;
            regions.extend(replicas.map(|replicas| (node.region.to_string(), replicas)));
        }
        Ok(regions)
    }

    /// Returns the node that serves the disk or bucket `store`. A store ID is the ID of the first
    /// node that used it, and another node may have taken over since.
    pub(in crate::state::query) fn store_owner(&self, store: NodeId) -> io::Result<NodeId> {
        let owns_store = |node: &NodeInfo| node.store == store && node.keeps_blobs();
        if self.node(store)?.as_ref().is_some_and(owns_store) {
            Ok(store)
        } else {
            Ok(node_info::store_owner(store, &self.nodes()?))
        }
    }

    /// Returns the highest log index that a leader recorded as acknowledged by the node. A node
    /// whose log ends before that index has lost entries, and must stop.
    pub(crate) fn acknowledged(&self, id: NodeId) -> io::Result<u64> {
        let record = self.get(keys::node(id))?;
        Ok(record.map_or(0, |record| record.acknowledged))
    }

    pub fn is_removed(&self, id: NodeId) -> io::Result<bool> {
        self.has(keys::removed(id))
    }

    /// Returns the reason if the state machine would refuse to remove `node` even after its drain.
    pub(crate) fn check_removal(
        &self,
        node: &NodeInfo,
        forced: bool,
    ) -> io::Result<Option<String>> {
        let refusal = catch_refusal(self.dry_run(|apply| apply.try_removal(node, forced)))?.err();
        Ok(refusal.map(|refusal| refusal.shown().message))
    }

    /// Returns the state machine's refusal of `drain`, if it would give one.
    pub(crate) fn check_drain(&self, drain: &pb::Drain) -> io::Result<Option<pb::Refused>> {
        let refusal = catch_refusal(self.dry_run(|apply| apply.drain(drain)))?.err();
        Ok(refusal.map(|refusal| refusal.shown()))
    }

    /// Returns the state machine's refusal of the role change `set`, if it would give one.
    pub(crate) fn check_role(&self, set: &pb::SetRole) -> io::Result<Option<pb::Refused>> {
        let refusal = catch_refusal(self.dry_run(|apply| apply.set_role(set)))?.err();
        Ok(refusal.map(|refusal| refusal.shown()))
    }

    /// Returns whether the cluster has one member and had others, as after a restore or a recovery.
    pub(crate) fn may_be_restored(&self) -> io::Result<bool> {
        Ok(self.has_any(keys::REMOVED_NODES)? && self.nodes()?.len() == 1)
    }

    pub(crate) fn restore_record(&self) -> io::Result<Option<RestoreRecord>> {
        let index = self
            .cluster()?
            .map(|it| Origin::of(&it.lineage).restored_at);
        Ok(self
            .get(keys::RESTORE)?
            .filter(|it| Some(it.index) == index))
    }

    /// Returns the kinds of commands at which an earlier lineage halted.
    pub(crate) fn suspect_commands(&self) -> io::Result<Option<BTreeSet<String>>> {
        self.get(keys::SUSPECT_COMMANDS)
    }

    /// Returns the regions that store blobs and are not draining.
    pub(crate) fn regions_with_blobs(&self) -> io::Result<BTreeSet<RegionName>> {
        Ok(placements::data_regions(
            &self.nodes()?,
            None,
            self.supports(VERSION_WITH_DRAINS)?,
        ))
    }

    /// Returns the number of regions that store blobs and are not draining.
    pub fn data_regions(&self) -> io::Result<usize> {
        Ok(self.regions_with_blobs()?.len())
    }
}
