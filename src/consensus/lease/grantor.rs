//! The leader's record of the read leases that it has granted. Performs no I/O: callers pass in the
//! time.
//!
//! A node with a read lease, called *fresh*, serves reads without asking the leader. A write is
//! therefore acknowledged only once each such node has applied it or its lease has expired
//! (invariant A9). This module determines which nodes a write must wait for. An untagged push does
//! not wait for a partial lease.
//!
//! A grant names the log index that the node must apply to use it. The grant is recorded before
//! that index is known, and until then delays every write. It is timestamped no earlier than the
//! node sent its request, so the lease has expired [`MAX_LEASE_DURATION`] later even if clock rates
//! differ by up to 11%.
//!
//! The record covers one term. Any node may also hold a lease from an earlier leader, for a period
//! that the `inherited` module bounds. Such a lease counts as a full one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::consensus::lease::coverage::Coverage;
use crate::model::fault::Fault;
use crate::model::topology::NodeId;

/// How long the leader assumes that a lease lasts: the holder's 2 s plus a margin for clock drift.
pub const MAX_LEASE_DURATION: Duration = Duration::from_millis(2500);

/// A node gets no lease while it is missing entries that the leader applied this long ago. It could
/// not apply the lease's index in time to use it, and would only delay writes over and over.
const MAX_APPLY_LAG: Duration = Duration::from_millis(1500);
/// The minimum time between two samples of the leader's applied index.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The leases granted in one term, and each node's progress in applying the log.
#[derive(Debug)]
pub struct Grants {
    /// The latest time at which a lease may have been requested from an earlier leader.
    inherited_until: Duration,
    /// Samples of the leader's applied index, oldest first, going back at least [`MAX_APPLY_LAG`].
    own_applied: VecDeque<(Duration, u64)>,
    nodes: BTreeMap<NodeId, Follower>,
    last_grant_id: u64,
}

#[derive(Debug, Default)]
struct Follower {
    applied: u64,
    /// The highest index of a write that had to wait for this node's lease to expire.
    missed_index: u64,
    /// Whether the node has not caught up since it delayed a write.
    is_late: bool,
    /// Whether the node has released its lease and not requested another one since.
    has_released: bool,
    grants: Vec<Grant>,
    /// Whether the node is being removed, and therefore gets no more leases.
    is_revoked: bool,
}

#[derive(Debug)]
struct Grant {
    id: GrantId,
    coverage: Coverage,
    granted_at: Duration,
    /// The index that the holder must apply to use the lease, or 0 until it is known.
    index: u64,
}

/// Identifies a grant between [`Grants::begin`] and [`Grants::finish`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantId(u64);

impl Grants {
    pub fn new(inherited_until: Duration) -> Grants {
        Grants {
            inherited_until,
            own_applied: VecDeque::new(),
            nodes: BTreeMap::new(),
            last_grant_id: 0,
        }
    }

    /// Samples the leader's own applied index.
    pub fn record_own_applied(&mut self, now: Duration, applied: u64) {
        let last = self.own_applied.back().map(|(at, _)| *at);
        if last.is_none_or(|at| now >= at + SAMPLE_INTERVAL) {
            self.own_applied.push_back((now, applied));
        }
        while self
            .own_applied
            .get(1)
            .is_some_and(|(at, _)| now >= *at + MAX_APPLY_LAG)
        {
            self.own_applied.pop_front();
        }
    }

    /// Returns the index that a node must have applied to get a lease.
    fn min_applied(&self, now: Duration) -> u64 {
        let old_sample = self
            .own_applied
            .front()
            .filter(|(at, _)| now >= *at + MAX_APPLY_LAG);
        old_sample.map_or(0, |(_, applied)| *applied)
    }

    /// Records that `node` is about to be granted a lease. Returns `None` if the node is being
    /// removed, or if it delayed a write or is far behind and has not caught up yet.
    pub fn begin(&mut self, node: NodeId, coverage: Coverage, now: Duration) -> Option<GrantId> {
        let needed = self.min_applied(now);
        let follower = self.nodes.entry(node).or_default();
        follower.has_released = false;
        if follower.is_revoked || follower.applied < follower.missed_index.max(needed) {
            return None;
        }
        follower
            .grants
            .retain(|grant| now < grant.granted_at + MAX_LEASE_DURATION);
        self.last_grant_id += 1;
        let id = GrantId(self.last_grant_id);
        follower.grants.push(Grant {
            id,
            coverage,
            granted_at: now,
            index: 0,
        });
        Some(id)
    }

    /// Returns until when `node` may serve reads that miss writes committed from now on.
    pub fn fresh_until(&self, node: NodeId) -> Duration {
        let follower = self.nodes.get(&node);
        follower.map_or(self.inherited_until, |follower| {
            follower.fresh_without(u64::MAX, Coverage::Partial, self.inherited_until)
        })
    }

    /// Stops granting leases to `node`, which is being removed. Returns when its existing leases,
    /// including any from an earlier leader, will have expired.
    pub fn revoke(&mut self, node: NodeId) -> Duration {
        let inherited_until = self.inherited_until;
        let follower = self.nodes.entry(node).or_default();
        follower.is_revoked = true;
        follower.fresh_without(u64::MAX, Coverage::Partial, inherited_until)
    }

    /// Completes a grant with the `index` that `node` must apply, or cancels it if that is `None`.
    pub fn finish(&mut self, node: NodeId, id: GrantId, index: Option<u64>) {
        let Some(follower) = self.nodes.get_mut(&node) else {
            return;
        };
        match index {
            Some(index) => {
                let mut grants = follower.grants.iter_mut();
                if let Some(grant) = grants.find(|grant| grant.id == id) {
                    grant.index = index;
                }
            }
            None => follower.grants.retain(|grant| grant.id != id),
        }
    }

    /// Records that `node` has stopped serving reads.
    ///
    /// After a restart, the node must request a new lease. A delayed release cannot cancel that
    /// lease, because the peer listener rejects requests from an earlier start of a node.
    pub fn record_released(&mut self, node: NodeId) {
        self.nodes.entry(node).or_default().has_released = true;
    }

    /// Records how far `node` has applied the log. Returns `true` if the index advanced.
    pub fn record_applied(&mut self, node: NodeId, applied: u64) -> bool {
        let follower = self.nodes.entry(node).or_default();
        let advanced = applied > follower.applied;
        follower.applied = applied.max(follower.applied);
        follower.is_late &= follower.applied < follower.missed_index;
        advanced
    }

    /// Returns the highest applied index that `node` has reported.
    pub fn applied(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |follower| follower.applied)
    }

    /// Checks that no lease holder can miss the write. Otherwise returns the time at which the last
    /// blocking lease expires; the caller checks again then, or when a node reports progress.
    ///
    /// Considers `members` and every node that was recently granted a lease. Only a node that the
    /// write actually waited for is recorded as late.
    pub fn check_visible(
        &mut self,
        write: &mut PendingWrite,
        members: &[NodeId],
        now: Duration,
    ) -> Result<(), Duration> {
        for member in members {
            self.nodes.entry(*member).or_default();
        }
        let mut recheck_at = None;
        for (node, follower) in &mut self.nodes {
            if follower.has_released || follower.applied >= write.index {
                continue;
            }
            let fresh_until =
                follower.fresh_without(write.index, write.min_coverage, self.inherited_until);
            if now < fresh_until && !Fault::AcknowledgesBeforeVisible.is_injected() {
                write.waited_for.insert(*node);
                recheck_at = recheck_at.max(Some(fresh_until));
            } else if write.waited_for.contains(node) {
                follower.missed_index = follower.missed_index.max(write.index);
                if !std::mem::replace(&mut follower.is_late, true) {
                    write.late.insert(*node);
                }
            }
        }
        recheck_at.map_or(Ok(()), Err)
    }
}

/// A write that is waiting to become visible on all lease holders.
#[derive(Debug)]
pub struct PendingWrite {
    index: u64,
    min_coverage: Coverage,
    waited_for: BTreeSet<NodeId>,
    late: BTreeSet<NodeId>,
}

impl PendingWrite {
    /// The write waits for the leases with at least `min_coverage`.
    pub fn new(index: u64, min_coverage: Coverage) -> PendingWrite {
        PendingWrite {
            index,
            min_coverage,
            waited_for: BTreeSet::new(),
            late: BTreeSet::new(),
        }
    }

    /// Returns the nodes that became late by delaying this write until their lease expired.
    pub fn late(&self) -> impl Iterator<Item = &NodeId> {
        self.late.iter()
    }
}

impl Follower {
    /// Returns until when this node may hold a lease with at least `min_coverage`, without having
    /// applied `index`.
    fn fresh_without(
        &self,
        index: u64,
        min_coverage: Coverage,
        inherited_until: Duration,
    ) -> Duration {
        let is_covering = |grant: &&Grant| {
            min_coverage == Coverage::Partial
                || grant.coverage == Coverage::Full && !Fault::SkipsFullLeases.is_injected()
        };
        let below = self.grants.iter().filter(|grant| grant.index < index);
        below
            .filter(is_covering)
            .map(|grant| grant.granted_at)
            .fold(inherited_until, Duration::max)
            + MAX_LEASE_DURATION
    }
}

#[cfg(test)]
mod tests {
    use super::Coverage::{Full, Partial};
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const BOTH: [NodeId; 2] = [A, B];

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns the grants of a leader whose inherited leases have long expired.
    fn established_grants() -> Grants {
        Grants::new(ms(0))
    }

    fn grant(grants: &mut Grants, node: NodeId, now: Duration, index: u64) {
        let id = grants.begin(node, Full, now).unwrap();
        grants.finish(node, id, Some(index));
    }

    /// Checks whether a new write at `index` is visible on `nodes`. `now` is in milliseconds.
    fn check(grants: &mut Grants, index: u64, nodes: &[NodeId], now: u64) -> Result<(), Duration> {
        grants.check_visible(&mut PendingWrite::new(index, Partial), nodes, ms(now))
    }

    #[test]
    fn write_is_visible_once_all_members_applied() {
        let mut grants = established_grants();
        grant(&mut grants, A, ms(9_900), 6);
        grant(&mut grants, B, ms(9_000), 6);
        assert_eq!(check(&mut grants, 7, &BOTH, 10_000), Err(ms(12_400)));
        grants.record_applied(A, 7);
        assert_eq!(check(&mut grants, 7, &BOTH, 10_000), Err(ms(11_500)));
        grants.record_applied(B, 8);
        assert_eq!(check(&mut grants, 7, &BOTH, 10_000), Ok(()));
    }

    #[test]
    fn waits_for_silent_node_until_lease_expires() {
        let mut grants = established_grants();
        grants.record_applied(A, 7);
        grant(&mut grants, B, ms(10_000), 6);
        assert_eq!(check(&mut grants, 7, &BOTH, 12_499), Err(ms(12_500)));
        assert_eq!(check(&mut grants, 7, &BOTH, 12_500), Ok(()));
    }

    #[test]
    fn waits_only_for_leases_below_write_index() {
        let mut grants = established_grants();
        grant(&mut grants, A, ms(10_000), 7);
        grant(&mut grants, A, ms(10_500), 9);
        assert_eq!(check(&mut grants, 7, &[A], 10_600), Ok(()));
        assert_eq!(check(&mut grants, 8, &[A], 10_600), Err(ms(12_500)));
    }

    #[test]
    fn untagged_push_waits_only_for_full_leases() {
        let mut grants = established_grants();
        grant(&mut grants, A, ms(10_000), 6);
        let partial = grants.begin(A, Partial, ms(10_500)).unwrap();
        let mut untagged = PendingWrite::new(7, Full);
        let waiting = grants.check_visible(&mut untagged, &[A], ms(10_600));
        assert_eq!(waiting, Err(ms(12_500)), "for the earlier full lease");
        grants.finish(A, partial, Some(6));
        let mut untagged = PendingWrite::new(8, Full);
        let waiting = grants.check_visible(&mut untagged, &[A], ms(12_500));
        assert_eq!(waiting, Ok(()));
        assert_eq!(untagged.late().count(), 0);
        assert_eq!(check(&mut grants, 9, &[A], 12_500), Err(ms(13_000)));
        assert_eq!(grants.fresh_until(A), ms(13_000));
    }

    #[test]
    fn untagged_push_waits_for_inherited_leases() {
        let mut grants = Grants::new(ms(10_000));
        assert!(grants.begin(A, Partial, ms(10_100)).is_some());
        let mut untagged = PendingWrite::new(7, Full);
        let waiting = grants.check_visible(&mut untagged, &[A], ms(10_200));
        assert_eq!(waiting, Err(ms(12_500)));
    }

    #[test]
    fn pending_grant_blocks_every_write() {
        let mut grants = established_grants();
        let id = grants.begin(A, Full, ms(10_000)).unwrap();
        assert_eq!(check(&mut grants, 7, &[A], 10_000), Err(ms(12_500)));
        grants.finish(A, id, None);
        assert_eq!(check(&mut grants, 7, &[A], 10_000), Ok(()));
    }

    #[test]
    fn new_leader_waits_for_inherited_leases() {
        let mut grants = Grants::new(ms(10_000));
        assert_eq!(check(&mut grants, 7, &BOTH, 10_001), Err(ms(12_500)));
        assert_eq!(check(&mut grants, 7, &BOTH, 12_500), Ok(()));
    }

    #[test]
    fn late_node_gets_no_lease_until_caught_up() {
        let mut grants = established_grants();
        let mut write = PendingWrite::new(7, Partial);
        grant(&mut grants, A, ms(10_000), 6);
        let waiting = grants.check_visible(&mut write, &[A], ms(10_001));
        assert_eq!(waiting, Err(ms(12_500)));
        assert_eq!(grants.check_visible(&mut write, &[A], ms(12_500)), Ok(()));
        assert_eq!(write.late().collect::<Vec<_>>(), [&A], "once");
        assert_eq!(grants.check_visible(&mut write, &[A], ms(12_501)), Ok(()));
        assert_eq!(write.late().count(), 1);
        assert_eq!(grants.begin(A, Full, ms(12_501)), None);
        grants.record_applied(A, 6);
        assert_eq!(grants.begin(A, Full, ms(12_502)), None);
        grants.record_applied(A, 7);
        assert!(grants.begin(A, Full, ms(12_503)).is_some());
    }

    #[test]
    fn released_node_is_ignored_until_next_grant() {
        let mut grants = established_grants();
        grant(&mut grants, A, ms(10_000), 6);
        grants.record_released(A);
        assert_eq!(check(&mut grants, 7, &[A], 10_001), Ok(()));
        grant(&mut grants, A, ms(10_100), 7);
        assert_eq!(check(&mut grants, 8, &[A], 10_101), Err(ms(12_600)));
    }

    #[test]
    fn lagging_node_gets_lease_if_no_write_waited() {
        let mut grants = established_grants();
        for index in 7..20 {
            let mut write = PendingWrite::new(index, Partial);
            assert_eq!(grants.check_visible(&mut write, &[A], ms(10_000)), Ok(()));
        }
        assert!(grants.begin(A, Full, ms(10_001)).is_some());
    }

    #[test]
    fn revoked_node_gets_no_lease() {
        let mut grants = Grants::new(ms(9_000));
        assert_eq!(grants.revoke(B), ms(11_500), "inherited lease");
        grant(&mut grants, A, ms(10_000), 6);
        assert_eq!(grants.revoke(A), ms(12_500));
        assert_eq!(grants.begin(A, Full, ms(10_100)), None);
        assert_eq!(grants.revoke(A), ms(12_500), "the expiry does not move");
    }

    #[test]
    fn node_far_behind_gets_no_lease() {
        let mut grants = established_grants();
        let mut waited = 0;
        // A thousand writes per second, which the leader applies immediately and the node applies
        // three seconds late.
        for now in (10_000..40_000).step_by(100) {
            grants.record_own_applied(ms(now), now);
            grants.record_applied(A, now - 3_000);
            if now % 500 == 0
                && let Some(id) = grants.begin(A, Full, ms(now))
            {
                grants.finish(A, id, Some(now));
            }
            let write =
                grants.check_visible(&mut PendingWrite::new(now + 1, Partial), &[A], ms(now));
            waited += u32::from(write.is_err());
        }
        assert!(
            waited <= 40,
            "writes wait only until the lag is detected: {waited}"
        );
        grants.record_applied(A, 39_900);
        assert!(grants.begin(A, Full, ms(40_000)).is_some());
    }

    #[test]
    fn waits_for_former_member_with_lease() {
        let mut grants = established_grants();
        grants.record_applied(A, 7);
        grant(&mut grants, B, ms(10_000), 6);
        assert_eq!(check(&mut grants, 7, &[A], 10_001), Err(ms(12_500)));
    }
}
