//! The read lease that this node holds: the leader's promise not to acknowledge a write before this
//! node has applied it. While it is valid the node is *fresh*: its state contains every
//! acknowledged write that the lease covers (invariant A9). Callers pass in the time, which must
//! include system suspend.
//!
//! A lease runs from the moment its request was *sent*, and takes effect only once the index in the
//! response has been applied. A read takes the deadline before it opens its view, and is consistent
//! only if that same deadline has not passed when the read finishes.

use std::time::Duration;

use crate::consensus::lease::coverage::Coverage;
use crate::model::fault::Fault;

/// How long a lease lasts. The leader assumes 2.5 s, to allow for clock drift.
const LEASE_DURATION: Duration = Duration::from_secs(2);

/// After a failed request, reads are marked as stale for this long without asking the leader.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// This node's read lease, and the outcome of its latest requests to the leader.
#[derive(Debug)]
pub struct HeldLease {
    /// When the lease expires, or zero if there is none.
    deadline: Duration,
    /// When the latest full lease expires. This is never after `deadline`.
    full_deadline: Duration,
    /// The last time that this node was known to have every acknowledged write, or its start time.
    confirmed_at: Duration,
    /// When the leader last responded with a read index.
    leader_responded_at: Option<Duration>,
    leader_failed_at: Option<Duration>,
    is_released: bool,
}

impl HeldLease {
    pub fn new(started_at: Duration) -> HeldLease {
        HeldLease {
            deadline: Duration::ZERO,
            full_deadline: Duration::ZERO,
            confirmed_at: started_at,
            leader_responded_at: None,
            leader_failed_at: None,
            is_released: false,
        }
    }

    /// Returns until when this node has a lease with at least the `needed` coverage.
    pub fn deadline(&self, needed: Coverage) -> Duration {
        match needed {
            Coverage::Full => self.full_deadline,
            Coverage::Partial => self.deadline,
        }
    }

    pub fn is_fresh(&self, now: Duration) -> bool {
        now < self.deadline
    }

    /// Extends the lease, after applying the response to a lease request sent at `sent_at`.
    pub fn renew(&mut self, sent_at: Duration, coverage: Coverage) {
        if !self.is_released {
            self.deadline = self.deadline.max(sent_at + LEASE_DURATION);
            if coverage == Coverage::Full || Fault::TrustsPartialLeases.is_injected() {
                self.full_deadline = self.full_deadline.max(sent_at + LEASE_DURATION);
            }
        }
        self.record_confirmed(sent_at);
    }

    /// Records that the response to a request sent at `sent_at` has been applied.
    pub fn record_confirmed(&mut self, sent_at: Duration) {
        self.confirmed_at = self.confirmed_at.max(sent_at);
    }

    pub fn record_response(&mut self, now: Duration) {
        self.leader_responded_at = Some(now);
        self.leader_failed_at = None;
    }

    pub fn record_failure(&mut self, now: Duration) {
        self.leader_failed_at = Some(now);
    }

    /// Invalidates the lease until the next renewal. Called after a snapshot is installed.
    pub fn invalidate(&mut self) {
        self.deadline = Duration::ZERO;
        self.full_deadline = Duration::ZERO;
    }

    pub fn is_released(&self) -> bool {
        self.is_released
    }

    /// Gives up the lease permanently, when this node halts or stops. A stopping node can then tell
    /// the leader not to wait for it.
    pub fn release(&mut self) {
        self.invalidate();
        self.is_released = true;
    }

    /// Returns whether a read should ask the leader, which is pointless just after a failure.
    pub fn may_ask_leader(&self, now: Duration) -> bool {
        self.leader_failed_at
            .is_none_or(|at| now >= at + RETRY_DELAY)
    }

    pub fn confirmed_at(&self) -> Duration {
        self.confirmed_at
    }

    /// Returns whether the leader confirmed its quorum to this node within the last `window`.
    pub fn leader_responded_within(&self, window: Duration, now: Duration) -> bool {
        self.leader_responded_at.is_some_and(|at| now < at + window)
    }
}

#[cfg(test)]
mod tests {
    use super::Coverage::{Full, Partial};
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn lease_starts_when_request_is_sent() {
        let mut lease = HeldLease::new(ms(1_000));
        assert!(!lease.is_fresh(ms(1_000)));
        lease.renew(ms(1_500), Full);
        assert!(lease.is_fresh(ms(3_499)));
        assert!(!lease.is_fresh(ms(3_500)));
    }

    #[test]
    fn older_response_does_not_shorten_lease() {
        let mut lease = HeldLease::new(ms(0));
        lease.renew(ms(1_500), Full);
        lease.renew(ms(1_000), Full);
        assert_eq!(lease.deadline(Full), ms(3_500));
        assert_eq!(lease.confirmed_at(), ms(1_500));
    }

    #[test]
    fn partial_lease_does_not_extend_full_lease() {
        let mut lease = HeldLease::new(ms(0));
        lease.renew(ms(1_000), Full);
        lease.renew(ms(1_500), Partial);
        assert_eq!(lease.deadline(Full), ms(3_000));
        assert_eq!(lease.deadline(Partial), ms(3_500));
        lease.invalidate();
        assert_eq!(lease.deadline(Full), ms(0));
    }

    #[test]
    fn read_confirmation_grants_no_lease() {
        let mut lease = HeldLease::new(ms(0));
        lease.record_confirmed(ms(1_500));
        assert!(!lease.is_fresh(ms(1_501)));
        assert_eq!(lease.confirmed_at(), ms(1_500));
    }

    #[test]
    fn invalidation_keeps_confirmation_time() {
        let mut lease = HeldLease::new(ms(0));
        lease.renew(ms(1_500), Full);
        lease.invalidate();
        assert!(!lease.is_fresh(ms(1_501)));
        assert_eq!(lease.confirmed_at(), ms(1_500));
    }

    #[test]
    fn released_lease_is_not_renewed() {
        let mut lease = HeldLease::new(ms(0));
        lease.release();
        assert!(lease.is_released(), "renewal must stop");
        lease.renew(ms(1_500), Full);
        assert!(!lease.is_fresh(ms(1_501)));
    }

    #[test]
    fn reads_skip_leader_after_failure() {
        let mut lease = HeldLease::new(ms(0));
        assert!(lease.may_ask_leader(ms(1)));
        lease.record_failure(ms(1_000));
        assert!(!lease.may_ask_leader(ms(1_499)));
        assert!(lease.may_ask_leader(ms(1_500)));
        lease.record_response(ms(1_200));
        assert!(lease.may_ask_leader(ms(1_201)));
    }
}
