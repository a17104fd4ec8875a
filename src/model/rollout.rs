//! Decides whether a rollout of the Helm chart has left a region worse than before. Performs no
//! I/O.
//!
//! A *revision* identifies a region's Pod template and network resources. A *turn* is a short
//! maintenance that lets one region change to a revision. Times are seconds since the Unix epoch.
//!
//! Each node remembers the checks that it passes, its *baseline*. After a change of revision, a
//! failing check from the baseline is a *regression*. The node accepts the revision once it has run
//! for a settling time without regressions. Checks that failed before the change are ignored, so
//! that an existing problem cannot block its own repair.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How long the checks must pass after a change that affects only the Pods.
const POD_SETTLE_SECONDS: u64 = 10;
/// How long the checks must pass after a network change, which gateways and load balancers apply
/// with a delay.
const NETWORK_SETTLE_SECONDS: u64 = 30;
/// A revision that has a regression this long after it appeared is reported as failed. It is still
/// accepted if the checks pass later.
const VERIFY_SECONDS: u64 = 45;
/// A revision that is not accepted within this time is reported as failed even without a current
/// regression. That covers a node that keeps restarting before its checks have settled.
const MAX_VERIFY_SECONDS: u64 = 180;
/// A check that fails for this long between rollouts is removed from the baseline.
const EXCUSE_SECONDS: u64 = 30;
/// Replaces `EXCUSE_SECONDS` for the checks of the URL. A route that changes without a turn breaks
/// before the kubelet delivers its revision, and the check must stay in the baseline until then.
const URL_EXCUSE_SECONDS: u64 = 150;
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

/// An aspect of a region's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Check {
    Quorum,
    Links,
    Blobs,
    Volumes,
    Url,
    Certificate,
}

/// The failing checks, with their reasons.
pub type Problems = BTreeMap<Check, String>;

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
}

impl Rollout {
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
}

impl NodeReport {
    /// Returns whether the next region may change in a cluster without writes. A failure that
    /// affects only the connections between regions does not stop the others, because those
    /// connections may recover only when all regions have changed.
    pub fn lets_others_proceed(&self) -> bool {
        !self.harms_clients && self.rollout.phase != Phase::Verifying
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
    passing: BTreeSet<Check>,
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
    regressions: Problems,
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

    /// Records the running revision. An operator accepts a failed one by skipping its turn afterward.
    pub fn see_revision(&mut self, revision: &str, is_skipped: bool, now: u64) {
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

    /// Records the results of the checks. A check that is in neither `passed` nor `problems` has no
    /// result, and keeps its place in the baseline.
    pub fn see_health(
        &mut self,
        passed: &[Check],
        mut problems: Problems,
        is_in_maintenance: bool,
        now: u64,
    ) {
        self.failing_since
            .retain(|check, _| problems.contains_key(check));
        if !self.is_accepted() {
            // Only regressions count, and each one restarts the settling time.
            problems.retain(|check, _| self.baseline.passing.contains(check));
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
                let delay = if matches!(check, Check::Url | Check::Certificate) {
                    URL_EXCUSE_SECONDS
                } else {
                    EXCUSE_SECONDS
                };
                if now >= *self.failing_since.entry(check).or_insert(now) + delay {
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
        NodeReport {
            rollout: Rollout {
                region: region.to_owned(),
                revision: self.baseline.revision.clone(),
                phase: match self.baseline.changed_at {
                    None => Phase::Accepted,
                    Some(at) if now < at + VERIFY_SECONDS => Phase::Verifying,
                    Some(at) if now < at + MAX_VERIFY_SECONDS && self.regressions.is_empty() => {
                        Phase::Verifying
                    }
                    Some(_) => Phase::Failed,
                },
                regressions: self.regressions.values().cloned().collect(),
            },
            harms_clients: self
                .regressions
                .keys()
                .any(|check| !matches!(check, Check::Quorum | Check::Links)),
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
        for now in start..start + 200 {
            node.see_revision(revision, is_skipped, now);
            let problems = Problems::from_iter((!url_works).then(|| (Check::Url, "404".into())));
            node.see_health(
                url_works.then_some(Check::Url).as_slice(),
                problems,
                node.turn.is_some(),
                now,
            );
        }
        node.report("r1", 0, start + 200).rollout.phase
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
            node.see_health(&[], [(Check::Url, "404".into())].into(), false, now);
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
