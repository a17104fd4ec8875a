//! Bounds how long a new leader must wait for the read leases of earlier leaders. A node with such
//! a lease serves reads without asking any leader, so a write that it lacks must not be
//! acknowledged until the lease expires (invariant A9). Callers pass in the time.
//!
//! A node *supports* a leader when it accepts an append, or grants a lease as the leader. It then
//! withholds its vote for [`VOTE_HOLD`]. It does the same after a start, because it has forgotten
//! what it did before.
//!
//! A lease is granted only after a quorum round that started after the request was sent, and that
//! quorum overlaps the one that elects the next leader. Every earlier lease was therefore requested
//! at least `VOTE_HOLD` before the last hold of the new leader's voters ended, and has nearly expired
//! by the first new write. `votes.rs` determines that time.
//!
//! Votes for a leadership transfer are not withheld. A leader that is elected that way assumes that
//! every node obtained a lease at the moment of the election.

use std::time::Duration;

/// How long a node withholds its vote. This is the leader's maximum lease duration without its
/// margin for clock drift. A follower does not campaign sooner.
pub const VOTE_HOLD: Duration = Duration::from_secs(2);

/// The first cluster version in which every node withholds its vote.
pub const VOTES_HELD_SINCE: u32 = 5;

/// Tracks when this node last supported a leader.
#[derive(Debug)]
pub struct InheritedLeases {
    supported_at: Duration,
    /// The latest term for which leadership was transferred to this node.
    transferred_term: Option<u64>,
}

impl InheritedLeases {
    pub fn new(started_at: Duration) -> InheritedLeases {
        InheritedLeases {
            supported_at: started_at,
            transferred_term: None,
        }
    }

    /// Records that this node accepted an append, or granted a lease as the leader.
    pub fn record_support(&mut self, now: Duration) {
        self.supported_at = self.supported_at.max(now);
    }

    /// Records that leadership is being transferred to this node for `term`.
    pub fn record_transfer(&mut self, term: u64) {
        self.transferred_term = self.transferred_term.max(Some(term));
    }

    /// Returns how much longer this node must withhold a vote that is not for a transfer.
    pub fn vote_delay(&self, now: Duration) -> Duration {
        (self.supported_at + VOTE_HOLD).saturating_sub(now)
    }

    /// Returns the latest time at which a lease may have been requested from an earlier leader.
    /// `holds_ended_at` is when the holds of the other voters had ended, if that is known.
    pub fn granted_until(
        &self,
        term: u64,
        elected_at: Duration,
        holds_ended_at: Option<Duration>,
    ) -> Duration {
        if self.transferred_term == Some(term) {
            elected_at
        } else {
            holds_ended_at
                .map_or(elected_at, |ended_at| ended_at.min(elected_at))
                .saturating_sub(VOTE_HOLD)
                .max(self.supported_at)
                .min(elected_at)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::lease::grantor::MAX_LEASE_DURATION;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn withholds_vote_after_supporting_leader() {
        let mut inherited = InheritedLeases::new(ms(1_000));
        assert_eq!(inherited.vote_delay(ms(1_500)), ms(1_500), "after a start");
        inherited.record_support(ms(10_000));
        inherited.record_support(ms(9_000));
        assert_eq!(inherited.vote_delay(ms(11_999)), ms(1));
        assert_eq!(inherited.vote_delay(ms(12_000)), ms(0));
    }

    #[test]
    fn elected_leader_waits_for_remainder_of_lease() {
        let mut inherited = InheritedLeases::new(ms(0));
        inherited.record_support(ms(10_000));
        let wait = |holds_ended_at| {
            inherited.granted_until(7, ms(13_000), holds_ended_at) + MAX_LEASE_DURATION - ms(13_000)
        };
        assert_eq!(wait(None), ms(500));
        assert_eq!(wait(Some(ms(12_850))), ms(350));
        assert_eq!(wait(Some(ms(13_100))), ms(500), "a vote after the election");
    }

    #[test]
    fn candidate_counts_its_own_support() {
        let mut inherited = InheritedLeases::new(ms(0));
        inherited.record_support(ms(12_000));
        for holds_ended_at in [None, Some(ms(12_850))] {
            assert_eq!(
                inherited.granted_until(7, ms(13_000), holds_ended_at),
                ms(12_000)
            );
        }
    }

    #[test]
    fn transferred_leader_waits_for_full_lease() {
        let mut inherited = InheritedLeases::new(ms(0));
        inherited.record_transfer(7);
        for holds_ended_at in [None, Some(ms(12_850))] {
            assert_eq!(
                inherited.granted_until(7, ms(13_000), holds_ended_at),
                ms(13_000)
            );
        }
        assert_eq!(inherited.granted_until(8, ms(13_000), None), ms(11_000));
    }
}
