//! API types for deleting tags, images and repositories.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The error code for a deletion that is refused because an item is protected, for example by a
/// legal hold or an immutable tag. A dry run has this code for no other reason.
pub const DELETION_REFUSED: &str = "REFUSED";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteRequest {
    /// `REPOSITORY:TAG`, `REPOSITORY@DIGEST` or `REPOSITORY`.
    pub name: String,
    /// Checks the deletion and lists its items without deleting them.
    #[serde(default)]
    pub dry_run: bool,
    /// The `plan` of a dry run. The request is refused if it would now delete different items.
    #[serde(default)]
    pub plan: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeleteReport {
    pub repository: String,
    pub tags: Vec<String>,
    /// Digests, including those of platforms and attached artifacts.
    pub manifests: Vec<String>,
    /// Up to 20 other tags that keep the image of a deleted tag.
    pub remaining_tags: Vec<String>,
    /// False for a dry run.
    pub deleted: bool,
    /// True if manifests bypass the recycle bin.
    pub permanent: bool,
    /// A fingerprint of the items.
    pub plan: String,
    /// The `since` with which `POST /api/v1/restore` leaves out earlier deletions.
    pub since: u64,
}
