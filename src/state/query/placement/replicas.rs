//! Reads replication status from the placement records, without scanning the blobs.
//!
//! A *holder* is a node that stores a blob, and is `counted` if its copy is a replica and not a
//! cached copy. It is *live* if it is reachable, has checked its files since it started, and is not
//! leaving. A *placement record* totals all blobs with the same counted holders and replication
//! requirements (`wanted`).

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;

use crate::model::oci::Digest;
use crate::model::policy::Prefix;
use crate::model::topology::{NodeId, RegionName};
use crate::state::keys;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::placement::placements;
use crate::state::machine::placement::placements::{Placement, PlacementTable, UnderReplicated};
use crate::state::machine::version::VERSION_WITH_DRAINS;
use crate::state::query::placement::blobs::Blob;
use crate::state::query::placement::risk::Serving;
use crate::state::query::view::View;

/// Returns the placement record that the blob would have by itself.
fn placement_of(blob: &Blob) -> Placement {
    Placement {
        holders: blob.replica_holders(),
        wanted: blob.wanted.clone(),
        blobs: 1,
        bytes: blob.size,
    }
}

impl View {
    /// Returns the number of referenced blobs with fewer live replicas than a policy requires.
    pub fn under_replicated(&self) -> io::Result<u64> {
        Ok(self
            .placement_table()?
            .under_replicated(&self.nodes()?)
            .blobs)
    }

    /// Returns the totals of blobs for which the state machine would refuse to remove the node.
    pub(crate) fn under_replicated_without(&self, node: NodeId) -> io::Result<UnderReplicated> {
        self.dry_run(|apply| apply.under_replicated_without(node, &self.nodes()?, |_| true))
    }

    /// Like [`Self::under_replicated_without`], but includes the blobs that would keep fewer than
    /// three replicas, of which one is not `serving`. The state machine learns of an outage late.
    pub(crate) fn blobs_blocking_removal(
        &self,
        node: NodeId,
        serving: &Serving,
    ) -> io::Result<UnderReplicated> {
        let nodes = self.nodes()?;
        self.dry_run(|apply| apply.under_replicated_without(node, &nodes, |id| serving.has(id)))
    }

    /// Returns the number of the node's blobs that its removal can leave under-replicated, and the
    /// regions that could store their missing replicas.
    pub(crate) fn left_under_replicated_by(
        &self,
        node: NodeId,
    ) -> io::Result<(u64, BTreeSet<RegionName>)> {
        let replicas_for_all = self.dry_run(|apply| apply.replicas_for_all_after_removal())?;
        let table = self.placement_table()?;
        Ok(table.left_under_replicated_by(&self.nodes()?, node, replicas_for_all))
    }

    fn placement_table(&self) -> io::Result<PlacementTable> {
        Ok(PlacementTable {
            placements: self.placements()?,
            policy: self.policy(&Prefix::All)?,
            ignores_unbooted: self.supports(VERSION_WITH_DRAINS)?,
            stores: self.shared_stores()?,
        })
    }

    /// Returns a function that maps a list of holders to the regions in which one of them is live.
    pub(crate) fn live_regions(
        &self,
    ) -> io::Result<impl Fn(&[NodeId]) -> BTreeSet<RegionName> + use<>> {
        let live = self.nodes()?.into_iter().filter(NodeInfo::is_live);
        let live: BTreeMap<NodeId, RegionName> = live.map(|n| (n.id, n.region)).collect();
        Ok(move |holders: &[NodeId]| {
            holders
                .iter()
                .filter_map(|id| live.get(id).cloned())
                .collect()
        })
    }

    /// Returns whether the blob is referenced and has fewer live replicas than required.
    pub(crate) fn is_under_replicated(&self, blob: &Blob) -> io::Result<bool> {
        let rows = PlacementTable {
            placements: vec![placement_of(blob)],
            ..self.placement_table()?
        };
        Ok(blob.refs > 0 && rows.under_replicated(&self.nodes()?).blobs > 0)
    }

    /// Returns the log index that added the oldest under-replicated blob. Returns `None` if there is
    /// no such blob, or if `new_blobs` may lack it.
    ///
    /// `new_blobs` has recently added blobs with their log indexes, oldest first. `given_up` is the
    /// number of lost blobs that only the recycle bins reference, which do not count.
    pub(crate) fn under_replicated_since(
        &self,
        new_blobs: &[(u64, Digest)],
        given_up: u64,
    ) -> io::Result<Option<u64>> {
        // Entries are applied during these reads. In this order, a blob that is added or replicated
        // meanwhile leaves the total unexplained, and cannot stand in for an older blob.
        let applied = self.applied_index()?;
        let nodes = self.nodes()?;
        let mut table = self.placement_table()?;
        let total = table.under_replicated(&nodes).blobs;
        let mut unexplained = total.saturating_sub(given_up);
        let mut seen = BTreeSet::new();
        for (position, (index, digest)) in new_blobs.iter().enumerate().rev() {
            if unexplained == 0 || unexplained > position as u64 + 1 {
                break;
            }
            // A blob that was deleted and pushed again is listed twice.
            if !seen.insert(digest) || *index > applied {
                continue;
            }
            // An unreferenced blob has no holders (A2), and neither has one that was given up.
            let Some(blob) = self.blob(digest)?.filter(|blob| !blob.holders.is_empty()) else {
                continue;
            };
            table.placements = vec![placement_of(&blob)];
            unexplained -= table.under_replicated(&nodes).blobs;
            if unexplained == 0 {
                return Ok(Some(*index));
            }
        }
        Ok(None)
    }

    /// Returns the blobs that would be under-replicated even if `region` were not a member. That
    /// includes unknown blobs, whose push this node has yet to apply.
    pub(crate) fn under_replicated_in_other_regions<'a>(
        &self,
        region: &RegionName,
        digests: impl Iterator<Item = &'a Digest>,
    ) -> io::Result<HashSet<Digest>> {
        let mut rules = self.copy_rules()?;
        rules.data_regions.remove(region);
        let regions_of = self.live_regions()?;
        let mut found = HashSet::new();
        for digest in digests {
            let is_under_replicated = self.blob(digest)?.is_none_or(|blob| {
                let live = regions_of(&blob.replica_holders());
                rules.repair_candidates(&blob.wanted, &live).is_some()
            });
            if is_under_replicated {
                found.insert(digest.clone());
            }
        }
        Ok(found)
    }

    /// Returns one record per combination of holders and replication requirements. There are few,
    /// however many blobs are stored.
    pub fn placements(&self) -> io::Result<Vec<Placement>> {
        let (nodes, mut placements) = (self.nodes()?, Vec::new());
        for kind in [keys::PLACEMENTS, keys::PLACEMENTS_WITHIN] {
            let rows = self.all(kind)?;
            placements.append(&mut placements::read(&rows, &nodes)?);
        }
        Ok(placements)
    }
}
