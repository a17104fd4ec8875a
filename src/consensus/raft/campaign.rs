//! Starts a follower's campaign as soon as it can succeed.
//!
//! openraft waits for its leader lease, and then for a whole election timeout. After a crash or a
//! partition, the second wait only delays the failover. This module therefore starts one
//! pre-vote when the lease and the vote hold have ended. If that fails,
//! openraft's timer repeats it. A leader that still answers pings, or whose heartbeats have recently
//! been late, may be only overloaded, so it gets the whole timeout.
//!
//! The timing affects only availability. Voters check the lease, the hold and the log as usual.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::RaftState;
use openraft::async_runtime::Instant as _;
use openraft::type_config::alias::InstantOf;

use crate::consensus::arbiter::member::voter_nodes;
use crate::consensus::leader::leadership::Leader;
use crate::consensus::lease::inherited::VOTE_HOLD;
use crate::consensus::node::RaftNode;
use crate::consensus::raft::core_state::inspect;
use crate::consensus::raft::types::TypeConfig;
use crate::model::topology::NodeId;

type Instant = InstantOf<TypeConfig>;

/// How often a node reads the time of its last contact with the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Two consecutive polls find contacts that are further apart only if the leader, the link or this
/// node has stalled. Exceeds [`POLL_INTERVAL`] plus the longest heartbeat interval.
const LATE_GAP: Duration = Duration::from_secs(1);
/// How long a late heartbeat rules out an early campaign.
const LATENESS_MEMORY: Duration = Duration::from_mins(1);
/// openraft's lease includes its last instant.
const EXPIRY_MARGIN: Duration = Duration::from_millis(1);
/// The longest time that a pre-vote request waits for the end of this node's leader lease.
const MAX_LEASE_WAIT: Duration = Duration::from_secs(1);

/// Detects silences that ended without a change of leader.
#[derive(Default)]
struct Punctuality {
    last_contact: Option<(NodeId, Instant)>,
    late_contact: Option<Instant>,
}

impl Punctuality {
    /// Records the result of a poll: the leader and its last contact, if this node follows one.
    fn observe(&mut self, contact: Option<(NodeId, Instant)>) {
        if let (Some((leader, before)), Some((current_leader, at))) = (self.last_contact, contact)
            && leader == current_leader
            && at.saturating_duration_since(before) > LATE_GAP
        {
            self.late_contact = Some(at);
        }
        self.last_contact = contact;
    }

    fn was_recently_late(&self, now: Instant) -> bool {
        self.late_contact
            .is_some_and(|at| now.saturating_duration_since(at) < LATENESS_MEMORY)
    }
}

/// A voter that could replace the leader. The greatest campaigns first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Contender {
    /// A witness would only transfer the leadership, which pauses writes again.
    stores_blobs: bool,
    /// Within a term, the candidate with the higher ID wins. A lower one that campaigns later cannot depose it.
    id: NodeId,
}

/// Returns how many heartbeat intervals `own` leaves to the `others` before it campaigns.
fn turn(own: Contender, others: &[Contender]) -> u32 {
    // Two contenders cannot split the vote, and only the one with the longer log can win.
    if others.len() == 1 && own.stores_blobs {
        return 0;
    }
    let ahead = others.iter().filter(|other| **other > own).count();
    u32::try_from(ahead).unwrap_or(u32::MAX)
}

/// Returns how long after its last contact with the leader openraft refuses every pre-vote.
fn leader_lease(node: &RaftNode) -> Duration {
    Duration::from_millis(node.raft.config().election_timeout_max) + EXPIRY_MARGIN
}

/// Returns how long the leader must be silent before this node campaigns against the other `voters`.
fn max_silence(node: &RaftNode, voters: &[NodeId]) -> Duration {
    let view = node.view();
    let contender = |id: NodeId| Contender {
        stores_blobs: !view.is_witness(id),
        id,
    };
    let others = Vec::from_iter(voters.iter().copied().map(contender));
    let heartbeat = Duration::from_millis(node.raft.config().heartbeat_interval);
    leader_lease(node).max(VOTE_HOLD) + heartbeat * turn(contender(node.id()), &others)
}

/// Returns whether the leader has answered a ping after it had missed two heartbeats.
fn has_outlived_heartbeats(
    since_heartbeat: Duration,
    since_ping: Duration,
    heartbeat_interval: Duration,
) -> bool {
    since_heartbeat.saturating_sub(since_ping) > heartbeat_interval * 2
}

/// Starts a pre-vote once each time that the leader falls silent, until the node stops.
pub(crate) async fn campaign_after_silence(node: Arc<RaftNode>, leader: Arc<Leader>) {
    let own_id = node.id();
    let read = move |state: &RaftState<TypeConfig>| {
        let leader_id = NodeId(state.vote_ref().leader_id.node_id);
        let voters = voter_nodes(state.membership_state.effective().membership());
        let others = Vec::from_iter(voters.filter(|id| *id != own_id && *id != leader_id));
        Some((state.last_leader_contact()?, leader_id, others))
    };
    let campaign = async {
        let mut handled_contact = None;
        let mut punctuality = Punctuality::default();
        // The metrics lag, so they could miss a vote that this node has just granted.
        while let Some(following) = inspect(&node.raft, read).await {
            punctuality.observe(following.as_ref().map(|(at, id, _)| (*id, *at)));
            let was_late = punctuality.was_recently_late(Instant::now());
            node.heartbeats_were_late.store(was_late, Ordering::Relaxed);
            let following = following.filter(|(contact, ..)| handled_contact != Some(*contact));
            let Some((contact, leader_id, others)) = following else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let vote_delay = leader.inherited_leases().vote_delay(node.clock.now());
            let delay = max_silence(&node, &others).saturating_sub(contact.elapsed());
            let delay = delay.max(vote_delay);
            if !delay.is_zero() {
                tokio::time::sleep(delay.min(POLL_INTERVAL)).await;
                continue;
            }
            handled_contact = Some(contact);
            let heartbeat = Duration::from_millis(node.raft.config().heartbeat_interval);
            let since_ping = node.peers.silent_for(leader_id);
            if was_late || has_outlived_heartbeats(contact.elapsed(), since_ping, heartbeat) {
                continue;
            }
            // A stalled or halted node turns its elections off, which a trigger would override.
            if node.raft.runtime_config().is_elect_enabled() && !node.is_withdrawn() {
                // Fails only if Raft has stopped.
                let _ = node.raft.trigger().elect(true).await;
            }
        }
    };
    node.stop.run_until_cancelled(campaign).await;
}

/// Waits for the end of this node's leader lease, if that is near. Voters hear the leader at slightly
/// different times, and a pre-vote that is refused for arriving early costs an election timeout.
pub(super) async fn wait_for_expiring_lease(node: &RaftNode) {
    let Some(contact) = node.raft_metrics().last_leader_contact else {
        return;
    };
    if node.heartbeats_were_late.load(Ordering::Relaxed) {
        return;
    }
    let remaining = leader_lease(node).saturating_sub(contact.elapsed());
    if !remaining.is_zero() && remaining <= MAX_LEASE_WAIT {
        tokio::time::sleep(remaining).await;
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;
    use crate::consensus::raft::timing::Profile;

    #[test]
    fn only_a_ping_after_the_missed_heartbeats_shows_a_live_leader() {
        let ms = Duration::from_millis;
        for (since_ping_ms, is_alive) in
            [(100, true), (1_500, true), (1_800, false), (2_900, false)]
        {
            let found = has_outlived_heartbeats(ms(2_000), ms(since_ping_ms), ms(200));
            assert_eq!(found, is_alive, "{since_ping_ms}");
        }
    }

    /// Returns whether heartbeats count as late at `now_ms`. Each poll has a leader and a time of contact.
    fn was_late(polls: &[Option<(u64, u64)>], now_ms: u64) -> bool {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut punctuality = Punctuality::default();
        for poll in polls {
            punctuality.observe(poll.map(|(leader, ms)| (NodeId(leader), at(ms))));
        }
        punctuality.was_recently_late(at(now_ms))
    }

    #[test]
    fn a_silence_that_the_leader_ends_is_remembered_for_a_minute() {
        let polls = [0, 0, 1_500, 1_900].map(|ms| Some((1, ms)));
        assert!(was_late(&polls, 2_000));
        assert!(was_late(&polls, 61_000));
        assert!(!was_late(&polls, 62_000));
    }

    #[test]
    fn a_lasting_silence_or_a_failover_is_not_a_late_heartbeat() {
        assert!(!was_late(
            &[0, 400, 800, 800].map(|ms| Some((1, ms))),
            4_000
        ));
        assert!(!was_late(&[Some((1, 0)), Some((2, 3_000))], 3_000));
        assert!(!was_late(&[Some((1, 0)), None, Some((1, 9_000))], 9_000));
    }

    #[test]
    fn no_profile_has_late_heartbeats_on_schedule() {
        for profile in Profile::value_variants() {
            assert!(profile.timing().heartbeat + POLL_INTERVAL < LATE_GAP);
        }
    }

    /// Returns the turn of each contender. The node with ID `witness`, if any, is a witness.
    fn turns(ids: &[u64], witness: Option<u64>) -> Vec<u32> {
        let contender = |id: &u64| Contender {
            stores_blobs: witness != Some(*id),
            id: NodeId(*id),
        };
        let turn_of = |own: &u64| {
            let others = ids.iter().filter(|id| *id != own).map(contender);
            turn(contender(own), &Vec::from_iter(others))
        };
        ids.iter().map(turn_of).collect()
    }

    #[test]
    fn one_or_two_contenders_campaign_immediately() {
        assert_eq!(turns(&[1], None), [0]);
        assert_eq!(turns(&[1], Some(1)), [0]);
        assert_eq!(turns(&[1, 2], None), [0, 0]);
    }

    #[test]
    fn more_contenders_take_turns_from_the_highest_id() {
        assert_eq!(turns(&[1, 2, 3, 4], None), [3, 2, 1, 0]);
    }

    #[test]
    fn a_witness_campaigns_last() {
        assert_eq!(turns(&[1, 2], Some(2)), [0, 1]);
        assert_eq!(turns(&[1, 2, 3], Some(3)), [1, 0, 2]);
    }
}
