//! Unattended drills: the order of the regions, and the stricter preconditions.

use std::collections::BTreeSet;

use crate::api::types::{DrillCheck, DrillReport, Region, Status, Unfinished};
use crate::model::rollout::{Phase, Rollout};

/// Replays `reports`, which has the newest first, on a queue of the data regions in the order of their
/// names. Uses only their order, because their times come from the clients' clocks.
///
/// A completed drill moves its region to the back. So does an abort, except for the first one since the
/// region's last completed drill. A refusal has no effect, so the next run tries that region first again.
pub fn queue<'a>(regions: &'a [Region], reports: &[DrillReport]) -> Vec<&'a str> {
    let candidates = regions
        .iter()
        .filter(|region| region.role.serves_registry());
    let mut queue = Vec::from_iter(candidates.map(|region| region.name.as_str()));
    queue.sort_unstable();
    let mut missed = BTreeSet::new();
    for report in reports
        .iter()
        .rev()
        .filter(|report| !report.predates_region)
    {
        let region = report.region.as_str();
        let Some(position) = queue.iter().position(|name| *name == region) else {
            continue;
        };
        let ends_turn = match report.unfinished {
            None => {
                missed.remove(region);
                true
            }
            Some(Unfinished::Aborted) => !missed.insert(region),
            Some(Unfinished::Refused) => false,
        };
        if ends_turn {
            queue[position..].rotate_left(1);
        }
    }
    queue
}

/// Returns the checks that replace an operator's judgment. The cluster itself refuses every drill
/// beside another drill, maintenance or a region's turn in a rollout.
pub fn checks(status: &Status, rollouts: &[Rollout]) -> [DrillCheck; 2] {
    let unfinished = rollouts
        .iter()
        .filter(|rollout| rollout.phase != Phase::Accepted);
    let mut changes = BTreeSet::from_iter(
        unfinished.map(|rollout| format!("{} has not accepted its last rollout", rollout.region)),
    );
    let mut releases = BTreeSet::from_iter(status.regions.iter().map(|region| &region.version));
    releases.retain(|release| !release.is_empty());
    if releases.len() > 1 {
        changes.insert("the regions run different releases".to_owned());
    }
    [
        DrillCheck {
            what: "the cluster is healthy".to_owned(),
            ok: status.healthy,
            detail: status.reasons.join("; "),
        },
        DrillCheck {
            what: "no rollout or upgrade is in progress".to_owned(),
            ok: changes.is_empty(),
            detail: Vec::from_iter(changes).join("; "),
        },
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::admin::sample_status;
    use crate::model::topology::Role;

    fn three_regions() -> Status {
        let voter = |name: &str| Region {
            name: name.to_owned(),
            role: Role::Voter,
            ..sample_status().regions.remove(0)
        };
        Status {
            healthy: true,
            regions: ["r1", "r2", "r3"].map(voter).into(),
            ..sample_status()
        }
    }

    fn next_in_turn<'a>(regions: &'a [Region], reports: &[DrillReport]) -> Option<&'a str> {
        queue(regions, reports).first().copied()
    }

    fn report(region: &str, unfinished: Option<&str>) -> DrillReport {
        let report = json!({
            "id": "d-1", "scenario": "region-down", "region": region, "began_ms": 0, "seconds": 1,
            "passed": false, "problems": [], "write_outage_ms": 0, "write_outage_limit_ms": 0,
            "timeline": [], "regions": [], "unfinished": unfinished,
        });
        serde_json::from_value(report).unwrap()
    }

    #[test]
    fn the_data_region_with_the_oldest_completed_drill_is_next() {
        let mut regions = three_regions().regions;
        let mut reports = Vec::new();
        for expected in ["r1", "r2", "r3", "r1"] {
            for unfinished in [Some("refused"), None] {
                assert_eq!(next_in_turn(&regions, &reports), Some(expected));
                reports.insert(0, report(expected, unfinished));
            }
        }
        regions[1].role = Role::Witness;
        assert_eq!(next_in_turn(&regions, &reports), Some("r3"));
    }

    #[test]
    fn a_region_whose_drills_are_always_aborted_holds_up_no_other() {
        let regions = three_regions().regions;
        let mut reports = Vec::new();
        for expected in ["r1", "r2", "r2", "r3", "r1", "r2", "r3", "r1", "r2"] {
            assert_eq!(next_in_turn(&regions, &reports), Some(expected));
            reports.insert(0, report(expected, (expected == "r2").then_some("aborted")));
        }
    }

    #[test]
    fn a_refused_region_stays_first() {
        let regions = three_regions().regions;
        let mut reports = vec![report("r1", Some("refused")); 3];
        reports.insert(0, report("r2", None));
        assert_eq!(queue(&regions, &reports), ["r1", "r3", "r2"]);
    }

    #[test]
    fn the_drill_of_a_removed_region_does_not_count_for_its_successor() {
        let regions = three_regions().regions;
        let former = DrillReport {
            predates_region: true,
            ..report("r1", None)
        };
        assert_eq!(next_in_turn(&regions, &[former]), Some("r1"));
    }

    #[test]
    fn a_refusal_out_of_turn_does_not_delay_its_region() {
        let refused = || report("r2", Some("refused"));
        let reports = [report("r1", None), refused(), refused()];
        let regions = three_regions().regions;
        assert_eq!(next_in_turn(&regions, &reports), Some("r2"));
    }

    #[test]
    fn a_scheduled_drill_needs_a_healthy_cluster_without_a_rollout() {
        let results =
            |status: &Status, rollouts: &[Rollout]| checks(status, rollouts).map(|check| check.ok);
        let mut status = three_regions();
        for phase in [Phase::Accepted, Phase::Verifying, Phase::Failed] {
            let rollout = Rollout {
                phase,
                ..Rollout::default()
            };
            let expected = [true, phase == Phase::Accepted];
            assert_eq!(results(&status, &[rollout]), expected);
        }
        status.regions[0].version = "0.1.0".to_owned();
        status.regions[1].version = "0.2.0".to_owned();
        assert_eq!(results(&status, &[]), [true, false]);
        status.healthy = false;
        assert_eq!(results(&status, &[]), [false, false]);
    }
}
