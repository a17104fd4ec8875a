//! API types for the image search.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::scanners::Finding;

/// Response of `GET /api/v1/search`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SearchResults {
    /// The matching manifests, ordered by repository and digest. A repository's recycle bin follows
    /// the repository.
    pub images: Vec<FoundImage>,
    /// The cursor for the next page. The search is complete only when this is null, even if the
    /// page is empty.
    pub last: Option<String>,
    /// In a search by vulnerability: the time of the oldest scan that excluded an image from this
    /// page, in milliseconds since the Unix epoch. That scan cannot report later vulnerabilities.
    /// Images in recycle bins do not count.
    pub oldest_scan_at_ms: Option<u64>,
    /// The time since this region last had contact with the leader; null if it is up to date.
    pub staleness_ms: Option<u64>,
}

/// A manifest that matches a search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FoundImage {
    pub repository: String,
    pub digest: String,
    /// Whether the manifest is in the repository's recycle bin, where it has no tags or indexes.
    pub in_recycle_bin: bool,
    /// The digest of the manifest that this one is attached to, if it is a referrer such as an SBOM.
    pub subject: Option<String>,
    /// The tags that point directly to the manifest.
    pub tags: Vec<String>,
    /// The indexes that list the manifest, directly or through other indexes.
    pub indexes: Vec<ParentIndex>,
    /// Whether the manifest has more tags or indexes than are listed.
    pub has_more_references: bool,
    /// Null unless the search is by vulnerability.
    pub status: Option<VulnerabilityStatus>,
    /// The stored findings of the vulnerability. The scan report may list more packages.
    pub findings: Vec<Finding>,
}

/// An index that lists a manifest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ParentIndex {
    pub digest: String,
    pub tags: Vec<String>,
}

/// Whether an image has a vulnerability. Every value except `affected` means that this is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VulnerabilityStatus {
    /// A scanner found the vulnerability.
    Affected,
    /// The stored findings do not include the vulnerability, but the scan report has more.
    Truncated,
    /// The last scan failed, and no earlier scan found the vulnerability.
    ScanFailed,
    /// No scanner covers the repository, or one that does has no result for the image.
    NotScanned,
}

/// Response of `GET /api/v1/names`. Considers only the repositories that the caller may pull from.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NameLookup {
    /// The number of repositories that the name covers as it is written, up to 1,000.
    pub repositories: usize,
    /// Whether the name covers more repositories than that.
    pub is_capped: bool,
    /// Whether the name covers a repository, or names one that is in the recycle bin.
    pub exists: bool,
    /// Whether the name does not exist, and starts with one of this registry's hosts.
    pub has_own_host: bool,
    /// A similar name or `PREFIX/*` that exists, if this name does not.
    pub suggestion: Option<String>,
}
