//! Leader placement: decides when the leader transfers leadership, and to which voter.
//!
//! Leadership moves to the region that the operator prefers once its voter has been healthy for a
//! while. It moves away from a node that is *draining* (being emptied before its removal), or whose
//! disk is too full, since a full leader would reject the pushes of all regions. It never moves to
//! a voter whose metadata volume is stalled, and moves to one that depends on relays to reach other
//! voters only if this leader must step down. A relayed link alone never moves it, so a flapping
//! link causes no transfers. A leader that a majority cannot call steps down, because its heartbeats
//! would prevent an election although it receives no writes.
//!
//! A witness leads only while no data region can, or if the operator prefers it, because every push
//! would travel to it.
//!
//! A failed transfer costs an election. The target must therefore have responded recently and be
//! nearly caught up, and failed transfers are retried with exponential backoff.

use std::cmp::Reverse;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::RaftMetrics;
use tokio::time::Instant;

use crate::consensus::arbiter::member::voter_nodes;
use crate::consensus::leader::leadership::Leader;
use crate::consensus::node::{MAX_CATCH_UP_LAG, RaftNode, progress};
use crate::consensus::raft::types::TypeConfig;
use crate::model::proto::peer::v1 as pb;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::net::peers::Peers;
use crate::state::machine::members::node_info::NodeInfo;
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;

/// Short, so that a draining leader steps down promptly and pushes are delayed only once.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const TRANSFER_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
/// The minimum time between transfers caused by a full disk. The other voters may be full too.
const FULL_DISK_TRANSFER_INTERVAL: Duration = Duration::from_secs(300);
/// How long a majority must report no route to this leader, so that they can find a relay first.
const UNREACHABLE_DELAY: Duration = Duration::from_secs(4);

/// Another voter that could become the leader.
#[derive(Clone, Debug)]
struct Candidate {
    node: NodeId,
    /// The number of log entries that the voter is missing.
    lag: u64,
    /// Whether the voter responded to a recent heartbeat, and can write its log.
    is_responsive: bool,
    /// Whether the voter should not lead. See [`should_not_lead`].
    is_draining: bool,
    /// Whether the voter's disk is too full to accept pushes.
    is_full: bool,
    /// Whether the voter reaches another voter only through a relay.
    is_relayed: bool,
    /// Whether the voter reports that it has no route to this leader.
    lacks_route: bool,
    is_preferred: bool,
    is_witness: bool,
}

impl Candidate {
    /// Returns whether a leading witness should hand over to this voter.
    fn relieves_witness(&self) -> bool {
        self.is_healthy()
            && !(self.is_witness || self.is_full || self.is_relayed || self.lacks_route)
    }

    fn is_healthy(&self) -> bool {
        self.is_responsive && !self.is_draining && self.lag < MAX_CATCH_UP_LAG
    }
}

/// Returns the best responsive candidate. In order of priority, it is healthy, has free space,
/// needs no relay, is in the preferred region, stores blobs, is not draining, and has the least lag.
fn best_candidate(candidates: &[Candidate]) -> Option<&Candidate> {
    let responsive = candidates
        .iter()
        .filter(|candidate| candidate.is_responsive);
    responsive.max_by_key(|candidate| {
        (
            candidate.is_healthy(),
            candidate.is_healthy() && !candidate.is_full,
            candidate.is_healthy() && !candidate.is_relayed,
            candidate.is_healthy() && candidate.is_preferred,
            candidate.relieves_witness(),
            !candidate.is_draining,
            Reverse(candidate.lag),
        )
    })
}

/// The state of the placement loop. It is reset when this node is not the leader.
#[derive(Default)]
struct TransferPlanner {
    /// The preferred voter and the time since which it has been healthy.
    healthy_since: Option<(NodeId, Instant)>,
    /// The end of the backoff after a failed transfer.
    not_before: Option<Instant>,
    failures: u32,
    /// The time since which a majority has had no route to this leader.
    unreachable_since: Option<Instant>,
}

impl TransferPlanner {
    /// Updates the state and, if a majority cannot call this leader, returns the best of them.
    fn replacement_if_unreachable(
        &mut self,
        candidates: &[Candidate],
        now: Instant,
    ) -> Option<NodeId> {
        let voters = candidates.len() + 1;
        let mut unserved = candidates.to_vec();
        unserved.retain(|candidate| candidate.lacks_route);
        let since = self.unreachable_since.unwrap_or(now);
        self.unreachable_since = (unserved.len() > voters / 2).then_some(since);
        let is_due = |_: &mut Instant| now >= since + UNREACHABLE_DELAY;
        self.unreachable_since.take_if(is_due)?;
        best_candidate(&unserved).map(|candidate| candidate.node)
    }

    /// Updates the state and returns the voter to transfer leadership to now, if any. With
    /// `must_transfer`, any healthy voter qualifies.
    fn next_target(
        &mut self,
        must_transfer: bool,
        candidates: &[Candidate],
        prefer_after: Duration,
        now: Instant,
    ) -> Option<NodeId> {
        let accepts_pushes = |c: &&Candidate| c.is_healthy() && !c.is_full;
        let mut eligible = candidates.iter().filter(accepts_pushes);
        let preferred = eligible.find(|c| c.is_preferred && !c.is_relayed);
        self.healthy_since = preferred.map(|candidate| match self.healthy_since {
            Some((node, since)) if node == candidate.node => (node, since),
            _ => (candidate.node, now),
        });
        if self.not_before.is_some_and(|at| now < at) {
            return None;
        }
        if must_transfer {
            return best_candidate(candidates)
                .filter(|c| c.is_healthy())
                .map(|c| c.node);
        }
        let (node, since) = self.healthy_since?;
        (now >= since + prefer_after).then_some(node)
    }

    fn record_failure(&mut self, now: Instant) {
        self.failures += 1;
        self.not_before = Some(now + TRANSFER_BACKOFF.delay(self.failures));
    }
}

/// Returns whether a node is draining, being removed, about to lose its vote, or in the region that
/// is in maintenance.
fn should_not_lead(info: &NodeInfo, maintenance_region: Option<&str>) -> bool {
    info.draining
        || info.removing > 0
        || info.wanted_role.is_some_and(|role| !role.votes())
        || maintenance_region == Some(info.region.as_str())
}

/// Returns whether a node with this `health` reaches one of `voters` only through a relay.
fn needs_relay(health: &pb::Health, mut voters: impl Iterator<Item = u64>) -> bool {
    voters.any(|voter| {
        let mut routes = health.routes.iter();
        routes.any(|route| route.node == voter && !route.relays.is_empty())
    })
}

/// Describes every voter other than this node.
fn candidates(
    raft: &RaftMetrics<TypeConfig>,
    nodes: &[NodeInfo],
    maintenance_region: Option<&str>,
    preferred: Option<&RegionName>,
    max_silence: Duration,
    peers: &Peers,
    is_full: impl Fn(NodeId) -> bool,
) -> Vec<Candidate> {
    let (members, followers) = (raft.membership_config.membership(), progress(raft));
    let last_log = raft.last_log_index.unwrap_or(0);
    let voters = voter_nodes(members).filter(|node| node.0 != raft.id);
    let describe = |node: NodeId| {
        let progress = followers.iter().find(|(id, ..)| *id == node);
        let info = nodes.iter().find(|info| info.id == node);
        let member = members.get_node(&node.0);
        let health = peers.health(node);
        Candidate {
            node,
            lag: last_log.saturating_sub(progress.map_or(0, |(_, matching, _)| *matching)),
            is_responsive: progress.is_some_and(|(.., since_response)| {
                since_response.is_some_and(|s| s < max_silence)
            }) && !peers.has_stalled_metadata(node),
            is_draining: info.is_some_and(|info| should_not_lead(info, maintenance_region)),
            is_full: is_full(node),
            is_witness: info.is_some_and(|info| info.role == Role::Witness),
            is_relayed: health
                .as_ref()
                .is_some_and(|health| needs_relay(health, members.voter_ids())),
            lacks_route: health
                .is_some_and(|health| health.routes.iter().all(|route| route.node != raft.id)),
            is_preferred: member.is_some_and(|member| Some(&member.region) == preferred),
        }
    };
    voters.map(describe).collect()
}

/// Moves leadership away from this node when another voter should lead.
pub(crate) struct LeaderPlacement {
    node: Arc<RaftNode>,
    leader: Arc<Leader>,
    heartbeat: Duration,
    /// When this node last transferred leadership because its disk was full. Cleared once the
    /// disk has free space again.
    last_full_disk_transfer: Mutex<Option<Instant>>,
}

impl LeaderPlacement {
    pub fn new(node: Arc<RaftNode>, leader: Arc<Leader>, heartbeat: Duration) -> Self {
        LeaderPlacement {
            node,
            leader,
            heartbeat,
            last_full_disk_transfer: Mutex::default(),
        }
    }

    fn candidates(&self) -> io::Result<Vec<Candidate>> {
        let view = self.node.view();
        let preferred = view.preferred_region()?;
        // Allow for heartbeats that are in flight or lost.
        let max_silence = (self.node.tuning.successor_timeout).unwrap_or(self.heartbeat * 4);
        let leadership = self.leader.leadership();
        Ok(candidates(
            &self.node.raft_metrics(),
            &view.nodes()?,
            // `false`: include a region in maintenance that still serves clients.
            view.region_in_maintenance(false)?.as_deref(),
            preferred.as_ref(),
            max_silence,
            &self.node.peers,
            |node| {
                leadership
                    .as_ref()
                    .is_some_and(|leadership| leadership.is_full(node))
            },
        ))
    }

    /// Returns the best voter to take over from this leader, or `None` if no voter is responsive.
    pub fn successor(&self) -> Option<NodeId> {
        let candidates = self.candidates().ok()?;
        best_candidate(&candidates).map(|candidate| candidate.node)
    }

    fn last_full_disk_transfer(&self) -> MutexGuard<'_, Option<Instant>> {
        self.last_full_disk_transfer.locked()
    }

    fn may_transfer_when_full(&self) -> bool {
        let last = *self.last_full_disk_transfer();
        last.is_none_or(|at| at.elapsed() > FULL_DISK_TRANSFER_INTERVAL)
    }

    /// Returns whether this leader will soon transfer leadership, given that its disk is full.
    pub fn will_transfer_when_full(&self) -> bool {
        let accepts_pushes = |candidates: Vec<Candidate>| {
            let mut healthy = candidates.iter().filter(|candidate| candidate.is_healthy());
            healthy.any(|candidate| !candidate.is_full)
        };
        self.may_transfer_when_full() && self.candidates().is_ok_and(accepts_pushes)
    }

    /// Runs the placement loop until the node stops. `change_lock` is held during a membership
    /// change.
    pub async fn place_leadership(self: Arc<Self>, change_lock: Arc<tokio::sync::Mutex<()>>) {
        let prefer_after = self.node.tuning.prefer_after;
        let mut planner = TransferPlanner::default();
        loop {
            if self
                .node
                .sleep_or_stop(POLL_INTERVAL.min(prefer_after))
                .await
            {
                return;
            }
            let is_full = self.node.check_free_space().is_err();
            if !is_full {
                *self.last_full_disk_transfer() = None;
            }
            // Leadership must not move in the middle of a membership change.
            let is_changing = change_lock.try_lock().is_err();
            if self.leader.leadership().is_none() {
                planner = TransferPlanner::default();
                continue;
            }
            let placement = self.node.view().nodes().and_then(|nodes| {
                let maintenance_region = self.node.view().region_in_maintenance(false)?;
                let own_info = nodes.iter().find(|info| info.id == self.node.id());
                let is_draining = own_info
                    .is_some_and(|info| should_not_lead(info, maintenance_region.as_deref()));
                let preferred = self.node.view().preferred_region()?;
                let is_witness = own_info.is_some_and(|info| {
                    info.role == Role::Witness && preferred.as_ref() != Some(&info.region)
                });
                Ok((is_draining, is_witness, self.candidates()?))
            });
            let (is_draining, is_witness, candidates) = match placement {
                Ok(placement) => placement,
                Err(error) => {
                    tracing::warn!(%error, "failed to read metadata for leader placement");
                    continue;
                }
            };
            if let Some(to) = planner.replacement_if_unreachable(&candidates, Instant::now()) {
                // This node will not hear from its successor, so a timeout must not start an election.
                self.transfer_to(to, "a majority of the voters cannot connect to this node")
                    .await;
                continue;
            }
            let leaves_full_disk = is_full && self.will_transfer_when_full();
            let must_transfer = is_draining
                || leaves_full_disk
                || is_witness && candidates.iter().any(Candidate::relieves_witness);
            let to = planner.next_target(must_transfer, &candidates, prefer_after, Instant::now());
            let Some(to) = to.filter(|_| !is_changing) else {
                continue;
            };
            let reason = match (is_draining, leaves_full_disk) {
                (true, _) => "this node is draining, or its region is in maintenance",
                (_, true) => "this node's disk is too full to accept pushes",
                _ if is_witness => "this node is a witness, and a data region has caught up",
                _ => "the target node is in the preferred leader region",
            };
            if !self.transfer_or_reelect(to, reason).await {
                planner.record_failure(Instant::now());
            } else if leaves_full_disk {
                *self.last_full_disk_transfer() = Some(Instant::now());
            }
        }
    }

    /// Transfers leadership if this node is the leader and has a successor. Unlike
    /// [`Self::transfer_or_reelect`], does not campaign after a failure.
    pub async fn resign(&self, reason: &'static str) {
        // Only a leader gets responses to heartbeats, so a follower has no successor.
        if let Some(to) = self.successor() {
            self.transfer_to(to, reason).await;
        }
    }

    /// Transfers leadership to `to`, and returns whether another node took over.
    ///
    /// A leader rejects writes once a transfer has started. After a failure it therefore calls an
    /// election immediately, instead of waiting for an election timeout (openraft issue 2088).
    pub async fn transfer_or_reelect(&self, to: NodeId, reason: &'static str) -> bool {
        let transferred = self.transfer_to(to, reason).await;
        if !transferred {
            // Fails only if Raft has stopped.
            let _ = self.node.raft.trigger().elect(false).await;
        }
        transferred
    }

    /// Starts a transfer to `to`, and returns whether another node became the leader within 2 s.
    async fn transfer_to(&self, to: NodeId, reason: &'static str) -> bool {
        tracing::info!(%to, why = reason, "transferring leadership");
        let raft = &self.node.raft;
        if raft.trigger().transfer_leader(to.0).await.is_err() {
            return false;
        }
        let own_id = self.node.id().0;
        let has_new_leader =
            |metrics: &RaftMetrics<_>| metrics.current_leader.is_some_and(|id| id != own_id);
        let wait = raft.wait(Some(Duration::from_secs(2)));
        let transferred = wait.metrics(has_new_leader, "another leader").await.is_ok();
        if !transferred {
            tracing::warn!(%to, "leadership transfer timed out; an election will follow");
        }
        transferred
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFER_AFTER: Duration = Duration::from_secs(60);

    fn voter(node: u64) -> Candidate {
        Candidate {
            node: NodeId(node),
            lag: 0,
            is_responsive: true,
            is_draining: false,
            is_full: false,
            is_relayed: false,
            lacks_route: false,
            is_preferred: false,
            is_witness: false,
        }
    }

    fn preferred(node: u64) -> Candidate {
        Candidate {
            is_preferred: true,
            ..voter(node)
        }
    }

    impl Candidate {
        fn behind(self, lag: u64) -> Candidate {
            Candidate { lag, ..self }
        }

        fn draining(mut self) -> Candidate {
            self.is_draining = true;
            self
        }

        fn silent(mut self) -> Candidate {
            self.is_responsive = false;
            self
        }
    }

    fn best_of(candidates: &[Candidate]) -> Option<u64> {
        best_candidate(candidates).map(|candidate| candidate.node.0)
    }

    #[test]
    fn prefers_healthy_caught_up_successor() {
        let (draining, behind) = (voter(2).draining(), voter(3).behind(7));
        assert_eq!(best_of(&[draining.clone(), behind.clone()]), Some(3));
        assert_eq!(best_of(&[behind.clone(), voter(4)]), Some(4));
        assert_eq!(best_of(&[voter(4), preferred(5).behind(9)]), Some(5));
        assert_eq!(best_of(&[preferred(5).behind(100), behind]), Some(3));
        assert_eq!(best_of(&[draining]), Some(2), "better than an election");
        assert_eq!(best_of(&[preferred(2).silent()]), None);
    }

    #[tokio::test(start_paused = true)]
    async fn returns_to_preferred_region_after_delay() {
        let (mut planner, start) = (TransferPlanner::default(), Instant::now());
        let mut at = |seconds: u64, candidates: &[Candidate]| {
            let now = start + Duration::from_secs(seconds);
            let to = planner.next_target(false, candidates, PREFER_AFTER, now);
            to.map(|node| node.0)
        };
        assert_eq!(at(0, &[voter(2), preferred(3)]), None);
        assert_eq!(at(59, &[voter(2), preferred(3)]), None);
        assert_eq!(at(60, &[voter(2), preferred(3).silent()]), None);
        assert_eq!(at(61, &[voter(2), preferred(3)]), None, "timer restarted");
        let full = Candidate {
            is_full: true,
            ..preferred(3)
        };
        assert_eq!(at(121, &[voter(2), preferred(3)]), Some(3));
        assert_eq!(at(130, &[voter(2), full.clone()]), None, "disk is full");
        assert_eq!(best_of(&[full, voter(2)]), Some(2));
        assert_eq!(at(200, &[voter(2), voter(3)]), None, "none is preferred");
    }

    #[tokio::test(start_paused = true)]
    async fn relayed_voter_leads_only_as_last_resort() {
        let relayed = Candidate {
            is_relayed: true,
            ..preferred(3)
        };
        assert_eq!(best_of(&[voter(2).behind(9), relayed.clone()]), Some(2));
        assert_eq!(best_of(&[voter(2).silent(), relayed.clone()]), Some(3));
        let (mut planner, start) = (TransferPlanner::default(), Instant::now());
        let mut at = |seconds: u64, candidate: &Candidate| {
            let now = start + Duration::from_secs(seconds);
            planner.next_target(false, std::slice::from_ref(candidate), PREFER_AFTER, now)
        };
        for seconds in (0..600).step_by(50) {
            assert_eq!(at(seconds, &preferred(3)), None, "the link flaps");
            assert_eq!(at(seconds + 40, &relayed), None);
        }
        assert_eq!(at(600, &preferred(3)), None);
        assert_eq!(at(660, &preferred(3)), Some(NodeId(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn leader_without_routes_from_a_majority_transfers_to_one_of_them() {
        let (mut planner, start) = (TransferPlanner::default(), Instant::now());
        let mut at = |seconds: u64, without_route: u64| {
            let candidates = [2, 3, 4, 5].map(|node| Candidate {
                lacks_route: node < 2 + without_route,
                ..voter(node).behind(10 - node)
            });
            let now = start + Duration::from_secs(seconds);
            let to = planner.replacement_if_unreachable(&candidates, now);
            to.map(|node| node.0)
        };
        assert_eq!((at(0, 2), at(60, 2)), (None, None), "a minority");
        assert_eq!((at(61, 3), at(64, 2), at(65, 3)), (None, None, None));
        assert_eq!((at(68, 3), at(69, 3)), (None, Some(4)));
        assert_eq!(at(70, 3), None, "the delay starts again");
    }

    #[test]
    fn only_relays_to_voters_count() {
        let route = |node, relays| pb::PeerRoute { node, relays };
        let health = pb::Health {
            routes: vec![route(1, vec![]), route(4, vec![1])],
            ..pb::Health::default()
        };
        assert!(!needs_relay(&health, 1..=3));
        assert!(needs_relay(&health, 1..=4));
    }

    #[tokio::test(start_paused = true)]
    async fn backs_off_after_failed_transfer() {
        let (mut planner, start) = (TransferPlanner::default(), Instant::now());
        let now = |seconds: u64| start + Duration::from_secs(seconds);
        let both = [voter(2), preferred(3)];
        let transfers_at = |planner: &mut TransferPlanner, seconds: u64| {
            let to = planner.next_target(false, &both, Duration::ZERO, now(seconds));
            to.is_some()
        };
        assert!(transfers_at(&mut planner, 0));
        planner.record_failure(now(0));
        assert!(!transfers_at(&mut planner, 4) && transfers_at(&mut planner, 5));
        planner.record_failure(now(5));
        assert!(!transfers_at(&mut planner, 14) && transfers_at(&mut planner, 15));
    }

    #[tokio::test(start_paused = true)]
    async fn draining_leader_transfers_to_any_healthy_voter() {
        let (mut planner, now) = (TransferPlanner::default(), Instant::now());
        let mut next_target = |candidates: &[Candidate]| {
            let to = planner.next_target(true, candidates, PREFER_AFTER, now);
            to.map(|node| node.0)
        };
        let draining = preferred(2).draining();
        assert_eq!(next_target(&[draining.clone(), voter(3)]), Some(3));
        assert_eq!(next_target(std::slice::from_ref(&draining)), None);
        assert_eq!(next_target(&[draining, voter(3).behind(100)]), None);
    }
}
