//! Reads a stored drill report of any release.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::model::drill_checks::{CheckId, CheckResult, Kind};

/// The parts of a report that the status needs. Every release has stored those without a default.
#[derive(Deserialize)]
pub(super) struct Report {
    pub id: String,
    pub scenario: String,
    pub region: String,
    #[serde(default)]
    pub peer_region: Option<String>,
    pub began_ms: u64,
    pub passed: bool,
    /// `refused` or `aborted`, if the drill has no result.
    #[serde(default)]
    pub unfinished: Option<String>,
    problems: Vec<IgnoredAny>,
    #[serde(default)]
    checks: Vec<Check>,
    /// Derived from `checks` if the client, or the node that stored the report, was older than 0.8.0.
    #[serde(default)]
    pub results: Vec<CheckResult>,
    #[serde(default)]
    not_tested: Vec<IgnoredAny>,
    #[serde(default)]
    unmeasured_regions: Vec<IgnoredAny>,
    #[serde(default)]
    client_version: Option<IgnoredAny>,
    #[serde(default)]
    images: Option<Images>,
    /// The regions that have joined since the drill. The report describes at most their predecessors.
    #[serde(skip)]
    pub newer_regions: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Images {
    #[serde(default)]
    unreadable: Option<u64>,
}

#[derive(Deserialize)]
struct Check {
    what: String,
    ok: bool,
}

impl Report {
    /// Returns `None` if the report does not parse, since a later release may have written it.
    pub fn parse(stored: &[u8]) -> Option<Report> {
        let mut report: Report = serde_json::from_slice(stored).ok()?;
        if report.results.is_empty() && report.unfinished.is_none() {
            report.results = report.results_from_sentences();
        }
        Some(report)
    }

    /// Returns whether the drill targeted the current member with this name.
    pub fn targets(&self, region: &str) -> bool {
        self.region == region && !self.newer_regions.contains(region)
    }

    /// Returns the number of images that were unreadable before the fault, if the drill determined it.
    pub fn unreadable_images(&self) -> Option<u64> {
        self.images.as_ref()?.unreadable
    }

    pub fn is_refused(&self) -> bool {
        self.unfinished.as_deref() == Some("refused")
    }

    /// Counts the checks that the drill skipped, or passed without an observation.
    pub fn checks_not_tested(&self) -> usize {
        let unproven = self.checks.iter().filter(|it| self.is_unproven(it));
        self.not_tested.len()
            + unproven.count()
            + usize::from(self.omits_pull_failover())
            + usize::from(!self.unmeasured_regions.is_empty())
    }

    /// Returns whether `check` may have passed without being tested. Clients up to 0.6.0 pass the
    /// failover of a name that never led to the region.
    fn is_unproven(&self, check: &Check) -> bool {
        let is_failover = |id: CheckId| id.kind == Kind::PushFailover;
        self.client_version.is_none()
            && check.ok
            && CheckId::from_sentence(&check.what).is_some_and(is_failover)
    }

    /// Derives the results of a report that has only sentences.
    fn results_from_sentences(&self) -> Vec<CheckResult> {
        let mut results = Vec::new();
        for check in self.checks.iter().filter(|it| !self.is_unproven(it)) {
            let id = CheckId::from_sentence(&check.what);
            results.extend(id.map(|id| CheckResult { id, ok: check.ok }));
        }
        let failed_checks = results.iter().filter(|it| !it.ok).count();
        results.push(CheckResult {
            id: Kind::Drill.into(),
            ok: self.passed || self.is_explained_by(failed_checks),
        });
        results
    }

    /// Returns whether `failed_checks` checks account for the report's failure. A report of only
    /// sentences does not link its problems to its checks, but has one problem for each failed check.
    /// Any further problem, such as a lost push, concerns the whole drill.
    fn is_explained_by(&self, failed_checks: usize) -> bool {
        failed_checks > 0 && self.problems.len() == failed_checks
    }

    /// Returns whether the report has the failover of a name's pushes, but not that of its pulls,
    /// which the fault also stops. Clients up to 0.7.0 do not judge those.
    fn omits_pull_failover(&self) -> bool {
        let has = |kind: Kind| self.results.iter().any(|it| it.id.kind == kind);
        ["region-down", "region-drain"].contains(&self.scenario.as_str())
            && self.not_tested.is_empty()
            && has(Kind::PushFailover)
            && !has(Kind::PullFailover)
    }

    pub fn has_same_fault(&self, other: &Report) -> bool {
        (&self.scenario, &self.region, &self.peer_region)
            == (&other.scenario, &other.region, &other.peer_region)
    }
}
