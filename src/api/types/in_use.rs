//! API types for the reports of the images that Kubernetes clusters use.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of references in one report, including those of other registries.
pub(crate) const MAX_REPORT_REFERENCES: usize = 40_000;

/// Request body of `PUT /api/v1/in-use/NAME`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewReport {
    /// References as Kubernetes writes them, such as `registry.example.com/team/app:v1`.
    pub images: BTreeSet<String>,
    /// References that count only if this registry has the image.
    #[serde(default)]
    pub possible_images: BTreeSet<String>,
    /// The regions that store replicas of all reported images.
    #[serde(default)]
    pub warm_regions: BTreeSet<String>,
    /// The age at which the report is overdue. Default: one hour.
    #[serde(default)]
    pub overdue_after_seconds: Option<u64>,
    /// Accepts a report that protects less than half as many references as the previous one.
    #[serde(default)]
    pub allow_shrink: bool,
}

/// The result of a change of a report.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ReportChange {
    pub name: String,
    /// The number of tags and digests that the report protects.
    pub references: usize,
    pub added: usize,
    pub removed: usize,
    /// The number of references that are invalid or belong to other registries.
    pub ignored: usize,
    /// Warnings, for example about images that the reporter may not protect.
    pub effects: Vec<String>,
}

/// Response of `GET /api/v1/in-use`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Reports {
    /// All reports for `*:admin`, and otherwise the caller's own.
    pub reports: Vec<Report>,
    /// The problems of this page, in repositories that the caller may pull from.
    pub problems: Vec<ReportedProblem>,
    /// The cursor for the next page. The list is complete only when this is null, even if the page
    /// has no problems.
    pub last: Option<String>,
    /// The time since this region last had contact with the leader; null if it is up to date.
    pub staleness_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Report {
    pub name: String,
    /// The account that may replace the report.
    pub reporter: String,
    /// The number of tags and digests that the report protects.
    pub references: u32,
    /// The number of references that the reporter may not protect. Null without `*:admin`.
    pub denied: Option<u32>,
    /// The time of the last complete report, in milliseconds since the Unix epoch.
    pub reported_at_ms: Option<u64>,
    pub overdue: bool,
    pub warm_regions: Vec<String>,
}

/// A reported image that a node may be unable to pull.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ReportedProblem {
    pub image: String,
    pub clusters: BTreeSet<String>,
    /// `missing`, `not cached`, `incomplete`, `blocked`, `unknown` or `cold`.
    pub problem: String,
    pub detail: String,
}
