//! Derives the settings that a region keeps while it has no node.

use crate::state::json_records::RegionSettings;
use crate::state::machine::members::node_info::NodeInfo;

impl RegionSettings {
    /// Returns the settings of the region whose active node is `active`, among the members `nodes`.
    pub fn of(active: &NodeInfo, nodes: &[NodeInfo]) -> RegionSettings {
        let mut in_region = nodes.iter().filter(|node| node.region == active.region);
        let place = in_region.find_map(|node| node.place);
        RegionSettings {
            role: active.target_role(),
            is_remote: active.is_remote(),
            place: place.map(|place| (place.latitude, place.longitude)),
        }
    }
}
