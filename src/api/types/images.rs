//! API types for repositories and images: listings, contents, replication status and pins.
//!
//! Pinning an image replicates its blobs to chosen regions ahead of time.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::blocks::Block;
use crate::api::types::scanners::PullDecision;
pub(crate) use crate::model::untagged::{UntaggedManifest, UntaggedManifests};

/// The error code for a request to repeat once an image has been fetched from its upstream.
pub const STILL_FETCHING: &str = "STILL_FETCHING";

/// The regions that store an image, according to the metadata.
/// Response of `GET /api/v1/images/REPOSITORY:TAG` or `…@DIGEST`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Where {
    pub repository: String,
    /// The requested tag or digest.
    pub reference: String,
    pub digest: String,
    /// The regions that store blobs, sorted by name.
    pub regions: Vec<WhereRegion>,
    /// The platforms that the image lists but no region has, such as `linux/arm64`. `regions` describes the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent_platforms: Vec<String>,
    /// Milliseconds since the responding node last confirmed that it had every acknowledged write; null if it is up to
    /// date.
    pub staleness_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WhereRegion {
    pub name: String,
    pub state: Extent,
    /// Number of the image's distinct blobs, including those of nested indexes, that this region stores.
    pub blobs_held: u64,
    pub blobs_total: u64,
    /// Number of stored blobs that are replicas, which are never evicted. The rest are cached.
    pub counted: u64,
    pub bytes_held: u64,
    pub bytes_total: u64,
    /// True if the counts may be outdated, because the region has been unreachable for too long or has not finished
    /// its blob inventory since it started.
    #[serde(default)]
    pub unconfirmed: bool,
    /// True if the repository's `regions` policy forbids this region to store its blobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub excluded: bool,
    /// True if the region lacks blobs of the image, and background replication will bring all of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pending: bool,
    /// The policy or state because of which the region will not receive some of the blobs that it lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_replica_reason: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Extent {
    /// The region stores every blob.
    Complete,
    Partial,
    /// The region has only the manifests and tags, as every region does. A pull fetches the blobs from other regions.
    Metadata,
}

/// An image's manifest, configuration and referrers. Response of `GET /api/v1/contents/REPOSITORY:TAG` or `…@DIGEST`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Contents {
    pub repository: String,
    pub reference: String,
    pub digest: String,
    pub media_type: String,
    /// The OCI image manifest or image index, as pushed.
    pub manifest: serde_json::Value,
    /// The OCI image configuration; null if there is none or it could not be read (see `config_error`).
    pub config: Option<serde_json::Value>,
    pub config_error: Option<String>,
    /// Manifests that have this manifest as their subject, such as signatures, SBOMs and attestations.
    pub referrers: Vec<Referrer>,
    /// Whether `referrers` is truncated.
    pub more_referrers: bool,
    /// Time of the image's last recorded pull, as in `ImageRow`.
    #[serde(default)]
    pub pulled_at_ms: Option<u64>,
    #[serde(default)]
    pub badges: Option<Badges>,
    /// The blocks that cover the image or one of its platforms. Null unless the caller has `*:admin`.
    #[serde(default)]
    pub blocks: Option<Vec<Block>>,
    #[serde(default)]
    pub allowed: AllowedActions,
    pub staleness_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Referrer {
    pub digest: String,
    pub artifact_type: String,
    pub annotations: BTreeMap<String, String>,
}

/// Request body of `POST /api/v1/pins`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Pin {
    /// `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
    pub image: String,
    pub regions: Vec<String>,
}

/// The blobs that each region was asked to fetch. Use `GET /api/v1/images/…` to follow the progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pinned {
    pub repository: String,
    pub reference: String,
    pub digest: String,
    pub regions: Vec<PinnedRegion>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PinnedRegion {
    pub name: String,
    /// Number of blobs that have no replica in this region.
    pub blobs: u64,
    /// Total size of the blobs that have no replica in this region.
    pub bytes: u64,
}

/// A page of tags from all repositories that the caller can pull from. Response of `GET /api/v1/images`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Images {
    pub images: Vec<ImageRow>,
    /// Pass this value as `?last=` to get the next page; null on the last page.
    pub last: Option<String>,
    pub staleness_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageRow {
    pub repository: String,
    pub tag: String,
    pub digest: String,
    pub media_type: String,
    /// Total size of the distinct manifests and blobs; null if the image has too many parts to count.
    pub bytes: Option<u64>,
    /// For an index, the platforms it lists.
    /// For an image, the platform in its configuration, if this region stores that blob. Empty with `?brief=true`.
    pub platforms: Vec<String>,
    /// The manifest's artifact type, or else the media type of its configuration. Absent with `?brief=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact_type: Option<String>,
    /// Time the tag was set to this digest, in milliseconds since the Unix epoch. An undelete does not change it.
    pub pushed_at_ms: u64,
    pub pushed_by: String,
    /// Names of the regions that store every blob of the image.
    pub complete_in: Vec<String>,
    /// Time of the image's last recorded pull by any tag or digest, in milliseconds since the Unix epoch, accurate to
    /// one day. Null if no pull is recorded, which does not prove that the image was never pulled, and with
    /// `?brief=true`.
    #[serde(default)]
    pub pulled_at_ms: Option<u64>,
    /// Present only if requested with `?badges=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub badges: Option<Badges>,
}

/// The order of a tag listing. Tags with the same push time are sorted by name.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum TagOrder {
    #[default]
    Name,
    Newest,
    Oldest,
}

impl TagOrder {
    /// Returns the key by which a tag with this push time is sorted, in ascending order.
    pub fn rank(self, pushed_at_ms: u64) -> u64 {
        match self {
            TagOrder::Name => 0,
            TagOrder::Newest => u64::MAX - pushed_at_ms,
            TagOrder::Oldest => pushed_at_ms,
        }
    }
}

/// How the pull policies and deletion protections apply to an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Badges {
    /// Whether a key of the `signed-by` policy signed the image; null if there is no such policy or the signatures
    /// could not be read.
    pub signed: Option<bool>,
    /// The highest severity that a scan found in any platform; null if none was found or the image was not scanned.
    pub severity: Option<String>,
    /// The strictest outcome of a pull of the image or one of its platforms, for a caller without exemptions.
    pub decision: PullDecision,
    /// The reason for a decision other than `allow`.
    pub objection: Option<String>,
    /// Whether the tag is immutable. For a digest, whether an immutable tag protects the image.
    pub immutable: bool,
    /// Whether a legal hold protects the image.
    pub held: bool,
}

/// The changes that the caller's permissions allow in a repository. A policy or a legal hold can still refuse them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllowedActions {
    pub delete: bool,
    /// Restore a deleted tag or image.
    pub restore: bool,
    /// Point a tag to one of its earlier images.
    pub roll_back: bool,
    /// Pin an image to a region.
    pub replicate: bool,
}

/// A page of the repositories that the caller can pull from. Response of `GET /api/v1/repositories`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Repositories {
    pub repositories: Vec<RepositoryRow>,
    pub last: Option<String>,
    pub staleness_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepositoryRow {
    #[serde(flatten)]
    pub repository: RepositorySummary,
    /// Whether anyone may pull without logging in.
    pub is_public: bool,
    /// Null if there are over 1,000 and `bytes` is null.
    pub tag_count: Option<u64>,
    /// The size of its distinct blobs. Null if other repositories are nested under its name, or it is not counted yet.
    pub bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepositorySummary {
    pub name: String,
    pub manifests: u64,
    /// The `org.opencontainers.image.description` annotation of the most recently pushed tagged image that has one.
    #[serde(default)]
    pub description: String,
    /// Time of the last push, in milliseconds since the Unix epoch; null if no push has been recorded.
    #[serde(default)]
    pub pushed_at_ms: Option<u64>,
    /// Time of the last pull, in milliseconds since the Unix epoch, accurate to one hour.
    /// All regions report the same value within minutes.
    #[serde(default)]
    pub pulled_at_ms: Option<u64>,
}

/// A repository and a page of its tags. Response of `GET /api/v1/repositories/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepositoryShown {
    #[serde(flatten)]
    pub repository: RepositorySummary,
    pub tags: Vec<ImageRow>,
    #[serde(default)]
    pub allowed: AllowedActions,
    pub last: Option<String>,
    pub staleness_ms: Option<u64>,
    /// Whether anyone may pull without logging in.
    pub is_public: bool,
    /// Whether the policy `frozen` applies.
    pub is_frozen: bool,
    /// Whether `anonymous-from` opens it to some networks.
    pub has_anonymous_networks: bool,
}
