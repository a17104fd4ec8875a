//! The log commands from cluster version 15 on.
//!
//! Each is a variant of [`Extension`]. The names of variants and fields are part of the stored log
//! format.

use serde::{Deserialize, Serialize};

use crate::model::consumer::PathRecord;
use crate::model::policy::SignerRules;
use crate::model::running::{FetchFailure, RunningCache, RunningRecord};
use crate::model::topology::Role;
use crate::state::machine::images::blocks::BlockRecord;
use crate::state::machine::members::node_info::NodeInfo;

/// The settings that a region keeps when it rejoins with a new node. Stored as JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RegionSettings {
    pub role: Role,
    pub is_remote: bool,
    /// The latitude and longitude.
    pub place: Option<(i32, i32)>,
}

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

/// The state that a completed retention run started from. Stored as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RetentionRun {
    pub index: u64,
    /// A hash of the rules and protections.
    pub rules: String,
    /// The wall-clock time minus the log time.
    pub clock_offset_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Extension {
    /// Sets or clears the settings with which `region` joins next.
    ExpectRegion {
        region: String,
        settings: Option<RegionSettings>,
    },
    /// Like `ExpectRegion`, and counts the region as down until a node of it starts, or the settings are cleared.
    AwaitRegion {
        region: String,
        settings: RegionSettings,
    },
    /// Records that the store with this ID has the blobs of another cluster, or releases them.
    MarkForeign { store: u64, is_foreign: bool },
    /// Starts the grace period of images that the report `name` no longer lists.
    MarkUnlisted {
        name: String,
        images: Vec<String>,
        grace_ms: u64,
    },
    /// Replaces the probes of the report `name`, if `reporter` still owns it.
    RecordPaths {
        name: String,
        reporter: String,
        paths: Box<PathRecord>,
    },
    /// Changes the running images of the report `name`, if `reporter` still owns it. `removed` has their IDs.
    UpdateRunning {
        name: String,
        reporter: String,
        added: Vec<RunningRecord>,
        removed: Vec<String>,
    },
    /// Records or clears the failure to fetch a running image, if the report `name` still has it.
    RecordFetch {
        name: String,
        id: String,
        failure: Option<FetchFailure>,
    },
    /// Changes how the upstream `name` caches running images.
    SetRunningCache {
        name: String,
        settings: RunningCache,
    },
    /// Replaces the approved token servers of the upstream `name`.
    SetTokenHosts { name: String, hosts: Vec<String> },
    /// Makes the upstream `name` log in with each node's Azure workload identity, or stop doing so.
    SetAcrLogin { name: String, is_enabled: bool },
    /// Freezes a prefix, or lifts its freeze.
    SetFrozen { prefix: String, is_frozen: bool },
    /// Blocks a digest, or lifts its block.
    SetBlock {
        digest: String,
        block: Option<BlockRecord>,
    },
    /// Stores a keyless signer with its trusted roots, or removes it.
    SetSigner {
        name: String,
        signer: Option<(SignerRules, String)>,
    },
    /// Records the last completed run of the retention rule of `prefix`, or forgets it.
    RecordRetentionRun {
        prefix: String,
        run: Option<RetentionRun>,
    },
    /// Records that an operator has run the retention rule of `prefix`, if that rule is still `keep`.
    ConfirmRetentionRule { prefix: String, keep: String },
    /// Like `ExpireUntagged`, and deletes the tags that are attached to the expired images.
    /// `manifests` has each digest with the log time at which it was marked.
    ExpireImages {
        repository: String,
        manifests: Vec<(String, u64)>,
        days: u32,
        at_ms: u64,
    },
    /// Lets the logins of the CI identity `name` last `seconds`, however soon their tokens expire.
    SetCiSession { name: String, seconds: u64 },
    /// Postpones the expiry of the robot account `name`. 0 removes it.
    ExtendRobot {
        name: String,
        expires_at_ms: u64,
        /// The caller and the patterns that it administers, unless it administers the whole registry.
        prefix_admin: Option<(String, Vec<String>)>,
    },
}
