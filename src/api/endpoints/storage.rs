//! The endpoints for garbage collection, scrubbing, verification and the risk of losing a region.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::{
    BlobVerification, GarbagePaused, GarbagePlan, GarbageReport, GarbageRuns, MetadataVerification,
    Risk, ScrubReport,
};
use crate::model::endpoint::{Access, endpoints};

endpoints! {
    PlanGc: GET "/api/v1/garbage" {
        summary: "Preview garbage collection in each region, with the reasons for keeping \
            unreferenced blobs; may take minutes",
        access: Access::GlobalAdmin("gc-plan"),
        query: GcPlanQuery,
        response: GarbageReport,
        errors: [404],
    }
    GetGcProgress: GET "/api/v1/garbage/run" {
        summary: "Get the progress of garbage collection in each region",
        access: Access::GlobalAdmin("gc-run"),
        response: GarbageRuns,
    }
    StartGc: POST "/api/v1/garbage/run" {
        summary: "Start garbage collection in every region; the grace period still applies",
        access: Access::GlobalAdmin("gc-run"),
        response: GarbageRuns,
    }
    PlanGcNow: GET "/api/v1/garbage/now" {
        summary: "Preview garbage collection without the grace and link periods",
        access: Access::GlobalAdmin("gc-plan"),
        response: GarbagePlan,
    }
    StartGcNow: POST "/api/v1/garbage/now" {
        summary: "Start one pass without the grace and link periods; running backups and \
            unfinished pushes may fail",
        access: Access::GlobalAdmin("gc-run-now"),
        response: GarbageRuns,
    }
    PauseGc: PUT "/api/v1/garbage/pause" {
        summary: "Pause garbage collection in all regions",
        access: Access::GlobalAdmin("gc-pause"),
        response: GarbagePaused,
        errors: [409],
    }
    ResumeGc: DELETE "/api/v1/garbage/pause" {
        summary: "Resume garbage collection in all regions",
        access: Access::GlobalAdmin("gc-resume"),
        response: GarbagePaused,
        errors: [409],
    }
    GetScrubReport: GET "/api/v1/scrub" {
        summary: "Get the progress and results of each region's integrity check",
        access: Access::GlobalAdmin("scrub-report"),
        query: ScrubReportQuery,
        response: ScrubReport,
        errors: [404],
    }
    StartScrub: POST "/api/v1/scrub/run" {
        summary: "Start a full integrity check, replacing any check in progress",
        access: Access::GlobalAdmin("scrub-run"),
        query: ScrubQuery,
        response: ScrubReport,
        errors: [404],
    }
    VerifyMetadata: GET "/api/v1/verify/metadata" {
        summary: "Verify that all nodes have the same metadata",
        access: Access::GlobalAdmin("verify"),
        response: MetadataVerification,
    }
    VerifyBlobs: GET "/api/v1/verify/blobs" {
        summary: "Verify that each region's blob files match the metadata; may take minutes",
        access: Access::GlobalAdmin("verify"),
        response: BlobVerification,
    }
    GetRisk: GET "/api/v1/risk" {
        summary: "List the tags that could not be pulled if a region were lost now",
        access: Access::GlobalAdmin("risk"),
        query: RiskQuery,
        response: Risk,
        errors: [404],
    }
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GcPlanQuery {
    /// Limit the request to this region
    pub region: Option<String>,
    /// List blobs after this digest, without totals; requires `region`
    pub after: Option<String>,
    /// Maximum number of blobs listed per region (default 100, up to 1000)
    pub limit: Option<u32>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScrubReportQuery {
    /// Limit the request to this region
    pub region: Option<String>,
    // Parsed only so that its refusal can name the request that it belongs to.
    pub mib_per_second: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScrubQuery {
    /// Limit the request to this region
    pub region: Option<String>,
    /// Read rate limit for this check in MiB/s, or 0 for no limit (default: each node's
    /// configured rate)
    pub mib_per_second: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RiskQuery {
    /// Region to assume lost (default: each region in turn)
    pub lose: Option<String>,
}
