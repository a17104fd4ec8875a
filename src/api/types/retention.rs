//! API types for the image lifecycle: tag history, the recycle bin, retention, storage usage and
//! legal holds.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::images::AllowedActions;
use crate::model::space::UntaggedUse;

/// Response of `GET /api/v1/history/REPOSITORY:TAG`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TagHistory {
    pub repository: String,
    pub tag: String,
    /// Up to 100 changes to the tag, newest first.
    pub moves: Vec<TagMove>,
    pub staleness_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TagMove {
    /// The digest that the tag was set to; null if the tag was deleted.
    pub digest: Option<String>,
    /// Time of the change, in milliseconds since the Unix epoch; null if not recorded.
    pub at_ms: Option<u64>,
    pub by: String,
    /// The region that accepted the change; null if not recorded.
    pub region: Option<String>,
    /// Type of change: `push`, `delete`, `restore`, `rollback` or `expire`.
    pub how: String,
    /// Whether the image still exists in the repository or the recycle bin, which a rollback requires.
    pub is_there: bool,
}

/// Request body of `POST /api/v1/restore`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// `REPOSITORY:TAG`, `REPOSITORY@DIGEST`, or `REPOSITORY` to restore everything in the repository's recycle bin.
    pub name: String,
    /// For a tag, the digest to roll back to. If omitted, the tag is restored to the digest it had when it was deleted.
    #[serde(default)]
    pub to: Option<String>,
    /// With `to`, the tag's expected current digest. The request is refused if the tag points to a different digest.
    #[serde(default)]
    pub from: Option<String>,
    /// For a repository or digest: restores the tags and images deleted at or after this log index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restored {
    pub repository: String,
    /// Digests of the manifests restored from the recycle bin.
    pub manifests: Vec<String>,
    /// Tags that were restored or rolled back.
    pub tags: Vec<String>,
    /// Restored tags that match no retention rule and will be deleted again.
    #[serde(default)]
    pub expiring: Vec<String>,
    /// Platforms of the restored images that were deleted permanently or never stored.
    #[serde(default)]
    pub missing: Vec<String>,
    /// The tag's digest before a rollback.
    pub from: Option<String>,
    /// The tag's digest after a rollback.
    pub to: Option<String>,
}

/// A page of the recycle bin. Response of `GET /api/v1/bin`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bin {
    /// Deleted manifests, sorted by repository unless `?sort=` is set.
    pub manifests: Vec<BinnedManifest>,
    /// Pass this value as `?last=` to get the next page; null on the last page.
    pub last: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BinnedManifest {
    pub repository: String,
    pub digest: String,
    /// Deleted tags that last pointed to this manifest.
    pub tags: Vec<String>,
    pub deleted_by: String,
    pub deleted_seconds_ago: u64,
    /// Time until the manifest is deleted permanently.
    pub seconds_left: u64,
    /// Total size of the manifest's blobs, which other manifests may share.
    pub bytes: u64,
    /// The changes that the caller may make to the repository.
    #[serde(default)]
    pub allowed: AllowedActions,
    /// The log index of the deletion. A restore with this `since` includes everything that was deleted later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// Only the tag was deleted, and can be restored as long as its image exists. `seconds_left` and `bytes` are 0.
    #[serde(default)]
    pub is_image_kept: bool,
}

/// Response of `DELETE /api/v1/bin/REPOSITORY`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Emptied {
    pub repository: String,
    pub manifests: usize,
    /// Total size of the blobs that are no longer referenced. Garbage collection frees this space.
    pub bytes: u64,
}

/// The retention decision for each tag under a prefix. Response of `GET /api/v1/retention/PREFIX`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RetentionPlan {
    pub prefix: String,
    pub repositories: Vec<RetentionOf>,
    pub tags: usize,
    /// Number of tags to delete.
    pub going: usize,
    /// Whether the plan requires confirmation, because it deletes too many tags or a rule matches no tag.
    pub is_much: bool,
    /// Up to 100,000 untagged images, ordered by repository.
    #[serde(default)]
    pub untagged: Vec<UntaggedImage>,
    /// Whether the plan may be executed in several repositories concurrently. Release 0.8.0 omits this field, and
    /// keeps idle tags if requests overlap.
    #[serde(default)]
    pub allows_concurrent_runs: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetentionOf {
    pub repository: String,
    /// The retention rules: the value of the `keep` policy.
    pub keep: String,
    /// The prefix that sets the rules; null if no prefix does.
    pub from: Option<String>,
    pub tags: Vec<RetentionTag>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetentionTag {
    pub tag: String,
    pub digest: String,
    /// The rule that keeps the tag; null if no rule does and the tag will be deleted.
    pub rule: Option<String>,
    /// Time until which the tag is kept, in milliseconds since the Unix epoch; null if it is kept for as long as the
    /// rule matches.
    pub until_ms: Option<u64>,
    /// Pass this value in the `POST` request so that the tag is deleted only if it has not changed since the plan.
    pub index: u64,
    pub pulled_at_ms: u64,
}

/// The tags to delete if they have not changed since the plan. Request body of `POST /api/v1/retention/REPOSITORY`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Expire {
    pub keep: String,
    pub tags: Vec<ExpireTag>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExpireTag {
    pub tag: String,
    pub index: u64,
    pub pulled_at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Expired {
    pub repository: String,
    pub tags: Vec<String>,
    /// Tags that were kept because they changed or are no longer due for deletion.
    pub left: Vec<String>,
    pub manifests: usize,
}

/// Storage and quota usage by prefix. Response of `GET /api/v1/usage`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Usage {
    /// `*` for the entire registry, followed by prefixes and repositories in byte order.
    pub prefixes: Vec<PrefixUsage>,
    pub last: Option<String>,
    /// Whether content stored before an upgrade is still being counted.
    pub is_counting: bool,
    /// The untagged images by prefix. A prefix that is too large to measure is absent.
    #[serde(default)]
    pub untagged: BTreeMap<String, UntaggedUse>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PrefixUsage {
    pub prefix: String,
    /// Total size of the blobs, excluding the recycle bin. A blob shared by several repositories is counted once.
    pub bytes: u64,
    pub blobs: u64,
    pub tags: u64,
    /// The storage quota set directly on this prefix; null if there is none.
    pub quota_bytes: Option<u64>,
    pub quota_tags: Option<u64>,
}

/// The cumulative size of the current blobs over time, based on when each blob was first pushed.
/// Response of `GET /api/v1/usage/PREFIX`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Growth {
    pub prefix: String,
    /// Up to 200 data points, oldest first.
    pub points: Vec<GrowthPoint>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GrowthPoint {
    /// Time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub bytes: u64,
}

/// A legal hold to set. Request body of `PUT /api/v1/holds/REPOSITORY@DIGEST`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewHold {
    /// End of the legal hold, in milliseconds since the Unix epoch.
    pub until_ms: u64,
}

/// The legal holds. Response of `GET /api/v1/holds`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Holds {
    pub holds: Vec<Hold>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hold {
    pub repository: String,
    pub digest: String,
    pub until_ms: u64,
    pub by: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct UntaggedImage {
    pub repository: String,
    pub digest: String,
    /// Time until the `untagged` policy deletes the image; 0 if it is due, and null if it is protected or no policy applies.
    pub seconds_left: Option<u64>,
    /// The signature and attestation tags that are deleted with the image.
    #[serde(default)]
    pub tags: Vec<String>,
}

/// Request body of `POST /api/v1/untagged/REPOSITORY`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExpireImages {
    /// The untagged images to delete. Those that are not due are kept.
    pub digests: Vec<String>,
}
