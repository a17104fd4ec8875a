//! API types for the write probe and rolling upgrades.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The Raft log index of a test write. Response of `POST /api/v1/probe`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Probe {
    pub index: u64,
}

/// Response of `GET` and `POST /api/v1/upgrade`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Upgrade {
    /// The current cluster version, which determines the features that the cluster can use.
    pub cluster_version: u32,
    /// The version that the cluster can be raised to; null if it is already current or `obstacles` is not empty.
    pub can_raise_to: Option<u32>,
    pub obstacles: Vec<String>,
    /// The effects of finalizing that can stop clients or delete more. Only `*:admin` sees them.
    #[serde(default)]
    pub changes: Vec<String>,
    /// The present settings that finalizing keeps as explicit policies, although their default changes.
    #[serde(default)]
    pub notes: Vec<String>,
    pub nodes: Vec<NodeRelease>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRelease {
    pub region: String,
    pub node: String,
    pub release: String,
    /// The highest cluster version that the node supports; null if the node is unreachable.
    pub reads: Option<u32>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct FinalizeQuery {
    /// `true` to accept the listed `changes`, which can stop clients or delete more
    #[serde(default)]
    pub yes: bool,
}
