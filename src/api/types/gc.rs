//! API types for previewing, running and pausing garbage collection.
//!
//! An unreferenced blob (a "thing") either "goes" (is deleted) or "stays". It stays during the
//! grace period, while a repository has a link to it (permission to use it in a push), while a
//! receipt (the node's promise to keep it for a push) is valid, or while it is in use.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::space::VolumeUse;

/// A preview of garbage collection in each region. Response of `GET /api/v1/garbage`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GarbagePlan {
    /// Null unless garbage collection is paused.
    pub paused: Option<GarbagePause>,
    /// The regions that store blobs, sorted by name.
    pub regions: Vec<RegionGarbage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GarbagePause {
    pub by: String,
    /// Time garbage collection was paused, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegionGarbage {
    pub name: String,
    pub node: String,
    /// The reason the region could not be queried; null on success.
    pub error: Option<String>,
    /// The reason garbage collection is currently blocked in this region; null if it is not blocked.
    pub obstacle: Option<String>,
    /// The grace period: how long a blob is kept after it was stored or last referenced.
    pub grace_seconds: Option<u64>,
    /// Totals of the blobs that would be deleted; null if the request used `after` or the region returned an error.
    pub goes: Option<GarbageCount>,
    /// Totals of the unreferenced blobs that are kept, grouped by reason.
    pub stays: Vec<GarbageStays>,
    /// Unreferenced blobs, sorted by digest.
    pub things: Vec<GarbageThing>,
    /// Whether more blobs exist. To list them, pass the last digest as `after`, together with `region`.
    pub more: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GarbageCount {
    pub blobs: u64,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GarbageStays {
    /// The reason the blobs are kept: `grace`, `linked` (a push may still reference them), `receipt` or `in-use`.
    pub why: String,
    pub blobs: u64,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GarbageThing {
    pub digest: String,
    pub size: u64,
    /// The reason the blob is kept, with the same values as `why` in the region's `stays`; null if it would be deleted.
    pub stays: Option<String>,
    /// Time until the blob can be deleted, measured by the Raft log's clock; null if unknown or if it can be deleted
    /// now.
    pub seconds_left: Option<u64>,
    /// A repository that links the blob, if it is kept because of a link.
    pub repository: Option<String>,
}

/// Garbage collection progress in each region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GarbageRuns {
    pub regions: Vec<GarbageRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GarbageRun {
    pub name: String,
    pub node: String,
    /// The reason the region could not be queried; null on success.
    pub error: Option<String>,
    /// The node's boot number. Pass numbers restart with each boot.
    pub boot: u64,
    /// Number of the pass that covers every file that existed at the time of the request.
    pub awaited: u64,
    /// Number of the last finished pass.
    pub ended: u64,
    /// Progress of the running pass, or of the last pass if none is running.
    pub percent: u32,
    // The numbers of files examined, and of the blobs and bytes deleted.
    pub looked_at: u64,
    pub blobs: u64,
    pub bytes: u64,
    /// The reason the pass was skipped or stopped early; null if it was not blocked.
    pub obstacle: Option<String>,
}

/// Response of `PUT` and `DELETE /api/v1/garbage/pause`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GarbagePaused {
    pub paused: Option<GarbagePause>,
}

/// Response of `GET /api/v1/garbage`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct GarbageReport {
    #[serde(flatten)]
    pub plan: GarbagePlan,
    /// The blob volume of each node that reports it, by node ID. Empty if the request used `after`.
    #[serde(default)]
    pub volumes: BTreeMap<String, VolumeUse>,
}
