//! The endpoint that lists untagged manifests. It is declared below the API layer, because the
//! client for remote registries calls it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::endpoint::{Access, Parameter, endpoints};

const REPOSITORY: Parameter = Parameter {
    description: "Repository name, with slashes unescaped",
    example: "team/app",
};

endpoints! {
    ListUntagged: GET "/api/v1/untagged/{*name}" {
        summary: "List a repository's untagged, unreferenced manifests and when they expire",
        access: Access::Pull("repo-untagged"),
        path: { name: REPOSITORY },
        query: UntaggedQuery,
        response: UntaggedManifests,
    }
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UntaggedQuery {
    /// Last digest of the previous page
    pub last: Option<String>,
    // Accepted and ignored, as in earlier releases.
    pub search: Option<String>,
    /// Maximum number of manifests per page (up to 1000)
    pub limit: Option<usize>,
}

/// Response of `GET /api/v1/untagged/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UntaggedManifests {
    pub repository: String,
    /// Days after which the effective policy deletes untagged manifests; null if they are kept.
    pub days: Option<u32>,
    /// Untagged manifests, sorted by digest.
    pub manifests: Vec<UntaggedManifest>,
    /// Pass this value as `?last=` to get the next page; null on the last page.
    pub last: Option<String>,
    pub staleness_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UntaggedManifest {
    pub digest: String,
    /// Push time in milliseconds since the Unix epoch.
    pub pushed_at_ms: u64,
    /// Minimum time until the manifest is deleted; null if it is kept.
    pub seconds_left: Option<u64>,
}
