//! Decides whether a region may change its release now. Performs no I/O.
//!
//! Invariant: a working region changes only in its turn, so a harmful commit stops at the first
//! region. A broken region needs no turn, so that its repair is never blocked. A brief outage, such
//! as the eviction of a Pod, does not count as broken: otherwise, one eviction would let a harmful
//! commit reach a second region.
//!
//! The hook applies the rules in this order: [`other_region`], [`is_skipped`], [`exemption`],
//! [`has_lost_writes`], [`refusal`], [`obstacle`] and [`History::newer_change`].

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::api::types::{Maintenance, Region};
use crate::model::fault::Fault;
use crate::model::rollout::{
    self, MAX_UNUSED_TURNS, NodeReport, Phase, REJECTION_SECONDS, Rollout,
};
use crate::model::skip_turn::{self, SkipTurn};

/// How long a region must be down, or a cluster without writes, before a change needs no turn.
pub const OUTAGE_SECONDS: u64 = 600;
/// Without writes, the regions get time slots of this length in the order of their names.
const SLOT_SECONDS: u64 = 240;
/// The part of a slot in which a change may start. It outlasts the pause between a GitOps tool's
/// attempts. The rest of the slot lets the change take effect.
const SLOT_START_SECONDS: u64 = 150;
/// The wait before a restart, in which load balancers and DNS caches move the clients.
const DRAIN_SECONDS: u64 = 60;
/// The wait before a change that needs no drain. Another region may have just started a repair
/// without a turn, and that repair needs time to show in the status.
const UNDRAINED_WAIT_SECONDS: u64 = 15;
/// The time that a turn allows for the change and its verification.
const CHANGE_SECONDS: u64 = 180;
/// Replaces `CHANGE_SECONDS` if no node sends a report, as with an earlier release. Such a node
/// cannot end its turn, so the turn lasts only long enough for the node to stop.
const UNVERIFIED_CHANGE_SECONDS: u64 = 45;

/// The release that is about to be applied.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Release {
    /// The value of `restarts.skipTurn`, if it leads to this release.
    pub skip: String,
    /// The names of the Helm release and its chart.
    pub instance: String,
    pub chart: String,
    pub region: String,
    pub namespace: String,
    pub stateful_set: String,
    /// The hash of the Pod template.
    #[serde(rename = "revision")]
    pub pods: String,
    /// The hash of the resources that change without a restart.
    pub network: String,
    /// Whether the hook's token works only if the running Pods have mounted it.
    pub uses_installer: bool,
}

impl Release {
    pub fn revision(&self) -> String {
        rollout::revision(&self.pods, &self.network)
    }
}

/// The region's StatefulSet.
#[derive(Debug, Default)]
pub struct Workload {
    pub pods: String,
    pub network: String,
    /// Whether the Pods of the current template have never all been ready.
    pub is_unfinished: bool,
    /// A lower bound of the time for which no Pod has been ready.
    pub down_seconds: Option<u64>,
    pub is_in_recovery: bool,
    /// Whether the running Pods have not mounted the administrator token that the hook uses.
    pub lacks_installer: bool,
}

impl Workload {
    /// Returns the running revision, unless the StatefulSet is from a chart that had none.
    fn revision(&self) -> Option<String> {
        let is_known = !self.pods.is_empty() && !self.network.is_empty();
        is_known.then(|| rollout::revision(&self.pods, &self.network))
    }

    /// Returns whether the StatefulSet already has the Pod template and the network of `release`.
    pub fn has(&self, release: &Release) -> bool {
        (&self.pods, &self.network) == (&release.pods, &release.network)
    }
}

/// The cluster, as the admin API reports it.
pub struct Cluster {
    pub has_leader: bool,
    pub regions: Vec<Region>,
    pub rollouts: Vec<Rollout>,
    pub maintenance: Option<Maintenance>,
    /// The region that holds a working arbiter, and will release it once the other one has caught up.
    pub arbiter_holder: Option<String>,
}

impl Cluster {
    /// A slow region counts too, because it needs the same way to a repair.
    fn has_failed(&self, region: &str) -> bool {
        self.rollouts
            .iter()
            .any(|it| it.region == region && it.may_need_repair())
    }

    /// Returns whether `region` has failed while another region has failed too or has a turn, as
    /// can happen after a skipped turn. Failed regions still vote, so restarting them together
    /// could lose the quorum. Their repairs therefore take turns.
    pub(crate) fn is_one_of_several_failed(&self, region: &str) -> bool {
        let is_in_turn = |name: &str| {
            self.maintenance
                .iter()
                .any(|it| rollout::turn_revision(&it.id, name).is_some())
        };
        let mut others = self
            .regions
            .iter()
            .map(|it| it.name.as_str())
            .filter(|name| *name != region);
        self.has_leader
            && self.has_failed(region)
            && others.any(|name| self.has_failed(name) || is_in_turn(name))
    }
}

/// Returns the region of the release's running `nodes`, if none of them is in the release's region.
///
/// The StatefulSet is no evidence: once it has a wrong name, the correction would be refused.
pub fn other_region<'a>(release: &Release, nodes: &'a [NodeReport]) -> Option<&'a str> {
    let regions = nodes.iter().map(|it| it.rollout.region.as_str());
    let mut known = regions.filter(|it| !it.is_empty());
    let is_own = known.clone().any(|it| it == release.region);
    known.next().filter(|_| !is_own)
}

/// Returns whether `restarts.skipTurn` covers this change. A region without running nodes cannot say
/// that it has used the value, but it has no clients to lose either.
pub fn is_skipped(release: &Release, workload: Option<&Workload>, nodes: &[NodeReport]) -> bool {
    let running = workload.and_then(Workload::revision);
    SkipTurn::parse(&release.skip).is_some_and(|skip| {
        skip.leads_to(&release.region, &release.revision())
            && skip
                .from
                .is_none_or(|from| running.as_deref() == Some(from))
            && !nodes.iter().any(|it| it.used_skips.contains(&release.skip))
    })
}

/// Returns the value of `restarts.skipTurn` that would cover this change.
pub fn skip_value(release: &Release, workload: Option<&Workload>, nodes: &[NodeReport]) -> String {
    let running = workload.and_then(Workload::revision);
    let used = Vec::from_iter(nodes.iter().flat_map(|it| &it.used_skips));
    skip_turn::new_value(
        &release.region,
        running.as_deref(),
        &release.revision(),
        &used,
    )
}

/// Returns why the region needs no turn, or `None` if it needs one. `nodes` are the reports of its
/// running nodes.
pub fn exemption(
    release: &Release,
    workload: Option<&Workload>,
    nodes: &[NodeReport],
) -> Option<&'static str> {
    let Some(live) = workload else {
        // Pods can outlive their StatefulSet, so this is a first install only if no node responds.
        return nodes.is_empty().then_some("this is the first install");
    };
    let is_down =
        |seconds: u64| seconds >= OUTAGE_SECONDS || Fault::EvictionSkipsTurn.is_injected();
    // An evicted Pod sends no report either, although it may take turns with `jobs.tokenSecret`.
    let takes_no_turns = nodes.is_empty() && live.down_seconds.is_none();
    if live.has(release) {
        Some("the release is unchanged")
    } else if live.is_in_recovery {
        Some("the region is in recovery mode")
    } else if release.uses_installer && live.lacks_installer && takes_no_turns {
        Some("the running Pods have no administrator token")
    } else if live.is_unfinished || nodes.iter().any(|it| it.rollout.may_need_repair()) {
        Some("the region's last rollout is unfinished, slow or failed")
    } else if live.down_seconds.is_some_and(is_down) {
        Some("the region has been down for ten minutes")
    } else {
        None
    }
}

/// Returns whether every node reports a lasting loss of writes. A turn is a write, so the regions
/// then use time slots instead.
pub fn has_lost_writes(nodes: &[NodeReport]) -> bool {
    !nodes.is_empty()
        && nodes
            .iter()
            .all(|it| it.is_halted || it.seconds_without_writes >= OUTAGE_SECONDS)
}

/// Returns the time until `region` may start a change in a cluster without writes.
pub fn seconds_until_slot(region: &str, node: &NodeReport, now: u64) -> u64 {
    let position = node
        .regions
        .keys()
        .take_while(|name| *name != region)
        .count() as u64;
    // Each hook derives the same slots from the clock and the sorted names, without coordination.
    let cycle = SLOT_SECONDS * (node.regions.len() as u64).max(position + 1);
    let elapsed = (now + cycle - position * SLOT_SECONDS) % cycle;
    if elapsed < SLOT_START_SECONDS {
        0
    } else {
        cycle - elapsed
    }
}

/// Returns why the hook must fail immediately instead of waiting for a turn.
///
/// One reason is a failed rollout in another region. A hook cannot see newer commits, so if it
/// waited for that region's repair, it would then apply the commit that broke that region.
pub fn refusal(release: &Release, cluster: &Cluster, nodes: &[NodeReport]) -> Option<String> {
    if nodes
        .iter()
        .any(|it| it.rejected == Some(release.revision()))
    {
        return Some(format!(
            "{MAX_UNUSED_TURNS} turns ended without this update, so Kubernetes probably rejects it; the same update gets its next turn within {} minutes",
            REJECTION_SECONDS / 60
        ));
    }
    cluster
        .rollouts
        .iter()
        // A region that has failed itself may proceed, because this change may be its repair.
        .filter(|_| !cluster.has_failed(&release.region))
        .find_map(Rollout::failure)
}

/// What a hook has seen of the other regions since it started.
pub struct History {
    started_at: u64,
    /// The revision of each region's first turn.
    turns: BTreeMap<String, String>,
}

impl History {
    pub fn new(started_at: u64) -> History {
        History {
            started_at,
            turns: BTreeMap::new(),
        }
    }

    pub fn see(&mut self, cluster: &Cluster) {
        if let Some(Maintenance { id, region, .. }) = &cluster.maintenance
            && let Some(revision) = rollout::turn_revision(id, region)
        {
            self.turns
                .entry(region.clone())
                .or_insert_with(|| revision.to_owned());
        }
    }

    /// Describes a sign that another region has received a newer commit than the hook's, which may
    /// correct it. The hook need not have seen that region's turn, which lapses before a slow or
    /// unreachable region returns. No other region may have a turn when this is called.
    pub fn newer_change(&self, region: &str, cluster: &Cluster) -> Option<String> {
        let mut others = cluster.rollouts.iter().filter(|it| it.region != region);
        others.find_map(|it| match self.turns.get(&it.region) {
            Some(revision) => (*revision != it.revision)
                .then(|| format!("the turn of region {} ended without its change", it.region)),
            None => (it.since > self.started_at).then(|| {
                format!(
                    "region {} changed without a turn while this one waited",
                    it.region
                )
            }),
        })
    }
}

/// Returns why `region` cannot have its turn now.
pub fn obstacle(region: &str, cluster: &Cluster) -> Option<String> {
    // Any drill or maintenance is an obstacle, except this region's own maintenance or turn.
    if let Some(it) = cluster
        .maintenance
        .as_ref()
        .filter(|it| it.region != region || it.what != "maintenance")
    {
        return Some(match rollout::turn_revision(&it.id, &it.region) {
            Some(_) => format!("it is the turn of region {}", it.region),
            None => format!(
                "region {} is out of service ({}, started by {})",
                it.region, it.what, it.by
            ),
        });
    }
    // Every node must have accepted its revision, and the nodes of a region must agree on it. A
    // repair does not wait for failed nodes, or two failed regions would wait for each other.
    let is_repair = cluster.has_failed(region);
    for node in cluster
        .rollouts
        .iter()
        .filter(|it| !is_repair || !it.may_need_repair())
    {
        let differs = |it: &Rollout| it.region == node.region && it.revision != node.revision;
        if node.phase != Phase::Accepted || cluster.rollouts.iter().any(differs) {
            let reason = node
                .regressions
                .first()
                .map_or(String::new(), |it| format!(": {it}"));
            return Some(format!(
                "region {} has not finished its rollout{reason}",
                node.region
            ));
        }
    }
    // A region with failing storage blocks the healthy regions, but not other degraded ones.
    // Degraded regions thus go first, and one commit can repair them all.
    let is_degraded = |it: &Region| it.has_unproven_bucket() || it.has_stalled_disk();
    let is_repair = is_repair
        || cluster
            .regions
            .iter()
            .any(|it| it.name == region && is_degraded(it));
    cluster
        .regions
        .iter()
        .filter(|it| it.name != region)
        .find_map(|other| {
            if !other.is_complete() {
                return Some(format!(
                    "region {} is down or has not caught up",
                    other.name
                ));
            }
            (is_degraded(other) && !is_repair)
                .then(|| format!("the storage of region {} is failing", other.name))
        })
        .or_else(|| {
            // The other region could not take over, so writes would stop during the restart.
            (cluster.arbiter_holder.as_deref() == Some(region) && !is_repair)
                .then(|| format!("region {region} has not released the arbiter yet"))
        })
}

/// The timing of a turn, counted from its start.
pub(super) struct TurnSeconds {
    /// How long the hook waits before it lets the change start.
    pub wait: u64,
    /// How long the turn lasts, unless the region's nodes end it earlier.
    pub length: u64,
}

/// Returns the timing of a turn. `restarts` is whether the change replaces the Pods.
pub(super) fn turn_seconds(restarts: bool, nodes: &[NodeReport]) -> TurnSeconds {
    let wait = if restarts {
        DRAIN_SECONDS
    } else {
        UNDRAINED_WAIT_SECONDS
    };
    let change = if nodes.is_empty() {
        UNVERIFIED_CHANGE_SECONDS
    } else {
        CHANGE_SECONDS
    };
    TurnSeconds {
        wait,
        length: wait + change,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(from: &str, to: &str, skip: &str) -> (Release, Workload) {
        let release = Release {
            region: "r1".into(),
            pods: to.into(),
            network: "n".into(),
            skip: skip.into(),
            ..Release::default()
        };
        let workload = Workload {
            pods: from.into(),
            network: "n".into(),
            ..Workload::default()
        };
        (release, workload)
    }

    #[test]
    fn a_release_belongs_to_the_region_of_its_running_nodes() {
        let (release, _) = change("a", "b", "");
        for (regions, expected) in [
            (vec!["r1"], None),
            (vec!["r2", "r2"], Some("r2")),
            // The correction of a wrong name, whose Pods do not start or have joined elsewhere.
            (vec![], None),
            (vec!["r2", "r1"], None),
        ] {
            let report = |region: &&str| rollout::Verifier::default().report(region, 0, 0);
            let nodes = Vec::from_iter(regions.iter().map(report));
            assert_eq!(other_region(&release, &nodes), expected, "{regions:?}");
        }
    }

    #[test]
    fn a_skip_covers_one_change_from_one_revision() {
        for (skip, from, is_used, expected) in [
            ("r1@a-n..b-n", "a", false, true),
            ("r1@a-n..b-n", "c", false, false),
            ("r1@a-n..b-n", "a", true, false),
            ("r2@a-n..b-n", "a", false, false),
            ("r1@a-n..c-n", "a", false, false),
            ("r1@b-n", "c", false, true),
            ("r1@b-n", "c", true, false),
            ("", "a", false, false),
        ] {
            let (mut release, live) = change(from, "b", skip);
            let mut node = rollout::Verifier::default();
            node.see_revision("b-n", is_used.then_some(skip), 0);
            node.see_revision(&format!("{from}-n"), None, 0);
            let nodes = [node.report("r1", 0, 0)];
            assert_eq!(
                is_skipped(&release, Some(&live), &nodes),
                expected,
                "{skip} from {from}"
            );
            release.skip = skip_value(&release, Some(&live), &nodes);
            assert!(
                is_skipped(&release, Some(&live), &nodes),
                "{}",
                release.skip
            );
            assert!(
                is_skipped(&release, Some(&live), &[]),
                "it needs no running node"
            );
        }
    }

    #[test]
    fn an_eviction_does_not_exempt_a_change_of_the_token() {
        let (mut release, mut live) = change("a", "b", "");
        (release.uses_installer, live.lacks_installer) = (true, true);
        assert!(exemption(&release, Some(&live), &[]).is_some());
        live.down_seconds = Some(20);
        assert_eq!(exemption(&release, Some(&live), &[]), None);
    }

    #[test]
    fn the_holder_of_the_arbiter_waits_for_its_release() {
        let cluster = Cluster {
            has_leader: true,
            regions: Vec::new(),
            rollouts: Vec::new(),
            maintenance: None,
            arbiter_holder: Some("r1".to_owned()),
        };
        assert!(obstacle("r1", &cluster).unwrap().contains("arbiter"));
        assert_eq!(obstacle("r2", &cluster), None);
    }
}
