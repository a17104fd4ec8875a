//! Records the regions whose failed node is being replaced, or that have yet to rejoin after a
//! restore or recovery.
//!
//! Such a region still counts when `ack` is resolved to a number of regions. Otherwise, removing
//! the failed node would let pushes succeed with fewer copies until the region is back.

use std::collections::BTreeMap;
use std::io;

use crate::model::policy::{Regions, ReplicaTarget};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, RegionName};
use crate::model::wire::Wire;
use crate::state::json_records::RegionSettings;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::placement::placements;
use crate::state::machine::refusal;

impl Apply<'_> {
    pub(super) fn awaited_settings(&self) -> io::Result<BTreeMap<String, RegionSettings>> {
        Ok(self.tx.get(keys::AWAITED_REGIONS)?.unwrap_or_default())
    }

    pub(crate) fn await_region(&mut self, command: &pb::AwaitRegion) -> Decision {
        let pb::AwaitRegion { region, settings } = command;
        region
            .parse::<RegionName>()
            .map_err(|_| refusal::bad_region_name())?;
        let settings = RegionSettings::from_wire(*settings);
        let mut awaited = self.awaited_settings()?;
        awaited.insert(region.to_owned(), settings);
        self.tx.put(keys::AWAITED_REGIONS, &awaited);
        self.tx.put(keys::expected_region(region), &settings.into());
        Ok(DONE)
    }

    pub(super) fn stop_awaiting(&mut self, region: &str) -> io::Result<()> {
        let mut awaited = self.awaited_settings()?;
        if awaited.remove(region).is_some() {
            self.tx.put(keys::AWAITED_REGIONS, &awaited);
        }
        Ok(())
    }

    /// Returns a placeholder, without an ID or an address, for the node of each awaited region.
    pub(crate) fn awaited_nodes(&self) -> io::Result<Vec<NodeInfo>> {
        let placeholder = |(region, settings): (String, RegionSettings)| {
            Some(NodeInfo {
                // A boot number of 0 marks a node that has never started, which does not count
                // toward `ack`. A remote region gets 0, and any other region gets 1.
                boot: (!settings.is_remote).into(),
                ..NodeInfo::new(NodeId(0), region.parse().ok()?, "", settings.role)
            })
        };
        Ok(self
            .awaited_settings()?
            .into_iter()
            .filter_map(placeholder)
            .collect())
    }

    /// Returns how many regions must store a push in a cluster of `nodes` and the awaited regions.
    pub(crate) fn ack_target(
        &self,
        nodes: &[NodeInfo],
        ack: u32,
        within: &Regions,
        version: u32,
    ) -> io::Result<ReplicaTarget> {
        let nodes = [nodes, &self.awaited_nodes()?].concat();
        let stores = self.shared_stores()?;
        Ok(placements::ack_target(
            &nodes,
            &stores,
            ack as usize,
            within,
            version,
        ))
    }
}
