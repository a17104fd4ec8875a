//! API types for the impact of losing a region.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::in_use::UnpullableInUse;
use crate::health::types::{ArbiterReport, Blocked};

/// The impact of losing a region. Response of `GET /api/v1/risk?lose=REGION`.
/// Without `lose`, each region is evaluated separately.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum Risk {
    All {
        regions: Vec<RegionRisk>,
        /// Up to 100 pushes that were accepted with fewer regions than required and are still under-replicated.
        #[serde(default)]
        unmet_pushes: Vec<UnmetPush>,
        /// The pulls and pushes that fail already.
        #[serde(default)]
        now: Impact,
        /// The buckets and storage accounts that several regions use.
        #[serde(default)]
        shared_stores: Vec<StoreLoss>,
    },
    One(RegionRisk),
}

/// The impact of losing a bucket or storage account.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StoreLoss {
    pub store: String,
    pub regions: Vec<String>,
    #[serde(flatten)]
    pub impact: Impact,
}

/// Images that are unavailable until a region has joined and checked its files.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AwaitedImages {
    /// The regions that may have the missing blobs.
    pub regions: Vec<String>,
    /// The first images, as `REPOSITORY@DIGEST` with their tags.
    pub images: BTreeMap<String, Vec<String>>,
}

/// The pulls and pushes that fail during an outage.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Impact {
    /// The first images, as `REPOSITORY@DIGEST` with their tags, that need a lost blob. Only under `now`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub incomplete_images: BTreeMap<String, Vec<String>>,
    /// The images that no member has whole, but that are not lost yet. Only under `now`, and absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited: Option<AwaitedImages>,
    /// The arbiter, as in the status. Only under `now`, and absent without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arbiter: Option<ArbiterReport>,
    /// Images, as `REPOSITORY:TAG`, that need a blob that no working region stores or caches.
    pub unpullable_tags: Vec<String>,
    /// Whether `unpullable_tags` may be incomplete.
    pub truncated: bool,
    /// The images in use that cannot be pulled. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unpullable_in_use: Option<UnpullableInUse>,
    #[serde(flatten)]
    pub blocked: Blocked,
}

// A push that was accepted with fewer replicas than its policy requires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnmetPush {
    pub repository: String,
    pub digest: String,
    /// Number of the image's blobs that are stored in too few regions.
    pub blobs_short: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RegionRisk {
    // The region that is assumed lost.
    pub lose: String,
    /// Images, as `REPOSITORY:TAG`, that need a blob that no other region stores or caches.
    pub unpullable_tags: Vec<String>,
    /// Whether `unpullable_tags` may be incomplete.
    pub truncated: bool,
    /// Whether the impact is unknown, because this region may have pushes that the responding node has not seen. The tags and
    /// counts are then lower bounds, and `truncated` is true. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
    /// Number of referenced blobs whose only replica is in this region.
    pub single_copy_blobs: u64,
    pub single_copy_bytes: u64,
    pub staleness_ms: Option<u64>,
    /// The images in use that could not be pulled. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unpullable_in_use: Option<UnpullableInUse>,
    /// Other regions that are already unavailable. Tags that only they store are not listed. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable: Vec<String>,
    #[serde(flatten)]
    pub blocked: Blocked,
    /// The pulls and pushes that fail already. Present only if the request names a region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub now: Option<Impact>,
}
