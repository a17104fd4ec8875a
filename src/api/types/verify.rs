//! API types for consistency checks of the replicated metadata and of each region's blob files.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A comparison of the metadata on all nodes. Response of `GET /api/v1/verify/metadata`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetadataVerification {
    pub verdict: Verdict,
    /// The Raft log index at which the hashes were compared.
    pub index: Option<u64>,
    pub nodes: Vec<NodeHash>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Every node has the same state at the same log index. For blobs, every region's files match the metadata.
    Equal,
    /// Two nodes have different states at the same log index, which indicates a bug or disk corruption.
    /// For blobs, a region's files do not match the metadata.
    Different,
    /// A node did not respond, or the nodes could not be compared at the same log index.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeHash {
    pub node: String,
    pub region: String,
    /// The log index of the hash; null if the node did not respond.
    pub index: Option<u64>,
    pub hash: Option<String>,
    /// Whether the node's metadata volume is stalled, so that it cannot apply the log.
    #[serde(default)]
    pub stalled: bool,
}

/// A comparison of each region's blob files with the metadata. Response of `GET /api/v1/verify/blobs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlobVerification {
    /// `unknown` means that some regions did not respond and all others match the metadata.
    pub verdict: Verdict,
    pub regions: Vec<RegionFiles>,
    /// The sums over all regions. `missing` also includes referenced blobs that have no replica in any region.
    pub total: FileCounts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegionFiles {
    pub name: String,
    pub node: String,
    /// Null if the region could not be checked; `error` contains the reason.
    pub counts: Option<FileCounts>,
    pub error: Option<String>,
    /// The first few mismatches of each kind.
    pub odd: Vec<OddFile>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileCounts {
    pub files: u64,
    pub bytes: u64,
    // Number of blobs that the metadata lists as stored in the region.
    pub on_record: u64,
    /// Number of blobs that are recorded in the metadata but missing from storage.
    pub missing: u64,
    /// Number of referenced blobs that are in storage but not recorded in the metadata.
    pub unrecorded: u64,
    pub wrong_size: u64,
    /// Number of stored blobs that no manifest references. This is normal after a recent upload or deletion.
    pub unreferenced: u64,
}

// A blob whose file does not match the metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OddFile {
    pub digest: String,
    /// Kind of mismatch: `missing`, `unrecorded` or `wrong-size`.
    pub what: String,
}
