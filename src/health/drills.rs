//! Summarizes the stored drill reports for the status: each region's last drill, the checks that
//! have failed and not passed since, the unreadable images, and the overdue drills.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::health::drill_report::Report;
use crate::health::types::{LastDrill, Region};
use crate::model::conditions::{Condition, codes};
use crate::model::drill_checks::{CheckId, Kind, SCRUB_HINT, Subject};

/// The regions and URLs that exist now.
pub(super) struct Subjects<'a> {
    pub regions: &'a [Region],
    /// The URLs that the regions publish, or `None` while some node does not report its own.
    pub urls: Option<BTreeSet<&'a str>>,
}

impl Subjects<'_> {
    /// Returns whether the region that `report` calls `name` is still a member.
    fn has_region(&self, report: &Report, name: &str) -> bool {
        self.regions.iter().any(|it| it.name == name) && !report.newer_regions.contains(name)
    }

    fn may_publish(&self, url: &str) -> bool {
        self.urls.as_ref().is_none_or(|urls| urls.contains(url))
    }

    /// Returns the failed checks of `report` that still need a drill, given the `later` reports.
    fn open_failures<'r>(&self, report: &'r Report, later: &[Report]) -> Vec<&'r CheckId> {
        let mut drilled = [&report.region].into_iter().chain(&report.peer_region);
        if report.passed || !drilled.all(|it| self.has_region(report, it)) {
            return Vec::new();
        }
        let repeats = later.iter().filter(|it| it.has_same_fault(report));
        let repeated = Vec::from_iter(repeats.flat_map(|it| &it.results).map(|it| &it.id));
        let failed = report.results.iter().filter(|it| !it.ok).map(|it| &it.id);
        failed
            .filter(|id| !self.is_settled(report, id, &repeated))
            .collect()
    }

    /// Returns whether the `failed` check needs no further drill, given the checks that were `repeated`
    /// since. If a repetition has failed too, its own report has the warning.
    fn is_settled(&self, report: &Report, failed: &CheckId, repeated: &[&CheckId]) -> bool {
        let of_same_kind = || repeated.iter().filter(|it| it.kind == failed.kind);
        if of_same_kind().any(|it| it.subject_name() == failed.subject_name()) {
            return true;
        }
        match &failed.subject {
            None => false,
            Some(Subject::Region(name)) => !self.has_region(report, name),
            Some(Subject::Url(url)) => !self.may_publish(url),
            // The cluster cannot see such a name disappear, so a published one has to take its place.
            Some(Subject::UnlistedUrl(url)) => {
                !self.may_publish(url)
                    && of_same_kind().any(|it| matches!(it.subject, Some(Subject::Url(_))))
            }
        }
    }
}

fn summarize(report: &Report) -> LastDrill {
    LastDrill {
        id: report.id.clone(),
        scenario: report.scenario.clone(),
        began_ms: report.began_ms,
        passed: report.passed,
        aborted: report.unfinished.is_some() && !report.is_refused(),
        checks_not_tested: report.checks_not_tested(),
    }
}

#[derive(Default)]
pub struct DrillHistory {
    /// The stored drill reports, newest first.
    reports: Vec<Report>,
    /// The regions whose scheduled drill is overdue.
    overdue: BTreeSet<String>,
}

impl DrillHistory {
    /// Takes each report with the regions that have joined since, newest first.
    pub(super) fn read(stored: Vec<(Bytes, BTreeSet<String>)>) -> DrillHistory {
        let reports = stored.into_iter().filter_map(|(report, newer_regions)| {
            let mut report = Report::parse(&report)?;
            report.newer_regions = newer_regions;
            Some(report)
        });
        DrillHistory {
            reports: reports.collect(),
            overdue: BTreeSet::new(),
        }
    }

    pub(super) fn with_overdue(self, overdue: BTreeSet<String>) -> DrillHistory {
        DrillHistory { overdue, ..self }
    }

    /// Returns a warning for each region whose scheduled drill is overdue.
    pub(super) fn overdue(&self) -> Vec<Condition> {
        let warning = |region: &String| {
            let condition = codes::DRILL_OVERDUE.of_cluster(format!(
                "the scheduled drill of region {region} is overdue; see `roadstead drill history`, \
                 or run `roadstead drill unschedule` if drills are no longer scheduled"
            ));
            condition.about(format!("region {region}"))
        };
        self.overdue.iter().map(warning).collect()
    }

    /// Returns a warning if the last drill that read the real images found unreadable ones. Every
    /// account sees it, so it names no image.
    pub(super) fn unreadable_images(&self) -> Option<Condition> {
        let mut reports = self.reports.iter();
        let (id, count) =
            reports.find_map(|report| Some((&report.id, report.unreadable_images()?)))?;
        (count > 0).then(|| {
            codes::DRILL_IMAGES_UNREADABLE.of_cluster(format!(
                "a drill could not read {count} image(s) even before its fault; see `roadstead drill \
                 report {id}`, and repeat a drill after the repair; {SCRUB_HINT}"
            ))
        })
    }

    /// Returns the latest attempt to drill each region, where that attempt was refused.
    pub(super) fn refusals_of(&self, regions: &[Region]) -> BTreeMap<String, LastDrill> {
        let refusal = |region: &Region| {
            let mut reports = self.reports.iter();
            let latest = reports.find(|report| report.targets(&region.name))?;
            latest
                .is_refused()
                .then(|| (region.name.clone(), summarize(latest)))
        };
        regions.iter().filter_map(refusal).collect()
    }

    /// Returns the last drill of each region, or `None` if it has never had one.
    pub(super) fn last_of(&self, regions: &[Region]) -> BTreeMap<String, Option<LastDrill>> {
        let last = |region: &Region| {
            let mut started = self.reports.iter().filter(|report| !report.is_refused());
            let report = started.find(|report| report.targets(&region.name))?;
            Some(summarize(report))
        };
        regions
            .iter()
            .map(|it| (it.name.clone(), last(it)))
            .collect()
    }

    /// Returns a warning for each drill of a member with a failed check that no later drill repeated,
    /// and whose subject still exists.
    pub(super) fn failures(&self, subjects: &Subjects) -> Vec<Condition> {
        let mut conditions = Vec::new();
        for (age, report) in self.reports.iter().enumerate() {
            let (region, scenario, id) = (&report.region, &report.scenario, &report.id);
            let failed = subjects.open_failures(report, &self.reports[..age]);
            let has_failed_images = failed.iter().any(|check| check.kind == Kind::Images);
            let failed =
                BTreeSet::from_iter(failed.iter().map(|it| format!("{:?}", it.to_string())));
            if !failed.is_empty() {
                let mut message = format!(
                    "the {scenario} drill of region {region} failed, and no later one has passed \
                     {}; see `roadstead drill report {id}`, and repeat the drill",
                    Vec::from_iter(failed).join(", ")
                );
                if has_failed_images {
                    message += &format!("; {SCRUB_HINT}");
                }
                let condition = codes::DRILL_FAILED.of_cluster(message);
                conditions.push(condition.about(format!("region {region}")));
            }
        }
        conditions
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::health::tests::three_regions;
    use crate::model::drill_checks::CheckResult;

    const NAME: &str = "https://lb";

    /// Returns a report of a `region-down` drill of r2.
    fn drill(results: &[(CheckId, bool)]) -> Value {
        let failed = results.iter().filter(|(_, ok)| !ok).count();
        let result = |(id, ok)| CheckResult { id, ok };
        json!({
            "scenario": "region-down", "region": "r2", "began_ms": 0, "client_version": "0.8.0",
            "passed": failed == 0, "problems": vec![""; failed],
            "results": Vec::from_iter(results.iter().cloned().map(result)),
        })
    }

    /// Returns a report of 0.7.0 with one check, and with `further` problems.
    fn old_drill(sentence: &str, ok: bool, further: usize) -> Value {
        let problems = usize::from(!ok) + further;
        json!({
            "scenario": "region-down", "region": "r2", "began_ms": 0, "client_version": "0.7.0",
            "passed": problems == 0, "problems": vec![""; problems],
            "checks": [{"what": sentence, "ok": ok}],
        })
    }

    fn with(mut report: Value, field: &str, value: Value) -> Value {
        report[field] = value;
        report
    }

    /// Takes the oldest report first.
    fn history(reports: &[&Value]) -> DrillHistory {
        let stored = reports.iter().enumerate().rev().map(|(n, report)| {
            let report = with((*report).clone(), "id", format!("d-{n}").into());
            (Bytes::from(report.to_string()), BTreeSet::new())
        });
        DrillHistory::read(stored.collect())
    }

    /// Returns the warnings of a cluster of r1 to r3 that publishes `urls`.
    fn warnings(reports: &[&Value], urls: Option<&[&str]>) -> Vec<String> {
        let regions = &three_regions(&[1, 2, 3]).evaluate().regions;
        let urls = urls.map(|urls| urls.iter().copied().collect());
        let conditions = history(reports).failures(&Subjects { regions, urls });
        conditions.into_iter().map(|it| it.message).collect()
    }

    fn pull_failover(url: &str) -> CheckId {
        Kind::PullFailover.of(&Subject::Url(url.to_owned()))
    }

    #[test]
    fn a_failed_check_is_a_warning_until_the_same_check_passes() {
        let failed = drill(&[(pull_failover(NAME), false)]);
        let passed = drill(&[(pull_failover(NAME), true)]);
        let pushes = Kind::PushFailover.of(&Subject::Url(NAME.to_owned()));
        let elsewhere = with(passed.clone(), "region", "r1".into());
        let other_scenario = with(passed.clone(), "scenario", "partition".into());
        let old_client = old_drill("https://lb fails over within 15.0 s", true, 0);
        for (case, later, expected) in [
            ("it fails again", failed.clone(), "d-1"),
            ("not tested", drill(&[(Kind::Drill.into(), true)]), "d-0"),
            ("only pushes pass", drill(&[(pushes, true)]), "d-0"),
            ("0.7.0 judges no pulls", old_client, "d-0"),
            ("another name", drill(&[(pull_failover("x"), true)]), "d-0"),
            ("another region", elsewhere, "d-0"),
            ("another scenario", other_scenario, "d-0"),
        ] {
            let found = warnings(&[&failed, &later], Some(&[NAME]));
            let part =
                format!("\"{NAME} fails over pulls\"; see `roadstead drill report {expected}`");
            assert!(
                found.len() == 1 && found[0].contains(&part),
                "{case}: {found:?}"
            );
        }
        assert_eq!(warnings(&[&failed, &passed], Some(&[NAME])), [""; 0]);
    }

    #[test]
    fn an_unfinished_drill_hides_no_result_and_is_hidden_by_no_pass() {
        let regions = three_regions(&[1, 2, 3]).evaluate().regions;
        let passed = drill(&[(Kind::Drill.into(), true)]);
        let failed = drill(&[(Kind::Drill.into(), false)]);
        let [refused, aborted] = ["refused", "aborted"].map(|reason| {
            let report = with(drill(&[]), "passed", false.into());
            with(report, "unfinished", reason.into())
        });
        let last = |reports: &[&Value]| {
            let history = history(reports);
            let drill = history.last_of(&regions).remove("r2").flatten();
            let has_refusal = history.refusals_of(&regions).contains_key("r2");
            (
                drill.map(|drill| (drill.passed, drill.aborted)),
                has_refusal,
            )
        };
        assert_eq!(last(&[&refused]), (None, true));
        assert_eq!(last(&[&passed, &refused]), (Some((true, false)), true));
        assert_eq!(last(&[&refused, &passed]), (Some((true, false)), false));
        assert_eq!(last(&[&passed, &aborted]), (Some((false, true)), false));
        assert_eq!(warnings(&[&refused, &aborted], None), [""; 0]);
        assert_eq!(warnings(&[&failed, &refused, &aborted], None).len(), 1);
    }

    #[test]
    fn a_warning_ends_with_its_region_or_url() {
        let of_name = drill(&[(pull_failover(NAME), false)]);
        assert_eq!(warnings(&[&of_name], Some(&["https://other"])), [""; 0]);
        assert_eq!(warnings(&[&of_name], None).len(), 1, "a node is silent");
        let of_target = with(of_name, "region", "r4".into());
        assert_eq!(warnings(&[&of_target], Some(&[NAME])), [""; 0]);
        for (region, count) in [("r3", 1), ("r4", 0)] {
            let new = drill(&[(Kind::Pushes.in_region(region), false)]);
            let old = old_drill(&format!("{region} serves pushes within 15.0 s"), false, 0);
            for report in [new, old] {
                assert_eq!(warnings(&[&report], Some(&[])).len(), count, "{report}");
            }
        }
    }

    #[test]
    fn the_failure_of_an_unlisted_name_lasts_until_a_published_one_takes_its_place() {
        let unlisted = |url: &str| Kind::PullFailover.of(&Subject::UnlistedUrl(url.to_owned()));
        let failed = drill(&[(unlisted("https://trial"), false)]);
        let other = drill(&[(unlisted("https://other"), true)]);
        let published = drill(&[(pull_failover(NAME), true)]);
        assert_eq!(warnings(&[&failed, &other], Some(&[NAME])).len(), 1);
        assert_eq!(warnings(&[&failed, &published], Some(&[NAME])), [""; 0]);
        let both = [NAME, "https://trial"];
        assert_eq!(warnings(&[&failed, &published], Some(&both)).len(), 1);
    }

    #[test]
    fn the_failures_in_reports_of_earlier_releases_can_be_cleared() {
        let sentence = "https://lb fails over within 15.0 s";
        let pushes = Kind::PushFailover.of(&Subject::Url(NAME.to_owned()));
        let passed = drill(&[(pushes, true), (Kind::Drill.into(), true)]);
        for (case, failed) in [
            ("a failed check", old_drill(sentence, false, 0)),
            ("a problem without a check", old_drill(sentence, true, 1)),
            ("an unknown check", old_drill("a new sentence", false, 0)),
        ] {
            assert_eq!(warnings(&[&failed], Some(&[NAME])).len(), 1, "{case}");
            let found = warnings(&[&failed, &passed], Some(&[NAME]));
            assert_eq!(found, [""; 0], "{case}");
        }
        let (failed, passed) = (old_drill(sentence, false, 0), old_drill(sentence, true, 0));
        assert_eq!(warnings(&[&failed, &passed], Some(&[NAME])), [""; 0]);
        let unproven = with(passed, "client_version", Value::Null);
        assert_eq!(warnings(&[&failed, &unproven], Some(&[NAME])).len(), 1);
    }

    #[test]
    fn the_last_drill_counts_what_it_did_not_measure_as_not_tested() {
        let regions = three_regions(&[1, 2, 3]).evaluate().regions;
        let whole = drill(&[(Kind::Drill.into(), true)]);
        let partly = with(whole.clone(), "unmeasured_regions", json!(["r3"]));
        let last = history(&[&whole, &partly]).last_of(&regions);
        let summary = |it: &LastDrill| (it.id.clone(), it.checks_not_tested);
        let found = Vec::from_iter(last.values().map(|it| it.as_ref().map(summary)));
        assert_eq!(found, [None, Some(("d-1".to_owned(), 1)), None]);
        let old = old_drill("https://lb fails over within 15.0 s", true, 0);
        let last = history(&[&old]).last_of(&regions).remove("r2").flatten();
        assert_eq!(last.unwrap().checks_not_tested, 1, "0.7.0 judges no pulls");
    }

    #[test]
    fn unreadable_images_are_a_warning_until_a_drill_finds_none() {
        let without_images = drill(&[(Kind::Drill.into(), true)]);
        let [found, unknown, none] = [Some(2), None, Some(0)].map(|count| {
            let images = json!({"unreadable": count, "failures": [{"image": "payroll/app:v1"}]});
            with(without_images.clone(), "images", images)
        });
        let warning = history(&[&found, &unknown, &without_images]).unreadable_images();
        let message = warning.unwrap().message;
        for part in ["2 image(s)", "drill report d-0", SCRUB_HINT] {
            assert!(message.contains(part), "{message}");
        }
        assert!(!message.contains("payroll"), "{message}");
        assert!(history(&[&found, &none]).unreadable_images().is_none());
    }

    #[test]
    fn only_the_warning_about_failed_images_recommends_an_integrity_check() {
        for (kind, expected) in [(Kind::Images, true), (Kind::Pushes, false)] {
            let found = warnings(&[&drill(&[(kind.in_region("r1"), false)])], None);
            assert_eq!(found[0].contains(SCRUB_HINT), expected, "{found:?}");
        }
    }

    #[test]
    fn a_new_region_inherits_no_result_from_a_removed_one_of_its_name() {
        let regions = &three_regions(&[1, 2, 3]).evaluate().regions;
        let failed = drill(&[(Kind::Pushes.in_region("r3"), false)]);
        for (newer, expected) in [("r1", (1, true)), ("r2", (0, false)), ("r3", (0, true))] {
            let mut history = history(&[&failed]);
            history.reports[0].newer_regions.insert(newer.to_owned());
            let warnings = history.failures(&Subjects {
                regions,
                urls: None,
            });
            let has_drill = history.last_of(regions)["r2"].is_some();
            assert_eq!((warnings.len(), has_drill), expected, "{newer}");
        }
    }
}
