//! Decides whether a region may change its release now. Performs no I/O.
//!
//! Invariant: a working region changes only in its turn, so a harmful commit stops at the first
//! region. A broken region needs no turn, so that its repair is never blocked. A brief outage, such
//! as the eviction of a Pod, does not count as broken: otherwise, one eviction would let a harmful
//! commit reach a second region.
//!
//! The hook applies the rules in this order: [`exemption`], [`has_lost_writes`], [`refusal`] and
//! [`obstacle`].

use serde::Deserialize;

use crate::api::types::{Maintenance, Region};
use crate::model::fault::Fault;
use crate::model::rollout::{
    self, MAX_UNUSED_TURNS, NodeReport, Phase, REJECTION_SECONDS, Rollout,
};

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

/// The release that is about to be applied. The chart and the image of 0.5.0 use this format too.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Release {
    /// Marks the Job with which the chart of 0.5.0 ends a turn.
    pub is_end: bool,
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
}

impl Cluster {
    fn has_failed(&self, region: &str) -> bool {
        self.rollouts
            .iter()
            .any(|it| it.region == region && it.phase == Phase::Failed)
    }

    /// Returns whether `region` has failed while another region has failed too or has a turn, as
    /// can happen after a skipped turn. Failed regions still vote, so restarting them together
    /// could lose the quorum. Their repairs therefore take turns.
    pub fn is_one_of_several_failed(&self, region: &str) -> bool {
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
    if live.has(release) {
        Some("the release is unchanged")
    } else if live.is_in_recovery {
        Some("the region is in recovery mode")
    } else if release.uses_installer && live.lacks_installer && nodes.is_empty() {
        Some("the running Pods have no administrator token")
    } else if live.is_unfinished || nodes.iter().any(|it| it.rollout.phase == Phase::Failed) {
        Some("the region's last rollout is unfinished or has failed")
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

/// Returns whether the region of the finished `turn` runs another revision than the turn was for.
/// That change was corrected or rejected, so a hook that waited for it may have an outdated commit.
pub fn was_withdrawn(turn: &Maintenance, cluster: &Cluster) -> bool {
    let revision = rollout::turn_revision(&turn.id, &turn.region);
    let mut nodes = cluster
        .rollouts
        .iter()
        .filter(|it| it.region == turn.region);
    revision.is_some_and(|revision| nodes.any(|it| it.revision != revision))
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
        .filter(|it| !is_repair || it.phase != Phase::Failed)
    {
        let differs = |it: &Rollout| it.region == node.region && it.revision != node.revision;
        if node.phase != Phase::Accepted || cluster.rollouts.iter().any(differs) {
            return Some(format!(
                "region {} has not finished its rollout",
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
