//! The state of a tag in this cluster, which the admin API returns to the CLI before a sync (an
//! import from or an export to a remote repository, the "peer").
//!
//! The sync ledger is a replicated table that stores, for each tag and peer, the digest on which
//! both sides last agreed. To "promote" a cached image is to make it permanent, so that it is no
//! longer evicted. A tag's origin is recorded only from cluster version 13 on.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a tag received its current digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// A push, retag or rollback.
    #[default]
    Pushed,
    Imported,
    /// The pull-through cache.
    Cached,
    /// A push or an import of a new image before cluster version 13.
    Unknown,
}

/// The state of a tag or manifest in relation to a peer: a repository in another registry or in a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SyncState {
    /// Null if the tag or manifest does not exist here.
    pub digest: Option<String>,
    pub origin: Origin,
    /// The digest on which the cluster and the peer last agreed, if known.
    pub synced: Option<String>,
    /// Whether the tag has moved here since that agreement, even if it moved back.
    pub moved_since_sync: bool,
    /// The digest to which an import has begun to move the tag since that agreement.
    pub pending_import: Option<String>,
    /// The digest to which an export has begun to move the peer's tag since that agreement.
    pub pending_export: Option<String>,
    /// Whether the sync ledger has an entry that is newer than the tag's last move.
    pub is_recorded: bool,
    /// Whether the caller can write a ledger entry now.
    pub can_record: bool,
    /// The digests that the tag has had, newest first.
    pub history: Vec<String>,
    /// Whether an import should write the tag even if its digest matches, to promote or date it.
    pub needs_import: bool,
    /// Whether the image was cached only in part.
    pub is_partial: bool,
    /// Manifests of the image that are absent or lack layers, children first.
    pub missing: Vec<String>,
    /// Manifests and referrers of the image that an import should promote, children first.
    pub cached: Vec<String>,
    /// The platforms that the image lists and lacks, such as `linux/arm64`.
    #[serde(default)]
    pub absent_platforms: BTreeSet<String>,
    /// The digests of the foreign layers that the image is stored without.
    #[serde(default)]
    pub omitted_layers: BTreeSet<String>,
    /// Whether the requested manifest is in the recycle bin.
    pub is_binned: bool,
    /// Whether the requested manifest is the attestation of a deleted build.
    #[serde(default)]
    pub is_leftover: bool,
    pub has_upstream: bool,
    pub peer_is_upstream: bool,
}

/// Returns a peer's name in the sync ledger. Imports and exports use the same name, so they share
/// their entries.
pub fn peer_name(location: &str, repository: &str) -> String {
    format!("{location}/{repository}")
}
