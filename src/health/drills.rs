//! Summarizes the stored drill reports for the status: each region's last drill, and the checks that
//! have failed and not passed since.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::health::types::{LastDrill, Region};
use crate::model::conditions::{Condition, codes};

/// The name of the check of a drill's own limits and of its lost pushes, which every drill makes.
const LIMITS: &str = "pushes and pulls stay within the limits";

/// The parts of a report that the status needs. Every release has stored those without a default.
#[derive(Deserialize)]
struct Report {
    id: String,
    scenario: String,
    region: String,
    #[serde(default)]
    peer_region: Option<String>,
    began_ms: u64,
    passed: bool,
    problems: Vec<IgnoredAny>,
    #[serde(default)]
    checks: Vec<Check>,
    #[serde(default)]
    not_tested: Vec<IgnoredAny>,
    #[serde(default)]
    client_version: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Check {
    what: String,
    ok: bool,
}

impl Report {
    /// Returns whether `check` may have passed without being tested. Clients up to 0.6.0 pass the
    /// failover of a name that never led to the region.
    fn is_unproven(&self, check: &Check) -> bool {
        self.client_version.is_none() && check.ok && check.what.contains(" fails over within ")
    }

    /// Returns the name of each check that was made, and whether it passed.
    fn results(&self) -> impl Iterator<Item = (&str, bool)> {
        // Each failed check is one of the problems.
        let failed = self.checks.iter().filter(|it| !it.ok).count();
        let is_within_limits = self.passed || failed > 0 && self.problems.len() == failed;
        // A later drill may set another time limit for the same check.
        let proven = self.checks.iter().filter(|it| !self.is_unproven(it));
        let checks = proven.map(|it| {
            let name = it.what.split_once(" within ").map(|(name, _)| name);
            (name.unwrap_or(&it.what), it.ok)
        });
        checks.chain([(LIMITS, is_within_limits)])
    }
}

/// The stored drill reports, newest first.
#[derive(Default)]
pub struct DrillHistory(Vec<Report>);

impl DrillHistory {
    /// Skips the reports that do not parse, since a later release may have written them.
    pub(super) fn read(stored: &[Bytes]) -> DrillHistory {
        let reports = stored.iter().flat_map(|it| serde_json::from_slice(it));
        DrillHistory(reports.collect())
    }

    /// Returns the last drill of each region, or `None` if it has never had one.
    pub(super) fn last_of(&self, regions: &[Region]) -> BTreeMap<String, Option<LastDrill>> {
        let last = |region: &Region| {
            let report = self.0.iter().find(|it| it.region == region.name)?;
            let unproven = report.checks.iter().filter(|it| report.is_unproven(it));
            Some(LastDrill {
                id: report.id.clone(),
                scenario: report.scenario.clone(),
                began_ms: report.began_ms,
                passed: report.passed,
                checks_not_tested: report.not_tested.len() + unproven.count(),
            })
        };
        regions
            .iter()
            .map(|it| (it.name.clone(), last(it)))
            .collect()
    }

    /// Returns a warning for each drill of a member with a failed check that no later drill repeated.
    pub(super) fn failures(&self, regions: &[Region]) -> Vec<Condition> {
        let is_member = |name: &String| regions.iter().any(|it| it.name == *name);
        let (mut decided, mut conditions) = (BTreeSet::new(), Vec::new());
        for report in &self.0 {
            let (region, scenario, id) = (&report.region, &report.scenario, &report.id);
            let failed = report.results().filter(|(name, ok)| {
                decided.insert((region, &report.peer_region, scenario, *name)) && !ok
            });
            let failed = Vec::from_iter(failed.map(|(name, _)| format!("{name:?}"))).join(", ");
            if !failed.is_empty() && is_member(region) && report.peer_region.iter().all(is_member) {
                let message = format!(
                    "the {scenario} drill of region {region} failed, and no later one has passed \
                     {failed}; see `roadstead drill report {id}`, and repeat the drill"
                );
                let condition = codes::DRILL_FAILED.of_cluster(message);
                conditions.push(condition.about(format!("region {region}")));
            }
        }
        conditions
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::health::tests::three_regions;

    /// Takes the oldest drill first, each with its scenario, its region, the result of a failover
    /// check, and whether it exceeded a limit.
    fn history(drills: &[(&str, &str, Option<bool>, bool)]) -> DrillHistory {
        let reports = drills.iter().enumerate().rev().map(|(n, drill)| {
            let (scenario, region, fails_over, exceeds) = *drill;
            let check = |ok| json!({"what": format!("lb fails over within {n} s"), "ok": ok});
            let problems = usize::from(fails_over == Some(false)) + usize::from(exceeds);
            let report = json!({
                "id": format!("d-{n}"), "scenario": scenario, "region": region, "began_ms": n,
                "passed": problems == 0, "problems": vec![""; problems],
                "checks": Vec::from_iter(fails_over.map(check)), "client_version": "0.7.0",
            });
            Bytes::from(report.to_string())
        });
        DrillHistory::read(&Vec::from_iter(reports))
    }

    #[test]
    fn a_failed_check_is_a_warning_until_the_same_check_passes() {
        let regions = three_regions(&[1, 2, 3]).evaluate().regions;
        let failed = ("region-down", "r2", Some(false), true);
        for (later, expected) in [
            (("region-down", "r2", Some(true), false), vec![]),
            (
                ("region-down", "r2", None, false),
                vec!["passed \"lb fails over\";"],
            ),
            (("region-down", "r2", Some(true), true), vec!["d-1"]),
            (("region-down", "r1", Some(true), false), vec!["d-0"]),
            (("leader-move", "r2", None, false), vec![LIMITS]),
            (("region-down", "removed", Some(false), false), vec!["d-0"]),
        ] {
            let warnings = history(&[failed, later]).failures(&regions);
            assert_eq!(warnings.len(), expected.len(), "{later:?}: {warnings:?}");
            for (warning, part) in warnings.iter().zip(expected) {
                assert!(warning.message.contains(part), "{later:?}: {warning:?}");
            }
        }
        let mut by_old_client = history(&[failed, ("region-down", "r2", Some(true), false)]);
        by_old_client.0[0].client_version = None;
        assert_eq!(by_old_client.failures(&regions).len(), 1);
        let last = history(&[failed, ("leader-move", "r2", None, false)]).last_of(&regions);
        let ids = Vec::from_iter(last.values().map(|it| it.as_ref().map(|it| &*it.id)));
        assert_eq!(ids, [None, Some("d-1"), None]);
    }
}
