//! API types for the reports of the images that Kubernetes clusters use.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::consumer::{NodeSetup, PathProbe, ProbePlan, Reach};
use crate::model::node_survey::NodeCounts;
use crate::model::node_survey::NodeLogin;
use crate::model::running::RunningImage;

/// The maximum number of references in one report, including those of other registries.
pub(crate) const MAX_REPORT_REFERENCES: usize = 40_000;

/// The names of the clusters that use each image, by `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
pub(crate) type ImageUsers = BTreeMap<String, BTreeSet<String>>;

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReportsQuery {
    /// Return only this report and its images
    pub name: Option<String>,
    /// The `last` value of the previous page
    pub last: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewReportQuery {
    /// `true` if the listing lacks some kinds: the report then only adds images, and becomes overdue
    pub partial: Option<bool>,
}

/// Request body of `PUT /api/v1/in-use/NAME`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewReport {
    /// References as Kubernetes writes them, such as `registry.example.com/team/app:v1`.
    pub images: BTreeSet<String>,
    /// References, and bare manifest or config digests, that count only if this registry has the image.
    #[serde(default)]
    pub possible_images: BTreeSet<String>,
    /// The regions that store replicas of all reported images.
    #[serde(default)]
    pub warm_regions: BTreeSet<String>,
    /// The age at which the report is overdue. Default: one hour.
    #[serde(default)]
    pub overdue_after_seconds: Option<u64>,
    /// How long an image stays protected after it has left the listing. Default: 24 hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_seconds: Option<u64>,
    /// Accepts a report that protects less than half as many references as the previous one.
    #[serde(default)]
    pub allow_shrink: bool,
}

/// The result of a change of a report.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ReportChange {
    pub name: String,
    /// The number of listed tags and digests that the report protects.
    pub references: usize,
    /// The number of further ones, which are in their grace period.
    #[serde(default)]
    pub in_grace: usize,
    pub added: usize,
    pub removed: usize,
    /// The number of references that are invalid or belong to other registries.
    pub ignored: usize,
    /// Those references.
    #[serde(default)]
    pub ignored_images: Vec<String>,
    /// Warnings, for example about images that the reporter may not protect.
    pub effects: Vec<String>,
    /// The test pulls for `PUT /api/v1/in-use/NAME/paths`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<ProbePlan>,
    /// Whether the registry accepts `PUT /api/v1/in-use/NAME/running`. Always true.
    #[serde(default)]
    pub accepts_running: bool,
}

/// Request and response body of `PUT /api/v1/in-use/NAME/paths`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct PathReport {
    pub probes: Vec<PathProbe>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<NodeSetup>,
}

/// How a Kubernetes cluster reaches the regions.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ConsumerPaths {
    /// For each region: `ok`, `failed`, `down`, `not used`, `no address` or `unknown`.
    pub regions: BTreeMap<String, String>,
    /// The path that remains if any one region fails.
    pub fallback: Reach,
    /// Empty if the last probes are missing or overdue.
    pub probes: Vec<PathProbe>,
    /// The state of the nodes' tokens. Null unless the nodes log in to the mirror.
    #[serde(default)]
    pub node_login: Option<NodeLogin>,
    /// What else limits the fallback, or makes it unknown.
    #[serde(default)]
    pub warnings: Vec<String>,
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
    #[serde(default)]
    pub paths: Option<ConsumerPaths>,
    /// Null on later pages, and if the report lists no running container.
    #[serde(default)]
    pub coverage: Option<Coverage>,
}

/// Request body of `PUT /api/v1/in-use/NAME/running`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RunningReport {
    pub images: Vec<RunningImage>,
    /// The images of workloads that have no Pod.
    #[serde(default)]
    pub idle: Vec<RunningImage>,
    /// The URLs under which the cluster knows this registry.
    pub addresses: Vec<String>,
}

/// How many of a cluster's running images survive the loss of their registry.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Coverage {
    pub covered: usize,
    pub total: usize,
    pub gaps: Vec<CoverageGap>,
    /// The images that Roadstead, its Gateway or the Pod sandbox needs to start. They are not counted.
    pub bootstrap: Vec<CoverageGap>,
    /// The number of `gaps` for which it is unknown whether they survive.
    #[serde(default)]
    pub unknown: usize,
    /// The workloads without a Pod that are not known to start after the loss, each with its images.
    #[serde(default)]
    pub idle_workloads: BTreeMap<String, Vec<CoverageGap>>,
    /// Null unless the agent chart's installer has observed the nodes.
    #[serde(default)]
    pub nodes: Option<NodeCounts>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CoverageGap {
    /// The reference in the Pods.
    pub image: String,
    /// The name of the image's upstream, if it has one.
    pub upstream: Option<String>,
    pub reason: String,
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

impl ReportedProblem {
    /// The values of `problem` on which a client decides.
    pub const NOT_CACHED: &str = "not cached";
    pub const COLD: &str = "cold";
}

/// Adds the clusters that use the images of a response to that response.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}", description = "")]
pub(crate) struct WithUsers<T> {
    #[serde(flatten)]
    pub response: T,
    /// The clusters that report these images as in use, by `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub in_use: ImageUsers,
}

impl<T> WithUsers<T> {
    /// Omits the images that no cluster uses.
    pub fn new(response: T, mut in_use: ImageUsers) -> WithUsers<T> {
        in_use.retain(|_, clusters| !clusters.is_empty());
        WithUsers { response, in_use }
    }

    /// Returns the names of all clusters, separated by commas, or `None` if there are none.
    pub fn clusters(&self) -> Option<String> {
        let names: BTreeSet<&str> = self.in_use.values().flatten().map(String::as_str).collect();
        (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
    }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct UnpullableInUse {
    /// The number of tags and digests.
    pub count: usize,
    /// The first 1,000 of them, each with the clusters that use it.
    pub images: ImageUsers,
}
