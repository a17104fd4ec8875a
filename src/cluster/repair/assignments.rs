//! Tracks the replicas that the leader has asked each node to create, until they are confirmed.
//!
//! Each node's queue is bounded, so that a slow node holds back little work. Requests are resent,
//! because the node may have forgotten one, or may have confirmed a replica that was discarded when
//! its blob briefly became unreferenced. An assignment that misses its deadline is withdrawn.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::oci::Digest;
use crate::model::topology::NodeId;

/// The limits of one node's queue. Large enough that it does not run empty between confirmations.
const MAX_QUEUED_BLOBS: usize = 2048;
const MAX_QUEUED_BYTES: u64 = 256 << 20;
/// An assignment expires after this time plus the time to transfer its queue at the minimum rate.
const BASE_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_BYTES_PER_SECOND: u64 = 1 << 20;
/// How often a request is resent. A node ignores requests for blobs that it has already queued.
const RESEND_INTERVAL: Duration = Duration::from_secs(10);
/// How long other nodes are preferred for a blob after a node missed its deadline.
const AVOID_PERIOD: Duration = Duration::from_secs(300);
const MAX_AVOIDED_BLOBS: usize = 10_000;
/// The period over which the reported transfer rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(10);

/// The assignment of one blob to one node.
struct Assignment {
    size: u64,
    requested_at: Instant,
    deadline: Instant,
}

/// The pending assignments of one node, and their total size.
#[derive(Default)]
struct Queue {
    assignments: HashMap<Digest, Assignment>,
    bytes: u64,
}

/// The pending replica assignments of all nodes.
#[derive(Default)]
pub struct Assignments {
    nodes: HashMap<NodeId, Queue>,
    /// The nodes that missed the deadline for each blob, and when.
    avoided: HashMap<Digest, Vec<(NodeId, Instant)>>,
    /// The time and size of recently confirmed replicas, for the transfer rate.
    completed: VecDeque<(Instant, u64)>,
    last_completed_at: Option<Instant>,
}

impl Assignments {
    pub fn len(&self) -> usize {
        self.nodes
            .values()
            .map(|queue| queue.assignments.len())
            .sum()
    }

    pub fn has_capacity(&self, node: NodeId) -> bool {
        let queue = self.nodes.get(&node);
        queue.is_none_or(|queue| {
            queue.assignments.len() < MAX_QUEUED_BLOBS && queue.bytes < MAX_QUEUED_BYTES
        })
    }

    /// Returns whether the blob is assigned to any node.
    pub fn contains_blob(&self, digest: &Digest) -> bool {
        let mut queues = self.nodes.values();
        queues.any(|queue| queue.assignments.contains_key(digest))
    }

    pub fn is_assigned(&self, node: NodeId, digest: &Digest) -> bool {
        let queue = self.nodes.get(&node);
        queue.is_some_and(|queue| queue.assignments.contains_key(digest))
    }

    /// Returns the nodes that recently missed the deadline for this blob.
    pub fn avoided(&self, digest: &Digest, now: Instant) -> Vec<NodeId> {
        let avoided = self.avoided.get(digest).into_iter().flatten();
        let recent = avoided.filter(|(_, since)| now.duration_since(*since) < AVOID_PERIOD);
        recent.map(|(node, _)| *node).collect()
    }

    pub fn add(&mut self, node: NodeId, digest: &Digest, size: u64, now: Instant) {
        let queue = self.nodes.entry(node).or_default();
        queue.bytes += size;
        let deadline = now + BASE_TIMEOUT + Duration::from_secs(queue.bytes / MIN_BYTES_PER_SECOND);
        let assignment = Assignment {
            size,
            requested_at: now,
            deadline,
        };
        if let Some(replaced) = queue.assignments.insert(digest.clone(), assignment) {
            queue.bytes -= replaced.size;
        }
    }

    /// Returns the digests and sizes to request again from each node, and restarts their
    /// resend timers.
    pub fn overdue(&mut self, now: Instant) -> Vec<(NodeId, Vec<(Digest, u64)>)> {
        let mut overdue = Vec::new();
        for (node, queue) in &mut self.nodes {
            let mut resend = Vec::new();
            for (digest, assignment) in &mut queue.assignments {
                if now.duration_since(assignment.requested_at) >= RESEND_INTERVAL {
                    assignment.requested_at = now;
                    resend.push((digest.clone(), assignment.size));
                }
            }
            if !resend.is_empty() {
                overdue.push((*node, resend));
            }
        }
        overdue
    }

    /// Removes an assignment. Returns the blob's size if the assignment existed.
    pub fn remove(&mut self, node: NodeId, digest: &Digest) -> Option<u64> {
        let queue = self.nodes.get_mut(&node)?;
        let assignment = queue.assignments.remove(digest)?;
        queue.bytes -= assignment.size;
        Some(assignment.size)
    }

    /// Completes the blob's assignments on the nodes for which `is_counted` reports a replica.
    pub fn complete(&mut self, digest: &Digest, is_counted: impl Fn(NodeId) -> bool, now: Instant) {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in nodes.into_iter().filter(|node| is_counted(*node)) {
            if let Some(size) = self.remove(node, digest) {
                self.completed.push_back((now, size));
                self.last_completed_at = Some(now);
            }
        }
    }

    /// Ends the assignments of a blob that got its replicas on other nodes, which is progress too.
    pub fn supersede(&mut self, digest: &Digest, now: Instant) {
        if self.contains_blob(digest) {
            self.cancel(digest);
            self.last_completed_at = Some(now);
        }
    }

    /// Includes replicas that nodes fetched without an assignment in the transfer rate.
    pub fn record_backfill(&mut self, bytes: u64, now: Instant) {
        self.completed.push_back((now, bytes));
    }

    /// Cancels the blob's assignments on all nodes.
    pub fn cancel(&mut self, digest: &Digest) {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in nodes {
            self.remove(node, digest);
        }
    }

    pub fn digests(&self) -> Vec<Digest> {
        let assignments = self
            .nodes
            .values()
            .flat_map(|queue| queue.assignments.keys());
        assignments.cloned().collect()
    }

    /// Withdraws assignments that missed their deadline or whose node is unreachable. Returns the
    /// blobs that must be reassigned.
    pub fn expire(&mut self, is_reachable: impl Fn(NodeId) -> bool, now: Instant) -> Vec<Digest> {
        let mut withdrawn = Vec::new();
        for (node, queue) in &mut self.nodes {
            let reachable = is_reachable(*node);
            let late = queue
                .assignments
                .extract_if(|_, assignment| !reachable || assignment.deadline <= now);
            for (digest, assignment) in late {
                queue.bytes -= assignment.size;
                if reachable {
                    let avoided = self.avoided.entry(digest.clone()).or_default();
                    avoided.push((*node, now));
                }
                withdrawn.push(digest);
            }
        }
        self.nodes.retain(|_, queue| !queue.assignments.is_empty());
        if self.avoided.len() > MAX_AVOIDED_BLOBS {
            self.avoided.clear();
        }
        self.avoided.retain(|_, nodes| {
            nodes.retain(|(_, since)| now.duration_since(*since) < AVOID_PERIOD);
            !nodes.is_empty()
        });
        withdrawn
    }

    /// Returns whether work that has been `pending_since` a time has stopped progressing: no replica
    /// was confirmed within `timeout` plus the time that the queues need, or one blob has missed its
    /// deadline repeatedly.
    pub fn is_stalled(&self, pending_since: Instant, timeout: Duration, now: Instant) -> bool {
        let queued = self.nodes.values().map(|queue| queue.bytes).max();
        let timeout = timeout + Duration::from_secs(queued.unwrap_or(0) / MIN_BYTES_PER_SECOND);
        let since = self
            .last_completed_at
            .map_or(pending_since, |at| at.max(pending_since));
        let mut missed = self.avoided.iter();
        now > since + timeout
            || missed.any(|(digest, misses)| misses.len() > 1 && self.contains_blob(digest))
    }

    /// Returns the recent rate of confirmed replicas.
    pub fn bytes_per_second(&mut self, now: Instant) -> u64 {
        while let Some((at, _)) = self.completed.front()
            && now.duration_since(*at) > RATE_WINDOW
        {
            self.completed.pop_front();
        }
        let bytes: u64 = self.completed.iter().map(|(_, size)| size).sum();
        bytes / RATE_WINDOW.as_secs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    fn digest(n: usize) -> Digest {
        Digest::of(Algorithm::Sha256, &n.to_be_bytes())
    }

    #[test]
    fn stalls_without_confirmations_or_after_repeated_misses() {
        let (mut assigned, start, node) = (Assignments::default(), Instant::now(), NodeId(1));
        let at = |seconds| start + Duration::from_secs(seconds);
        let is_stalled =
            |assigned: &Assignments, seconds| assigned.is_stalled(start, BASE_TIMEOUT, at(seconds));
        assert!(!is_stalled(&assigned, 59) && is_stalled(&assigned, 61));
        assigned.add(node, &digest(0), 100 << 20, start);
        assert!(!is_stalled(&assigned, 159), "a large blob takes longer");
        assigned.complete(&digest(0), |_| true, at(100));
        assert!(!is_stalled(&assigned, 159) && is_stalled(&assigned, 161));

        // Other blobs keep arriving, but one never does.
        for (seconds, expected) in [(200, false), (300, true)] {
            assigned.add(node, &digest(1), 1, at(seconds - 100));
            assigned.expire(|_| true, at(seconds));
            assigned.add(node, &digest(1), 1, at(seconds));
            assigned.add(node, &digest(2), 1, at(seconds));
            assigned.complete(&digest(2), |_| true, at(seconds));
            assert_eq!(is_stalled(&assigned, seconds), expected);
        }
    }

    #[test]
    fn full_node_does_not_stall_repair_if_others_supply_the_replicas() {
        let mut assigned = Assignments::default();
        let start = Instant::now();
        assigned.add(NodeId(4), &digest(0), 1, start);
        assigned.supersede(&digest(0), start + BASE_TIMEOUT);
        assert_eq!(assigned.len(), 0);
        assert!(!assigned.is_stalled(start, BASE_TIMEOUT, start + 2 * BASE_TIMEOUT));
    }

    #[test]
    fn limits_queue_per_node() {
        let (mut assigned, now, node) = (Assignments::default(), Instant::now(), NodeId(1));
        for n in 0..MAX_QUEUED_BLOBS {
            assert!(assigned.has_capacity(node));
            assigned.add(node, &digest(n), 1, now);
        }
        assert!(!assigned.has_capacity(node) && assigned.has_capacity(NodeId(2)));
        assigned.complete(&digest(3), |holder| holder == node, now);
        assert!(assigned.has_capacity(node) && !assigned.contains_blob(&digest(3)));
        assigned.add(NodeId(2), &digest(0), MAX_QUEUED_BYTES * 4, now);
        assert!(
            !assigned.has_capacity(NodeId(2)),
            "an oversized blob fills the queue"
        );
        assert_eq!(assigned.len(), MAX_QUEUED_BLOBS);
    }

    #[test]
    fn expires_late_and_unreachable_assignments() {
        let (mut assigned, now) = (Assignments::default(), Instant::now());
        let (slow, dead) = (NodeId(1), NodeId(2));
        assigned.add(slow, &digest(1), 100 << 20, now);
        assigned.add(dead, &digest(2), 1, now);
        let reachable = |node| node != dead;
        assert_eq!(assigned.expire(reachable, now), [digest(2)]);
        assert!(
            assigned.avoided(&digest(2), now).is_empty(),
            "an unreachable node need not be avoided"
        );
        assert!(assigned.expire(reachable, now + BASE_TIMEOUT).is_empty());
        let late = now + BASE_TIMEOUT + Duration::from_secs(100);
        assert_eq!(assigned.expire(reachable, late), [digest(1)]);
        assert_eq!(assigned.len(), 0);
        assert_eq!(assigned.avoided(&digest(1), late), [slow]);
        assert!(assigned.avoided(&digest(1), late + AVOID_PERIOD).is_empty());
    }

    #[test]
    fn resends_unconfirmed_requests() {
        let (mut assigned, now, node) = (Assignments::default(), Instant::now(), NodeId(1));
        assigned.add(node, &digest(1), 7, now);
        assert!(assigned.overdue(now).is_empty());
        let resend = vec![(node, vec![(digest(1), 7)])];
        assert_eq!(assigned.overdue(now + RESEND_INTERVAL), resend);
        assert!(assigned.overdue(now + RESEND_INTERVAL).is_empty(), "once");
        assert_eq!(assigned.overdue(now + 2 * RESEND_INTERVAL), resend);
    }

    #[test]
    fn rate_covers_recent_window() {
        let (mut assigned, now) = (Assignments::default(), Instant::now());
        for n in 0..10 {
            assigned.add(NodeId(1), &digest(n), 1 << 20, now);
            assigned.complete(&digest(n), |_| true, now);
        }
        assert_eq!(assigned.bytes_per_second(now), 1 << 20);
        assert_eq!(assigned.bytes_per_second(now + RATE_WINDOW * 2), 0);
    }
}
