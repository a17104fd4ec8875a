//! Tracks the log time that passed while this node was down, suspended, behind or partitioned.
//!
//! Log time is the cluster clock that advances through the Raft log. A local link lets a repository
//! use a blob that no manifest references yet, and expires in log time. A node that tells a pushing
//! client that a blob exists promises to keep that link for 12 hours.
//!
//! Missed time arrives all at once when the node catches up. Clients to which the node promised a
//! blob meanwhile still rely on it, so local links do not age by it (A8). A node whose log time has
//! stalled makes no new promises.
//!
//! Invariants: a link never counts as older than it is in log time, and lookups and garbage
//! collection use the same age.

use std::io;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Context;

use crate::consensus::Metadata;
use crate::util::clock::Clock;
use crate::util::locks::Locked;
use crate::util::loops::Loop;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between two polls means that the process or machine was suspended.
const SUSPEND_THRESHOLD: Duration = Duration::from_secs(5);
/// Log time may stall for the grace period divided by this, which is one hour. That fits in the
/// margin between a link's remaining lifetime and the 12 hours that a promise lasts.
const STALL_GRACE_DIVISOR: u64 = 24;
/// Beyond this number of gaps, the two oldest are merged.
const MAX_GAPS: usize = 100;

/// A period of `ms` milliseconds of log time, ending at `until_ms`, that this node missed.
#[derive(Debug, PartialEq, Eq)]
struct Gap {
    until_ms: u64,
    ms: u64,
}

/// The history of log time as this node observed it.
#[derive(Debug, Default)]
struct Observed {
    log_ms: u64,
    /// When log time last advanced, on a clock that includes time spent suspended.
    advanced_at: Duration,
    /// Whether the node was known to be up to date with the leader at the last poll.
    was_fresh: bool,
    observed_at: Duration,
    /// Oldest first.
    gaps: Vec<Gap>,
}

impl Observed {
    /// Records a poll. Log time counts as missed unless the node was fresh before and after it.
    fn observe(&mut self, log_ms: u64, is_fresh: bool, now: Duration) {
        let passed = log_ms.saturating_sub(self.log_ms);
        let was_fresh = self.was_fresh && now.saturating_sub(self.observed_at) < SUSPEND_THRESHOLD;
        if passed > 0 {
            self.log_ms = log_ms;
            self.advanced_at = now;
            if !(is_fresh && was_fresh) {
                self.record_gap(passed);
            }
        }
        self.was_fresh = is_fresh;
        self.observed_at = now;
    }

    fn record_gap(&mut self, ms: u64) {
        let until_ms = self.log_ms;
        self.gaps.push(Gap { until_ms, ms });
        let last = self.gaps.len().saturating_sub(2);
        match &self.gaps[last..] {
            // The new gap continues the previous one.
            [before, now] if before.until_ms == now.until_ms - now.ms => self.merge_into_next(last),
            _ if self.gaps.len() > MAX_GAPS => self.merge_into_next(0),
            _ => {}
        }
    }

    /// Merges a gap into the next one, which makes links created between them count as younger.
    fn merge_into_next(&mut self, position: usize) {
        let before = self.gaps.remove(position);
        self.gaps[position].ms += before.ms;
    }

    fn missed_since(&self, created_ms: u64) -> u64 {
        let newest_first = self.gaps.iter().rev();
        let after = newest_first.take_while(|gap| gap.until_ms > created_ms);
        after.map(|gap| gap.ms).sum()
    }
}

/// Tracks how much log time this node missed, and whether it may promise to retain blobs.
pub(crate) struct Presence {
    metadata: Metadata,
    observed: Mutex<Observed>,
    /// How long log time may stall before this node stops making promises.
    stall_limit: Duration,
}

impl Presence {
    /// Must be called before the node catches up with the log after a start.
    pub fn new(metadata: Metadata, grace_ms: u64) -> io::Result<Presence> {
        let now = Clock::System.now();
        let observed = Observed {
            log_ms: metadata.view().log_time_ms()?,
            advanced_at: now,
            observed_at: now,
            ..Observed::default()
        };
        let min_limit = metadata.tuning().min_stall_limit;
        Ok(Presence {
            metadata,
            observed: Mutex::new(observed),
            stall_limit: Duration::from_millis(grace_ms / STALL_GRACE_DIVISOR).max(min_limit),
        })
    }

    /// Polls log time until the node stops.
    pub fn start(self: &Arc<Self>, poll: Loop) {
        let presence = self.clone();
        poll.every_sync(POLL_INTERVAL, move || {
            let missed = presence.missed_since_ms(0);
            missed.map(drop).context("failed to read the log time")
        });
    }

    /// Returns how much log time this node has missed since `created_ms`, during this boot.
    pub fn missed_since_ms(&self, created_ms: u64) -> io::Result<u64> {
        let mut observed = self.observed.locked();
        let log_ms = self.metadata.view().log_time_ms()?;
        // Checked after the read: a node that is fresh now has applied everything up to that time.
        let is_fresh = self.metadata.is_current();
        observed.observe(log_ms, is_fresh, Clock::System.now());
        Ok(observed.missed_since(created_ms))
    }

    /// Returns whether this start of the node is recorded in the log, and log time has advanced
    /// recently.
    pub fn can_promise(&self) -> bool {
        let advanced_at = self.observed.locked().advanced_at;
        let stalled_for = Clock::System.now().saturating_sub(advanced_at);
        *self.metadata.boot_applied().borrow() && stalled_for < self.stall_limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_do_not_age_while_node_is_away() {
        let second = Duration::from_secs(1);
        let mut observed = Observed {
            log_ms: 1000,
            ..Observed::default()
        };
        observed.observe(9000, false, second);
        assert_eq!(observed.missed_since(0), 8000, "catching up after a start");
        observed.observe(9500, true, 2 * second);
        assert_eq!(observed.missed_since(0), 8500, "just caught up");
        observed.observe(9600, true, 3 * second);
        observed.observe(9600, true, 4 * second);
        observed.observe(9900, true, 5 * second);
        assert_eq!(observed.missed_since(0), 8500, "stayed fresh");
        assert_eq!(observed.advanced_at, 5 * second);
        observed.observe(9900, false, 6 * second);
        observed.observe(50_000, true, 7 * second);
        assert_eq!(observed.missed_since(0), 48_600, "partitioned");
        let during_partition = observed.missed_since(9900);
        assert_eq!(during_partition, 40_100, "created during the partition");
        assert_eq!(observed.missed_since(50_000), 0, "created after it");
        observed.observe(50_100, true, 8 * second);
        observed.observe(60_100, true, 8 * second + SUSPEND_THRESHOLD);
        assert_eq!(observed.missed_since(0), 58_600, "suspended");
    }

    #[test]
    fn gaps_are_bounded_and_all_counted() {
        let mut observed = Observed::default();
        for n in 1..=1000 {
            observed.log_ms = n * 100_000;
            observed.record_gap(10);
        }
        assert!(observed.gaps.len() <= MAX_GAPS);
        assert_eq!(observed.missed_since(0), 10_000);
        assert_eq!(observed.missed_since(99_900_000), 10, "last gap");
    }
}
