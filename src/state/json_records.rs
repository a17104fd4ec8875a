//! The records that are stored as JSON and that only the state uses. The state hash covers the names
//! and order of their fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::proto::state::v1 as pb;
use crate::model::topology::Role;
use crate::model::wire::{Wire, same_fields};

/// A block of a manifest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BlockRecord {
    pub reason: String,
    pub by: String,
    pub at_ms: u64,
    /// The covered digests.
    pub parts: Vec<String>,
}

impl Wire<pb::Block> for BlockRecord {
    fn to_wire(self) -> pb::Block {
        pb::Block {
            reason: self.reason,
            by: self.by,
            at_ms: self.at_ms,
        }
    }

    fn from_wire(block: pb::Block) -> Self {
        BlockRecord {
            reason: block.reason,
            by: block.by,
            at_ms: block.at_ms,
            parts: Vec::new(),
        }
    }
}

/// The state that a completed retention run started from.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RetentionRun {
    pub index: u64,
    /// A hash of the rules and protections.
    pub rules: String,
    /// The wall-clock time minus the log time.
    pub clock_offset_ms: u64,
}

same_fields!(RetentionRun, pb::RetentionRun: index, rules, clock_offset_ms);

/// The rules that the last restore or recovery paused, each with the end of its last run.
/// No log command changes it, so that every release reaches the same state.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PausedRules(pub BTreeMap<String, u64>);

impl PausedRules {
    /// Returns whether the rule is still paused for that reason: it has completed no run since.
    pub fn covers(&self, name: &str, record: &pb::ReplicationRuleRecord) -> bool {
        record
            .settings
            .as_ref()
            .is_some_and(|settings| settings.paused)
            && self.0.get(name) == Some(&record.finished_at_ms)
    }
}

/// The settings that a region keeps when it rejoins with a new node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RegionSettings {
    pub role: Role,
    pub is_remote: bool,
    /// The latitude and longitude.
    pub place: Option<(i32, i32)>,
}

same_fields!(RegionSettings, pb::RegionSettings: role, is_remote, place);

/// The settings of an expected region as a restore or recovery stores them. Log commands read only
/// `settings`, and replace or delete the whole record, so earlier releases reach the same state.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExpectedRegion {
    #[serde(flatten)]
    pub settings: RegionSettings,
    /// Whether the recovery plan has a surviving node in the region. Log commands omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_survivor: Option<bool>,
}

impl From<RegionSettings> for ExpectedRegion {
    fn from(settings: RegionSettings) -> ExpectedRegion {
        ExpectedRegion {
            settings,
            is_survivor: None,
        }
    }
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
