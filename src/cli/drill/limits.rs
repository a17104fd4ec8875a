//! Compares the pushes and pulls at each address with the limits of a drill. Performs no I/O.
//!
//! Invariant: an address passes only if it was seen to serve requests late in the fault. A drill
//! that is shorter than `--max-write-outage` would otherwise pass without a single success.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::types::{DrillPlan, DrillRegion};
use crate::cli::drill::guarantees::{Checks, TOO_SHORT_HINT, seconds};
use crate::cli::drill::image_probe::{Attempt, Operation};
use crate::cli::drill::probe::{Measurements, is_expected};
use crate::cli::drill::shared_name::check_failover;
use crate::model::drill_checks::Kind;
use crate::util::clock::milliseconds;

/// The limits of a drill whose fault has started.
pub struct Limits<'a> {
    pub plan: &'a DrillPlan,
    pub max_outage: Duration,
    pub max_pull_errors: u64,
    /// When the probes started.
    pub began: Instant,
    pub fault_start: Instant,
}

/// How a fault and the probes ended.
pub struct Ending {
    pub fault_end: Instant,
    /// Whether the drill lifted the fault early.
    pub is_early: bool,
    pub probes_end: Instant,
}

impl Limits<'_> {
    /// Returns the longest gap between acknowledged pushes, including before the first and after
    /// the last.
    fn longest_outage(&self, measured: &Measurements, now: Instant) -> Duration {
        let acknowledged = measured.of(Operation::Push).filter(|it| it.error.is_none());
        let ends = acknowledged.map(|it| it.ended.max(self.began));
        let times = Vec::from_iter([self.began].into_iter().chain(ends).chain([now]));
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or_default()
    }

    /// Returns the failed pulls that count toward `--max-pull-errors`. A shared name has as much time
    /// to resume its pulls as its pushes.
    fn counted_errors<'m>(&self, measured: &'m Measurements) -> Vec<&'m Attempt> {
        let counts = |it: &&Attempt| {
            let is_late = it.ended - self.fault_start > self.max_outage;
            it.error.is_some() && (is_late || !measured.server.is_shared())
        };
        measured.of(Operation::Pull).filter(counts).collect()
    }

    fn has_too_many_errors(&self, all: &[&Measurements]) -> bool {
        let counts = all.iter().map(|it| self.counted_errors(it).len() as u64);
        counts.sum::<u64>() > self.max_pull_errors
    }

    fn expects(&self, operation: Operation, measured: &Measurements) -> bool {
        is_expected(operation, &measured.server, self.plan)
    }

    /// Describes a limit that is already exceeded, so that the fault should end.
    pub fn breach(&self, all: &[&Measurements], now: Instant) -> Option<String> {
        let mut pushing = all.iter().filter(|it| self.expects(Operation::Push, it));
        match pushing.find(|it| self.longest_outage(it, now) > self.max_outage) {
            Some(stuck) => Some(format!(
                "pushes to {} exceeded `--max-write-outage`",
                stuck.server.subject.name()
            )),
            None => (self.has_too_many_errors(all))
                .then(|| "failed pulls exceeded `--max-pull-errors`".to_owned()),
        }
    }

    /// Adds the checks of the pushes and pulls at every address that must serve them.
    pub fn judge(&self, checks: &mut Checks, all: &[&Measurements], ending: &Ending) {
        let fault = self.fault_start..ending.fault_end;
        let has_too_many_errors = self.has_too_many_errors(all);
        for measured in all {
            let server = &measured.server;
            // Returns `None` if a fault that ended early left no time for a success.
            let evidence = |operation| match require_late_success(measured, operation, &fault) {
                Err(_) if ending.is_early => None,
                result => Some(result),
            };
            let accepts_pushes = self.expects(Operation::Push, measured);
            if accepts_pushes {
                let outcome = self.exceeded_outage(measured, ending.probes_end).map(Err);
                if let Some(outcome) = outcome.or_else(|| evidence(Operation::Push)) {
                    checks.record(Kind::Pushes.of(&server.subject), outcome);
                }
            }
            if self.expects(Operation::Pull, measured) {
                let errors = self
                    .describe_errors(measured)
                    .filter(|_| has_too_many_errors);
                let id = Kind::Pulls.of(&server.subject);
                match errors.map(Err).or_else(|| evidence(Operation::Pull)) {
                    // The table of the report shows all that there is to say about such an address.
                    Some(outcome) if accepts_pushes && !server.is_shared() => {
                        checks.record(id, outcome);
                    }
                    Some(outcome) => {
                        checks.add(id, outcome.map(|()| self.describe_pulls(measured)))
                    }
                    None => {}
                }
            }
            if server.is_shared() {
                check_failover(checks, measured, self.plan, &fault, self.max_outage);
            }
        }
    }

    fn exceeded_outage(&self, measured: &Measurements, end: Instant) -> Option<String> {
        let outage = self.longest_outage(measured, end);
        (outage > self.max_outage).then(|| {
            let (outage, limit) = (seconds(outage), seconds(self.max_outage));
            format!("no push was acknowledged for {outage} (limit {limit})")
        })
    }

    fn describe_errors(&self, measured: &Measurements) -> Option<String> {
        let errors = self.counted_errors(measured);
        let last = errors.last()?.error.as_ref()?;
        let period = match measured.server.is_shared() {
            true => format!(" later than {} into the fault", seconds(self.max_outage)),
            false => String::new(),
        };
        Some(format!("{} pull(s) failed{period}: {last}", errors.len()))
    }

    fn describe_pulls(&self, measured: &Measurements) -> String {
        let pulls = measured.of(Operation::Pull);
        let mut failed = pulls.clone().filter(|it| it.error.is_some());
        let counts = format!("{} of {} failed", failed.clone().count(), pulls.count());
        match failed.next_back() {
            Some(last) => {
                let delay = seconds(last.ended - self.fault_start);
                format!("{counts}, the last after {delay}")
            }
            None => counts,
        }
    }

    /// Returns a row for each address that must accept pushes. `missing` has the digests that some
    /// region lacks.
    pub fn rows(
        &self,
        all: &[&Measurements],
        ending: &Ending,
        missing: &BTreeSet<&str>,
    ) -> Vec<DrillRegion> {
        let row = |measured: &&Measurements| {
            let failed = |operation| measured.of(operation).filter(|it| it.error.is_some());
            let pushes = measured.acknowledged.iter();
            DrillRegion {
                region: measured.server.subject.name().to_owned(),
                pushes: pushes.len() as u64,
                failed_pushes: failed(Operation::Push).count() as u64,
                longest_outage_ms: milliseconds(self.longest_outage(measured, ending.probes_end)),
                pulls: measured.of(Operation::Pull).count() as u64,
                failed_pulls: failed(Operation::Pull).count() as u64,
                lost_pushes: pushes.filter(|it| missing.contains(it.as_str())).count() as u64,
            }
        };
        let pushing = all.iter().filter(|it| self.expects(Operation::Push, it));
        pushing.map(row).collect()
    }
}

/// Requires a success that lies within `fault`, and ends in its second half. An earlier one may have
/// been served before the fault took effect.
fn require_late_success(
    measured: &Measurements,
    operation: Operation,
    fault: &Range<Instant>,
) -> Result<(), String> {
    let second_half = fault.start + (fault.end - fault.start) / 2..fault.end;
    let mut attempts = measured.of(operation);
    let is_evidence = |it: &Attempt| {
        it.error.is_none() && it.started >= fault.start && second_half.contains(&it.ended)
    };
    if attempts.clone().any(is_evidence) {
        return Ok(());
    }
    let error = attempts.rfind(|it| it.error.is_some() && fault.contains(&it.started));
    let error = error.and_then(|it| it.error.as_ref());
    Err(format!(
        "none succeeded in the second half of the fault{}; {TOO_SHORT_HINT}",
        error.map_or_else(String::new, |error| format!(" ({error})"))
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::Scenario;
    use crate::cli::drill::servers::Server;
    use crate::model::drill_checks::Subject;

    /// Histories with one attempt per second. The digit is the region that served it, and `-` is a
    /// failure. The fault in r1 starts after two of them, and lasts for ten.
    const MOVES: &str = "11--2222222211";
    const STOPS: &str = "11----------11";
    const STAYS: &str = "11111111111111";
    const ELSEWHERE: &str = "22222222222222";

    /// Returns the kinds that failed and the number of checks that were not tested.
    fn judge(
        scenario: Scenario,
        server: Server,
        histories: (&str, &str),
        max_outage: u64,
    ) -> (Vec<Kind>, usize) {
        judge_plan(&plan_of(scenario), server, histories, max_outage)
    }

    fn plan_of(scenario: Scenario) -> DrillPlan {
        DrillPlan {
            scenario,
            region: "r1".to_owned(),
            peer_region: None,
            bytes_per_second: None,
            seconds: 10,
            stops_pushes: false,
            checks: Vec::new(),
        }
    }

    fn judge_plan(
        plan: &DrillPlan,
        server: Server,
        (pushes, pulls): (&str, &str),
        max_outage: u64,
    ) -> (Vec<Kind>, usize) {
        let began = Instant::now();
        let at = |second: usize| began + Duration::from_secs(second as u64);
        let mut attempts = Vec::new();
        for (operation, history) in [(Operation::Push, pushes), (Operation::Pull, pulls)] {
            attempts.extend(history.chars().enumerate().map(|(second, c)| Attempt {
                operation,
                region: format!("r{c}"),
                origin: String::new(),
                started: at(second),
                ended: at(second) + Duration::from_millis(100),
                error: (c == '-').then(|| "503".to_owned()),
            }));
        }
        let measured = Measurements {
            server,
            attempts,
            acknowledged: Vec::new(),
        };
        let limits = Limits {
            plan,
            max_outage: Duration::from_secs(max_outage),
            max_pull_errors: 0,
            began,
            fault_start: at(2),
        };
        let ending = Ending {
            fault_end: at(12),
            is_early: false,
            probes_end: at(14),
        };
        let mut checks = Checks::default();
        limits.judge(&mut checks, &[&measured], &ending);
        let failed = checks.results.iter().filter(|it| !it.ok);
        let failed = Vec::from_iter(failed.map(|it| it.id.kind));
        assert_eq!(failed.len(), checks.problems.len());
        (failed, checks.not_tested.len())
    }

    fn name() -> Server {
        Server {
            subject: Subject::Url("https://lb".to_owned()),
            ..Server::of_region("https://lb", "r1")
        }
    }

    #[test]
    fn a_shared_name_must_move_exactly_the_requests_that_the_fault_stops() {
        use Kind::{PullFailover, Pulls, PushFailover, Pushes};
        use Scenario::{LeaderMove, Partition, RegionDown, RegionDrain, SlowLink, StalledDisk};
        for (scenario, histories, expected) in [
            (RegionDown, (MOVES, MOVES), vec![]),
            (RegionDown, (MOVES, STOPS), vec![Pulls, PullFailover]),
            (RegionDown, (STOPS, MOVES), vec![Pushes, PushFailover]),
            (RegionDrain, (MOVES, STAYS), vec![PullFailover]),
            (RegionDrain, (STAYS, MOVES), vec![PushFailover]),
            (Partition, (MOVES, STAYS), vec![]),
            (Partition, (MOVES, STOPS), vec![Pulls]),
            (StalledDisk, (MOVES, STAYS), vec![]),
            (StalledDisk, (STOPS, MOVES), vec![Pushes, PushFailover]),
            (LeaderMove, (STAYS, STAYS), vec![]),
            (SlowLink, (STAYS, STOPS), vec![Pulls]),
        ] {
            // The limit outlasts the fault, as in the guide's first example.
            let found = judge(scenario, name(), histories, 15);
            assert_eq!(found, (expected, 0), "{scenario:?} {histories:?}");
        }
    }

    #[test]
    fn pulls_through_a_shared_name_may_fail_only_until_the_limit() {
        let failed = |pulls| judge(Scenario::RegionDown, name(), (MOVES, pulls), 4).0;
        assert_eq!(failed("11---222222211"), []);
        assert_eq!(failed("11-----2222211"), [Kind::Pulls, Kind::PullFailover]);
        assert_eq!(failed("11--22222222-1"), [Kind::Pulls], "returns too early");
    }

    #[test]
    fn a_failover_is_not_tested_only_if_the_name_was_seen_to_lead_elsewhere() {
        let result = |pushes| judge(Scenario::RegionDown, name(), (pushes, MOVES), 15);
        assert_eq!(result(ELSEWHERE), (vec![], 1));
        assert_eq!(result("22--2222222222"), (vec![], 1), "an election");
        assert_eq!(result("21---232323211"), (vec![], 0));
        for (pushes, case) in [
            ("13-23-23-23-23", "round robin without health checks"),
            ("23-23-23-23-23", "the same, never seen in the region"),
            ("11-------22211", "too few to tell"),
        ] {
            assert_eq!(result(pushes), (vec![Kind::PushFailover], 0), "{case}");
        }
    }

    #[test]
    fn a_region_is_judged_on_the_requests_that_it_must_survive() {
        let failed = |scenario, region, histories| {
            judge(scenario, Server::of_region("url", region), histories, 15).0
        };
        let down = Scenario::RegionDown;
        assert_eq!(failed(down, "r1", (STOPS, STOPS)), []);
        assert_eq!(failed(Scenario::Partition, "r1", (STOPS, STAYS)), []);
        assert_eq!(
            failed(Scenario::Partition, "r1", (STOPS, STOPS)),
            [Kind::Pulls]
        );
        assert_eq!(failed(down, "r2", (MOVES, MOVES)), [Kind::Pulls]);
        let only_at_first = "222---------22";
        assert_eq!(
            failed(down, "r2", (only_at_first, ELSEWHERE)),
            [Kind::Pushes]
        );
    }

    #[test]
    fn the_longest_outage_includes_the_first_and_the_final_gap() {
        let failed = |pushes| {
            let region = Server::of_region("url", "r2");
            judge(Scenario::LeaderMove, region, (pushes, ELSEWHERE), 3).0
        };
        assert_eq!(failed("22--2222222222"), []);
        for pushes in ["22---222222222", "----2222222222", "2222222222"] {
            assert_eq!(failed(pushes), [Kind::Pushes], "{pushes}");
        }
    }

    #[test]
    fn a_drill_that_stops_pushes_still_requires_pulls() {
        let plan = DrillPlan {
            stops_pushes: true,
            ..plan_of(Scenario::RegionDown)
        };
        let failed = |server, pulls| judge_plan(&plan, server, (STOPS, pulls), 4).0;
        let survivor = || Server::of_region("url", "r2");
        assert_eq!(failed(survivor(), ELSEWHERE), []);
        assert_eq!(failed(survivor(), STOPS), [Kind::Pulls]);
        assert_eq!(failed(name(), MOVES), []);
        assert_eq!(failed(name(), STOPS), [Kind::Pulls, Kind::PullFailover]);
    }
}
