//! Determines from the votes of a campaign when the voters' holds had ended (invariant A9).
//!
//! A voter grants a vote or a pre-vote only after its [`VOTE_HOLD`]. If it supports a leader between
//! the two, it withholds the vote for another whole hold. A vote that follows a pre-vote sooner
//! therefore proves that the hold had ended at the pre-vote, one round trip before the election.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::consensus::lease::inherited::VOTE_HOLD;
use crate::model::fault::Fault;
use crate::model::topology::NodeId;
use crate::util::clock::Clock;
use crate::util::locks::Locked;

/// How long after its request a pre-vote counts. Half of the hold, to allow for clock drift.
const MAX_PRE_VOTE_AGE: Duration = VOTE_HOLD.checked_div(2).expect("2 is not zero");

/// The votes of this node's latest campaign, and the clock that times them.
pub struct ReceivedVotes {
    pub clock: Clock,
    campaign: Mutex<Campaign>,
}

impl ReceivedVotes {
    pub fn new(clock: Clock) -> ReceivedVotes {
        ReceivedVotes {
            clock,
            campaign: Mutex::default(),
        }
    }

    pub fn campaign(&self) -> MutexGuard<'_, Campaign> {
        self.campaign.locked()
    }
}

/// When a granted pre-vote was requested and received.
#[derive(Clone, Copy, Debug)]
pub struct PreVote {
    pub requested_at: Duration,
    pub received_at: Duration,
}

/// The granted pre-votes and votes of one term. Callers pass in the time.
#[derive(Debug, Default)]
pub struct Campaign {
    term: u64,
    pre_votes: BTreeMap<NodeId, PreVote>,
    holds_ended_at: Option<Duration>,
}

impl Campaign {
    /// Starts over if `term` is new. Returns `false` if it has been superseded.
    fn enter(&mut self, term: u64) -> bool {
        if term > self.term {
            *self = Campaign {
                term,
                ..Campaign::default()
            };
        }
        term == self.term
    }

    pub fn record_pre_vote(&mut self, term: u64, voter: NodeId, pre_vote: PreVote) {
        if self.enter(term) {
            self.pre_votes.insert(voter, pre_vote);
        }
    }

    /// Records a granted vote. Every vote must be recorded before Raft counts it.
    pub fn record_vote(&mut self, term: u64, voter: NodeId, now: Duration) {
        if !self.enter(term) {
            return;
        }
        let is_recent = |pre_vote: &&PreVote| {
            now < pre_vote.requested_at + MAX_PRE_VOTE_AGE || Fault::CountsOldPreVotes.is_injected()
        };
        let pre_vote = self.pre_votes.get(&voter).filter(is_recent);
        let ended_at = pre_vote.map_or(now, |pre_vote| pre_vote.received_at);
        self.holds_ended_at = self.holds_ended_at.max(Some(ended_at));
    }

    /// Returns a time by which the hold of every peer that voted in `term` had ended, if one is known.
    pub fn holds_ended_at(&self, term: u64) -> Option<Duration> {
        self.holds_ended_at.filter(|_| term == self.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::lease::inherited::InheritedLeases;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const TERM: u64 = 7;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn pre_vote(requested_ms: u64, received_ms: u64) -> PreVote {
        PreVote {
            requested_at: ms(requested_ms),
            received_at: ms(received_ms),
        }
    }

    #[test]
    fn a_prompt_vote_dates_from_its_pre_vote() {
        let mut campaign = Campaign::default();
        campaign.record_pre_vote(TERM, A, pre_vote(5_000, 5_150));
        assert_eq!(campaign.holds_ended_at(TERM), None);
        campaign.record_vote(TERM, A, ms(5_300));
        assert_eq!(campaign.holds_ended_at(TERM), Some(ms(5_150)));
    }

    #[test]
    fn a_pre_vote_counts_only_for_its_voter() {
        let mut campaign = Campaign::default();
        campaign.record_pre_vote(TERM, A, pre_vote(5_000, 5_150));
        campaign.record_vote(TERM, B, ms(5_290));
        campaign.record_vote(TERM, A, ms(5_300));
        assert_eq!(campaign.holds_ended_at(TERM), Some(ms(5_290)));
    }

    #[test]
    fn votes_count_only_for_the_latest_term() {
        let mut campaign = Campaign::default();
        campaign.record_vote(TERM, A, ms(5_000));
        campaign.record_pre_vote(TERM + 1, A, pre_vote(5_000, 5_150));
        campaign.record_vote(TERM, B, ms(5_300));
        assert_eq!(campaign.holds_ended_at(TERM), None);
        assert_eq!(campaign.holds_ended_at(TERM + 1), None);
    }

    /// Runs an election in which the voter supports a leader at `supported_ms`. `delays` are those of
    /// the pre-vote request, its response, the vote request and its response. Returns the new
    /// leader's bound on earlier leases, or `None` if the voter withholds a vote.
    fn elect(supported_ms: u64, delays: [u64; 4]) -> Option<Duration> {
        const REQUESTED_MS: u64 = 3_000;
        let mut now_ms = REQUESTED_MS;
        let [pre_voted_ms, received_ms, voted_ms, elected_ms] = delays.map(|delay| {
            now_ms += delay;
            now_ms
        });
        let mut voter = InheritedLeases::new(ms(0));
        for asked_ms in [pre_voted_ms, voted_ms] {
            if supported_ms <= asked_ms {
                voter.record_support(ms(supported_ms));
            }
            if !voter.vote_delay(ms(asked_ms)).is_zero() {
                return None;
            }
        }
        // After its vote, the voter refuses the earlier leader.
        if supported_ms > voted_ms {
            return None;
        }
        let mut campaign = Campaign::default();
        campaign.record_pre_vote(TERM, A, pre_vote(REQUESTED_MS, received_ms));
        campaign.record_vote(TERM, A, ms(elected_ms));
        let candidate = InheritedLeases::new(ms(0));
        Some(candidate.granted_until(TERM, ms(elected_ms), campaign.holds_ended_at(TERM)))
    }

    #[test]
    fn a9_the_bound_covers_every_support_of_a_voter() {
        const DELAYS_MS: [u64; 6] = [0, 100, 400, 900, 2_000, 2_500];
        let mut elections = 0;
        for combination in 0..DELAYS_MS.len().pow(4) {
            let digit = |place: u32| combination / DELAYS_MS.len().pow(place) % DELAYS_MS.len();
            let delays = [0, 1, 2, 3].map(|place| DELAYS_MS[digit(place)]);
            for supported_ms in (0..11_000).step_by(100) {
                if let Some(bound) = elect(supported_ms, delays) {
                    assert!(bound >= ms(supported_ms), "{supported_ms} {delays:?}");
                    elections += 1;
                }
            }
        }
        assert!(elections > 0);
    }
}
