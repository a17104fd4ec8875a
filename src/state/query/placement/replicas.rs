//! Reads replication status from the placement records, without scanning the blobs.
//!
//! A *holder* is a node that stores a blob, and is `counted` if its copy is a replica and not a
//! cached copy. It is *live* if it is reachable, has checked its files since it started, and is not
//! leaving. A *placement record* totals all blobs with the same counted holders and replication
//! requirements (`wanted`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::policy::Prefix;
use crate::model::topology::{NodeId, RegionName};
use crate::state::keys;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::placement::placements;
use crate::state::machine::placement::placements::{Placement, PlacementTable, UnderReplicated};
use crate::state::machine::version::VERSION_WITH_DRAINS;
use crate::state::query::placement::blobs::Blob;
use crate::state::query::view::View;

impl View {
    /// Returns the number of referenced blobs with fewer live replicas than a policy requires.
    pub fn under_replicated(&self) -> io::Result<u64> {
        Ok(self
            .placement_table()?
            .under_replicated(&self.nodes()?)
            .blobs)
    }

    /// Returns the totals of blobs that would be under-replicated without the node.
    pub(crate) fn under_replicated_without(&self, node: NodeId) -> io::Result<UnderReplicated> {
        self.dry_run(|apply| apply.under_replicated_without(node, &self.nodes()?))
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
        let counted = blob.holders.iter().filter(|holder| holder.counted);
        let rows = PlacementTable {
            placements: vec![Placement {
                holders: counted.map(|holder| holder.node).collect(),
                wanted: blob.wanted.clone(),
                blobs: 1,
                bytes: blob.size,
            }],
            ..self.placement_table()?
        };
        Ok(blob.refs > 0 && rows.under_replicated(&self.nodes()?).blobs > 0)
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
