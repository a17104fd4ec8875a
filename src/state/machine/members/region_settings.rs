//! The settings that a region keeps while it has no node.

use serde::{Deserialize, Serialize};

use crate::model::proto::state::v1 as pb;
use crate::model::topology::Role;
use crate::model::wire::{Wire, same_fields};
use crate::state::machine::members::node_info::NodeInfo;

/// The settings that a region keeps when it rejoins with a new node. Stored as JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RegionSettings {
    pub role: Role,
    pub is_remote: bool,
    /// The latitude and longitude.
    pub place: Option<(i32, i32)>,
}

same_fields!(RegionSettings, pb::RegionSettings: role, is_remote, place);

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

/// The settings of an expected region as a restore or recovery stores them. Log commands read only
/// `settings`, and replace or delete the whole record, so earlier releases reach the same state.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExpectedRegion {
    #[serde(flatten)]
    pub settings: RegionSettings,
    /// Whether the recovery plan has a surviving node in the region.
    #[serde(default)]
    pub is_survivor: bool,
}

impl Wire<pb::Place> for (i32, i32) {
    fn to_wire(self) -> pb::Place {
        let (latitude, longitude) = self;
        pb::Place {
            latitude,
            longitude,
        }
    }

    fn from_wire(place: pb::Place) -> Self {
        (place.latitude, place.longitude)
    }
}
