//! Decides whether a rollout of the Helm chart has left a region worse than before. Performs no
//! I/O.
//!
//! A *revision* identifies a region's Pod template and network resources. A *turn* is a short
//! maintenance that lets one region change to a revision. Times are seconds since the Unix epoch.
//!
//! Each node remembers the checks that it passes, its *baseline*. After a change of revision, a
//! failing check from the baseline is a *regression*. The node accepts the revision once it has run
//! for a settling time without regressions. Checks that failed before the change are ignored, so
//! that an existing problem cannot block its own repair. A revision whose regressions may still end
//! by themselves is *slow*: it keeps the other regions waiting, but has not failed yet.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::rollout_checks::{Check, CheckSet, Outcome, Results};

/// How long the checks must pass after a change that affects only the Pods.
const POD_SETTLE_SECONDS: u64 = 10;
/// How long the checks must pass after a network change, which gateways and load balancers apply
/// with a delay.
const NETWORK_SETTLE_SECONDS: u64 = 30;
/// A revision that has a regression this long after it appeared is reported as failed or slow. It is
/// still accepted if the checks pass later.
const VERIFY_SECONDS: u64 = 45;
/// A revision that is not accepted within this time is reported as failed. That allows for a load
/// balancer that registers a Pod in minutes, and covers a node that keeps restarting.
const MAX_VERIFY_SECONDS: u64 = 600;
/// A check that fails for this long between rollouts is removed from the baseline.
const EXCUSE_SECONDS: u64 = 30;
/// Replaces `EXCUSE_SECONDS` for the checks of the network. A route or Service that changes without a
/// turn breaks before the kubelet delivers its revision, and the check must stay in the baseline
/// until then.
const NETWORK_EXCUSE_SECONDS: u64 = 150;
/// The number of reasons in each list of a [`Rollout`], which travels between nodes in a header.
const MAX_REASONS: usize = 6;
/// The number of values of `restarts.skipTurn` that a node remembers as used.
const MAX_USED_SKIPS: usize = 32;
/// After this many turns in which a revision did not arrive, Kubernetes is assumed to reject it.
pub const MAX_UNUSED_TURNS: u32 = 3;
/// How long a rejected revision gets no further turn, so that its retries do not keep draining the
/// region.
pub const REJECTION_SECONDS: u64 = 600;

/// Joins the hashes of the Pod template and of the network resources, as the chart does.
pub fn revision(pods: &str, network: &str) -> String {
    format!("{pods:.8}-{network:.8}")
}

/// Returns the maintenance ID of a turn.
pub fn turn_id(region: &str, revision: &str) -> String {
    format!("turn/{region}/{revision}")
}

/// Returns the revision of the maintenance `id`, if that is a turn of `region`.
pub fn turn_revision<'a>(id: &'a str, region: &str) -> Option<&'a str> {
    id.strip_prefix(&turn_id(region, ""))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "RolloutPhase")]
pub enum Phase {
    #[default]
    Verifying,
    Accepted,
    Failed,
}

/// The result of the last Helm rollout on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Rollout {
    pub region: String,
    pub revision: String,
    pub phase: Phase,
    /// The problems that the region did not have before.
    pub regressions: Vec<String>,
    /// Why some checks could not judge the revision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_tested: Vec<String>,
    /// Whether the verification takes longer than usual, but the region may still be starting or
    /// being registered by a load balancer.
    #[serde(default)]
    pub is_slow: bool,
    /// When the revision replaced another, in seconds since the Unix epoch, or 0 if that is unknown.
    #[serde(default)]
    pub since: u64,
}

impl Rollout {
    /// Returns whether the rollout has failed or is slow, so that a change may be its repair.
    pub fn may_need_repair(&self) -> bool {
        self.phase == Phase::Failed || self.is_slow
    }

    /// Describes the failure, if the rollout has failed with a known regression.
    pub fn failure(&self) -> Option<String> {
        let Rollout {
            region, revision, ..
        } = self;
        (self.phase == Phase::Failed && !self.regressions.is_empty()).then(|| {
            let reasons = self.regressions.join("; ");
            format!(
                "the rollout of {region}@{revision} failed: {reasons}; correct or revert that \
                 change"
            )
        })
    }
}

/// A node's report to its region's hook, which needs neither a quorum nor a working route to read it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub rollout: Rollout,
    /// Whether a regression affects more than the connections between regions.
    pub harms_clients: bool,
    /// How long the node has seen no sign that the cluster can commit a write.
    pub seconds_without_writes: u64,
    /// Whether a log entry has stopped all writes.
    pub is_halted: bool,
    /// The revision whose turns keep going unused.
    pub rejected: Option<String>,
    pub regions: BTreeMap<String, Endpoint>,
    /// Whether the region's own URL does not respond to the node, so that routes cannot be checked.
    pub lacks_url: bool,
    /// Whether the registry listener uses TLS, which keeps the hook from calling it by plain HTTP.
    pub has_tls: bool,
    /// The values of `restarts.skipTurn` whose revisions have run on this node.
    pub used_skips: Vec<String>,
}

impl NodeReport {
    /// Returns whether the next region may change in a cluster without writes. A failure that
    /// affects only the connections between regions does not stop the others, because those
    /// connections may recover only when all regions have changed.
    pub fn lets_others_proceed(&self) -> bool {
        !self.harms_clients && (self.rollout.phase != Phase::Verifying || self.rollout.is_slow)
    }
}

/// How clients reach a region.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Endpoint {
    Url(String),
    Witness,
    Unknown,
}

/// The part of a [`Verifier`] that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    revision: String,
    /// When the revision appeared, until it is accepted.
    changed_at: Option<u64>,
    /// How long the checks must pass before the current revision is accepted.
    settle_seconds: u64,
    /// The checks that the next revision must pass too.
    #[serde(flatten)]
    passing: CheckSet,
    /// The external URLs other than the region's own, at the last check.
    other_urls: Vec<String>,
    /// When the revision replaced another.
    since: u64,
    used_skips: Vec<String>,
    /// Whether `restarts.skipTurn` named the running revision at the last poll.
    is_skipped: bool,
    /// The last known endpoint of each region, for a rollout in a cluster without writes.
    pub regions: BTreeMap<String, Endpoint>,
}

/// A region's turn, as the replicated state records it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Turn {
    pub revision: String,
    /// The expiry in log time. It tells a repeated turn for the same revision from the previous one.
    pub until_ms: u64,
}

/// The consecutive turns for a revision that has not reached this node.
struct UnusedTurns {
    revision: String,
    count: u32,
    last_started_at: u64,
}

/// Follows the revisions and the health of one node.
#[derive(Default)]
pub struct Verifier {
    pub baseline: Baseline,
    regressions: Results,
    /// Why some checks could not judge a revision, as of their last results.
    not_tested: Vec<String>,
    /// When each check began to fail between rollouts.
    failing_since: BTreeMap<Check, u64>,
    /// Since when the revision under verification has had no regression.
    passing_since: Option<u64>,
    turn: Option<Turn>,
    /// Whether the revision has changed since the current turn began.
    has_changed_in_turn: bool,
    unused: Option<UnusedTurns>,
}

impl Verifier {
    pub fn new(baseline: Baseline) -> Verifier {
        Verifier {
            baseline,
            ..Verifier::default()
        }
    }

    /// Starts verifying the running revision.
    fn begin(&mut self, settle_seconds: u64, now: u64) {
        self.baseline.changed_at = Some(now);
        self.baseline.settle_seconds = settle_seconds;
        self.passing_since = None;
    }

    /// Records the region's current turn, or that it has none.
    pub(crate) fn see_turn(&mut self, turn: Option<Turn>, now: u64) {
        if turn == self.turn {
            return;
        }
        // The previous turn was for the revision that this node already ran. An interrupted update
        // can deliver its revision long before its routes, so that turn may have changed the
        // routes, and the revision is verified again.
        if self.has_turn() && !self.has_changed_in_turn && self.is_accepted() {
            self.begin(NETWORK_SETTLE_SECONDS, now);
        }
        if let Some(Turn { revision, .. }) = &turn {
            let earlier = self.unused.take().filter(|it| it.revision == *revision);
            self.unused = Some(UnusedTurns {
                revision: revision.clone(),
                count: earlier.map_or(0, |it| it.count) + 1,
                last_started_at: now,
            });
        }
        (self.turn, self.has_changed_in_turn) = (turn, false);
    }

    /// Records the running revision. `skip` is the value of `restarts.skipTurn`, if it names that
    /// revision. An operator accepts a failed one by skipping its turn afterward.
    pub fn see_revision(&mut self, revision: &str, skip: Option<&str>, now: u64) {
        let (is_skipped, used) = (skip.is_some(), &mut self.baseline.used_skips);
        if let Some(value) = skip.filter(|value| !used.iter().any(|it| it == value)) {
            used.insert(0, value.to_owned());
            used.truncate(MAX_USED_SKIPS);
        }
        let previous = std::mem::replace(&mut self.baseline.revision, revision.to_owned());
        if previous != revision {
            let is_same_network = previous.split('-').nth(1) == revision.split('-').nth(1);
            self.begin(
                if is_same_network {
                    POD_SETTLE_SECONDS
                } else {
                    NETWORK_SETTLE_SECONDS
                },
                now,
            );
            self.has_changed_in_turn = true;
            self.baseline.since = if previous.is_empty() { 0 } else { now };
        } else if is_skipped && !self.baseline.is_skipped {
            // Only a skip that is set after the revision arrived accepts its regressions. A skip
            // that arrives with the revision waives the turn, but not the verification.
            self.baseline
                .passing
                .retain(|check| !self.regressions.contains_key(check));
        }
        self.baseline.is_skipped = is_skipped;
        self.unused.take_if(|it| it.revision == revision);
    }

    /// Records the external URLs other than the region's own. A URL that replaces another inherits
    /// its place in the baseline, so that a misspelling fails the rollout. An added one does not.
    pub fn see_other_urls(&mut self, urls: &[String]) {
        let previous = std::mem::replace(&mut self.baseline.other_urls, urls.to_vec());
        let mut added = urls.iter().filter(|url| !previous.contains(url));
        for dropped in previous.iter().filter(|url| !urls.contains(url)) {
            let successor = added.next();
            for check in [Check::OtherUrl, Check::OtherCertificate] {
                if self.baseline.passing.remove(&check(dropped.clone())) {
                    self.baseline.passing.extend(successor.cloned().map(check));
                }
            }
        }
    }

    /// Records the results of the checks. A check without a result, or one that was not tested,
    /// keeps its place in the baseline.
    pub fn see_health(&mut self, results: Results, is_in_maintenance: bool, now: u64) {
        let (mut passed, mut problems) = (Vec::new(), Results::new());
        self.not_tested.clear();
        for (check, outcome) in results {
            match outcome {
                Outcome::Passed => passed.push(check),
                Outcome::NotTested(reason) => self.not_tested.push(reason),
                Outcome::Pending(reason) | Outcome::Failed(reason)
                    if !self.baseline.passing.contains(&check) =>
                {
                    self.not_tested
                        .push(format!("{reason}, and this check did not pass before"));
                }
                problem => drop(problems.insert(check, problem)),
            }
        }
        self.failing_since
            .retain(|check, _| problems.contains_key(check));
        if !self.is_accepted() {
            // Each regression restarts the settling time.
            self.passing_since = self
                .passing_since
                .or(Some(now))
                .filter(|_| problems.is_empty());
            self.regressions = problems;
            if self
                .passing_since
                .is_none_or(|since| now < since + self.baseline.settle_seconds)
            {
                return;
            }
            self.baseline.changed_at = None;
        } else if !is_in_maintenance {
            // A lasting failure between rollouts leaves the baseline. That is suspended in
            // maintenance, because a turn can break a route before the node learns of the new
            // revision.
            for check in problems.into_keys() {
                let delay = if check.depends_on_network_resources() {
                    NETWORK_EXCUSE_SECONDS
                } else {
                    EXCUSE_SECONDS
                };
                if now >= *self.failing_since.entry(check.clone()).or_insert(now) + delay {
                    self.baseline.passing.remove(&check);
                }
            }
        }
        self.baseline.passing.extend(passed);
    }

    pub fn is_accepted(&self) -> bool {
        self.baseline.changed_at.is_none()
    }

    /// Returns whether the region has a turn for the revision that this node runs.
    fn has_turn(&self) -> bool {
        self.turn
            .as_ref()
            .is_some_and(|turn| turn.revision == self.baseline.revision)
    }

    /// Returns whether the current turn has delivered its revision to this node, with success.
    pub fn has_finished_turn(&self) -> bool {
        self.has_turn() && self.has_changed_in_turn && self.is_accepted()
    }

    /// Builds the node's report. The caller must set `has_tls` and `is_halted`.
    pub fn report(&self, region: &str, seconds_without_writes: u64, now: u64) -> NodeReport {
        let rejected = self.unused.as_ref().filter(|it| {
            it.count >= MAX_UNUSED_TURNS && now < it.last_started_at + REJECTION_SECONDS
        });
        let is_older = |age: u64| self.baseline.changed_at.is_some_and(|at| now >= at + age);
        // Definite failures come first, so that the limit does not drop them.
        let mut regressions = Vec::from_iter(self.regressions.values());
        regressions.sort_by_key(|it| !matches!(it, Outcome::Failed(_)));
        let is_definite = matches!(regressions.first(), Some(Outcome::Failed(_)));
        let is_overdue = is_older(VERIFY_SECONDS) && !regressions.is_empty();
        let phase = if self.is_accepted() {
            Phase::Accepted
        } else if is_overdue && is_definite || is_older(MAX_VERIFY_SECONDS) {
            Phase::Failed
        } else {
            Phase::Verifying
        };
        let reasons = regressions.into_iter().filter_map(Outcome::problem);
        NodeReport {
            rollout: Rollout {
                region: region.to_owned(),
                revision: self.baseline.revision.clone(),
                phase,
                regressions: reasons.take(MAX_REASONS).map(str::to_owned).collect(),
                not_tested: self.not_tested.iter().take(MAX_REASONS).cloned().collect(),
                is_slow: is_overdue && phase == Phase::Verifying,
                since: self.baseline.since,
            },
            harms_clients: self.regressions.keys().any(Check::concerns_clients),
            used_skips: self.baseline.used_skips.clone(),
            seconds_without_writes,
            rejected: rejected.map(|it| it.revision.clone()),
            regions: self.baseline.regions.clone(),
            lacks_url: !self.baseline.passing.contains(&Check::Url),
            has_tls: false,
            is_halted: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(revision: &str, until_ms: u64) -> Turn {
        Turn {
            revision: revision.to_owned(),
            until_ms,
        }
    }

    /// Runs `revision` for 200 seconds from `start`, and returns its phase.
    fn run(
        node: &mut Verifier,
        revision: &str,
        url_works: bool,
        is_skipped: bool,
        start: u64,
    ) -> Phase {
        let outcome = if url_works {
            Outcome::Passed
        } else {
            not_found()
        };
        for now in start..start + 200 {
            node.see_revision(revision, is_skipped.then_some("r1@skip"), now);
            node.see_health(
                [(Check::Url, outcome.clone())].into(),
                node.turn.is_some(),
                now,
            );
        }
        node.report("r1", 0, start + 200).rollout.phase
    }

    fn not_found() -> Outcome {
        Outcome::Failed("404".into())
    }

    /// Runs `revision` with one result during `times`, and returns the rollout at their end.
    fn run_with(
        node: &mut Verifier,
        revision: &str,
        result: (Check, Outcome),
        times: std::ops::Range<u64>,
    ) -> Rollout {
        for now in times.clone() {
            node.see_revision(revision, None, now);
            node.see_health([result.clone()].into(), false, now);
        }
        node.report("r1", 0, times.end).rollout
    }

    #[test]
    fn a_region_that_may_still_be_registered_is_slow_for_ten_minutes() {
        let node = &mut Verifier::default();
        let connection = |outcome| (Check::Connection("r2".into(), "r1".into()), outcome);
        run_with(node, "a-a", connection(Outcome::Passed), 0..100);
        let mut at = |times, outcome| {
            let it = run_with(node, "b-a", connection(outcome), times);
            (it.phase, it.is_slow, it.failure().is_some())
        };
        let timeout = || Outcome::Pending("timed out".into());
        assert_eq!(at(100..140, timeout()), (Phase::Verifying, false, false));
        assert_eq!(at(140..699, timeout()), (Phase::Verifying, true, false));
        assert_eq!(at(699..700, timeout()), (Phase::Failed, false, true));
        assert_eq!(
            at(700..720, Outcome::Passed),
            (Phase::Accepted, false, false)
        );
    }

    #[test]
    fn a_replaced_url_must_work_but_an_added_one_is_not_tested() {
        for (urls, phase) in [
            (vec!["typo"], Phase::Failed),
            (vec!["typo", "shared"], Phase::Accepted),
        ] {
            let node = &mut Verifier::default();
            node.see_other_urls(&["shared".into()]);
            run_with(
                node,
                "a-a",
                (Check::OtherUrl("shared".into()), Outcome::Passed),
                0..100,
            );
            let stored = serde_json::to_string(&node.baseline).unwrap();
            let node = &mut Verifier::new(serde_json::from_str(&stored).unwrap());
            node.see_other_urls(&Vec::from_iter(urls.into_iter().map(str::to_owned)));
            let it = run_with(
                node,
                "b-a",
                (Check::OtherUrl("typo".into()), not_found()),
                100..150,
            );
            assert_eq!(
                (it.phase, it.not_tested.len()),
                (phase, usize::from(phase == Phase::Accepted))
            );
        }
    }

    #[test]
    fn the_stored_baseline_stays_readable_for_release_0_6_0() {
        let released = r#"{"revision": "a-a", "changed_at": null, "passing": ["Quorum", "Url"]}"#;
        let mut baseline: Baseline = serde_json::from_str(released).unwrap();
        baseline.passing.insert(Check::OtherUrl("shared".into()));
        let stored = serde_json::to_value(&baseline).unwrap();
        assert_eq!(stored["passing"], serde_json::json!(["Quorum", "Url"]));
        assert_eq!(
            serde_json::from_value::<Baseline>(stored).unwrap(),
            baseline
        );
    }

    #[test]
    fn only_a_new_problem_fails_a_rollout() {
        let node = &mut Verifier::default();
        run(node, "a-a", true, false, 0);
        assert_eq!(run(node, "a-a", false, false, 200), Phase::Accepted);
        assert_eq!(run(node, "a-b", false, false, 400), Phase::Accepted);
        run(node, "a-b", true, false, 600);
        node.see_turn(Some(turn("a-c", 1)), 800);
        run(node, "a-b", false, false, 800);
        assert_eq!(run(node, "a-c", false, false, 1000), Phase::Failed);
        assert!(!node.has_finished_turn());
        let node = &mut Verifier::new(node.baseline.clone());
        assert_eq!(run(node, "a-d", false, true, 1200), Phase::Failed);
        assert_eq!(run(node, "a-d", false, false, 1400), Phase::Failed);
        assert_eq!(run(node, "a-d", false, true, 1600), Phase::Accepted);
    }

    #[test]
    fn routes_that_arrive_after_their_revision_are_verified() {
        let node = &mut Verifier::default();
        run(node, "a-b", true, false, 0);
        node.see_turn(Some(turn("a-b", 1)), 200);
        run(node, "a-b", false, false, 200);
        assert!(!node.has_finished_turn());
        node.see_turn(None, 400);
        assert_eq!(run(node, "a-b", false, false, 400), Phase::Failed);
    }

    #[test]
    fn a_route_that_breaks_before_its_revision_arrives_is_not_excused() {
        let node = &mut Verifier::default();
        run(node, "a-a", true, false, 0);
        for now in 200..300 {
            node.see_health([(Check::Url, not_found())].into(), false, now);
        }
        assert_eq!(run(node, "a-b", false, true, 300), Phase::Failed);
    }

    #[test]
    fn a_revision_that_never_arrives_is_rejected_for_a_while() {
        let node = &mut Verifier::default();
        for until in 0..3 {
            assert_eq!(node.report("r1", 0, 0).rejected, None);
            node.see_turn(Some(turn("b-b", until)), 0);
        }
        assert_eq!(node.report("r1", 0, 599).rejected.as_deref(), Some("b-b"));
        assert_eq!(node.report("r1", 0, 600).rejected, None);
    }
}
