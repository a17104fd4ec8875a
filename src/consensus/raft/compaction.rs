//! Log compaction: decides when to take a snapshot and how much of the log to retain (A14).
//!
//! openraft's own policies count only entries, but one entry can be 4 MiB, so this module counts
//! bytes too. It never purges entries that the latest snapshot does not cover. Up to
//! [`MAX_RETENTION_BYTES`], it retains the entries that a live member needs, including those after
//! a snapshot in transit. While the volume is short of space, it frees as much as it can.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::alias::LogIdOf;
use openraft::async_runtime::Instant as _;
use tokio::time::Instant;

use crate::consensus::arbiter::member::ARBITER;
use crate::consensus::membership::known_members;
use crate::consensus::node::{RaftNode, member_nodes};
use crate::consensus::raft::types::{TypeConfig, node_to_pb};
use crate::consensus::snapshot::progress::RecentRate;
use crate::consensus::snapshot::send::SnapshotSender;
use crate::consensus::snapshot::{file, free_space};
use crate::model::proto::state::v1 as pb;
use crate::util::disk_io::may_block;
use crate::util::durability;
use crate::util::durability::WriteKind;
use crate::util::locks::Locked;
use crate::util::tasks::blocking;
use crate::util::telemetry::log::LogStatus;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a snapshot that failed or was postponed is triggered again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The log growth that triggers a snapshot regardless of the last snapshot's size. This limit and
/// the next two bound the time that a restart after a crash spends replaying the log.
const SNAPSHOT_BYTES: u64 = 48 << 20;
/// The number of new entries that triggers a snapshot however small they are.
const MAX_SNAPSHOT_ENTRIES: u64 = 100_000;
/// The size of the state changes that triggers a snapshot. A small entry can change many keys.
const MAX_CHANGED_BYTES: u64 = 128 << 20;
/// A running transfer postpones a snapshot until the log or the changes have grown by this much.
const MAX_POSTPONED_BYTES: u64 = 256 << 20;

/// A stopping node writes a snapshot if its next start would otherwise replay this many changes.
const MIN_STOP_SNAPSHOT_BYTES: u64 = 4 << 20;
/// Replaying a byte of changes takes about as long as writing this many bytes of a snapshot.
const REPLAY_COST_FACTOR: u64 = 50;
const MAX_STOP_SNAPSHOT_TIME: Duration = Duration::from_secs(20);

/// While space is short, a snapshot is taken if it frees this much, and a sixteenth of its own size.
const MIN_RECLAIMED_BYTES: u64 = 1 << 20;
/// A shortage of space counts for this long after it has ended, because deletions may continue.
const SHORTAGE_MEMORY: Duration = Duration::from_secs(600);
/// The pause between two measurements of the state is this multiple of the last one's duration.
const MEASURE_DUTY_DIVISOR: u32 = 20;

/// Up to this size, the log is retained even for members that are unreachable.
const SOFT_RETENTION_BYTES: u64 = 1 << 30;
/// Above this size, the log is purged even if a live member still needs it.
const MAX_RETENTION_BYTES: u64 = 4 << 30;

/// A member counts as live if it has responded within this time.
const LIVENESS_WINDOW: Duration = Duration::from_secs(30);

/// Decides when to take a snapshot. Performs no I/O.
#[derive(Debug)]
struct SnapshotPolicy {
    /// The number of new entries that triggers a snapshot.
    entries: u64,
    /// The index of the latest snapshot at the previous check.
    snapshot: Option<u64>,
    /// The retained log bytes that the latest snapshot covers.
    covered: u64,
}

/// The state of the log at one check.
#[derive(Clone, Copy, Debug, Default)]
struct LogStats {
    applied: u64,
    /// The last index that the latest snapshot covers.
    snapshot: Option<u64>,
    snapshot_bytes: u64,
    /// The size of the state changes since the latest snapshot.
    changed_bytes: u64,
    /// An upper bound on the size of the next snapshot.
    state_bytes: u64,
    purged: u64,
    retained_bytes: u64,
    /// Whether the volume is too full for some pushes, or recently was.
    is_short_of_space: bool,
    /// Whether a snapshot is being sent to a member.
    is_sending: bool,
    /// The highest log index that every member has. `None` unless this node is the leader.
    min_matching: Option<u64>,
    /// The same among live members.
    min_matching_live: Option<u64>,
}

impl SnapshotPolicy {
    fn new(entries: u64) -> SnapshotPolicy {
        SnapshotPolicy {
            entries,
            snapshot: None,
            covered: 0,
        }
    }

    /// Updates the policy's state from `log`, and returns whether a snapshot is due.
    fn check_snapshot_due(&mut self, log: &LogStats) -> bool {
        if self.snapshot != log.snapshot {
            self.snapshot = log.snapshot;
            self.covered = covered(log);
        }
        self.covered = self.covered.min(log.retained_bytes);
        let entries = log.applied.saturating_sub(log.snapshot.unwrap_or(0));
        let bytes = log.retained_bytes - self.covered;
        let reclaimed = (log.snapshot_bytes + bytes).saturating_sub(log.state_bytes);
        if log.is_short_of_space
            && entries > 0
            && reclaimed >= MIN_RECLAIMED_BYTES.max(log.state_bytes / 16)
        {
            return true;
        }
        // A newer snapshot would allow no purge, and an interrupted transfer could not resume.
        if log.is_sending && bytes.max(log.changed_bytes) < MAX_POSTPONED_BYTES {
            return false;
        }
        (entries >= self.entries && bytes >= log.snapshot_bytes)
            || entries >= MAX_SNAPSHOT_ENTRIES
            || (entries > 0 && (bytes >= SNAPSHOT_BYTES || log.changed_bytes >= MAX_CHANGED_BYTES))
    }
}

/// Estimates the retained bytes that the snapshot covers, from its share of the entries. The exact
/// value is lost in a restart, and a node that restarts often must still take snapshots.
fn covered(log: &LogStats) -> u64 {
    let entries_up_to = |index: u64| u128::from(index.saturating_sub(log.purged));
    let (covered_entries, retained) = (
        entries_up_to(log.snapshot.unwrap_or(0)),
        entries_up_to(log.applied).max(1),
    );
    let bytes = u128::from(log.retained_bytes) * covered_entries.min(retained) / retained;
    u64::try_from(bytes).unwrap_or(log.retained_bytes)
}

/// Returns whether a stopping node should write a snapshot of `state_bytes`, instead of leaving
/// `replay_bytes` of changes to its next start.
fn is_snapshot_due_at_stop(replay_bytes: u64, state_bytes: u64) -> bool {
    state_bytes <= file::MAX_QUICK_BYTES
        && replay_bytes >= MIN_STOP_SNAPSHOT_BYTES.max(state_bytes / REPLAY_COST_FACTOR)
}

/// Returns the index to purge up to, or `None` if nothing more can be purged. A follower retains
/// `entries` entries before the snapshot.
fn purge_index(log: &LogStats, entries: u64) -> Option<u64> {
    let snapshot = log.snapshot?;
    let needed = if log.retained_bytes > MAX_RETENTION_BYTES {
        None
    } else if log.retained_bytes > SOFT_RETENTION_BYTES || log.is_short_of_space {
        log.min_matching_live
    } else {
        // A follower does not know what other members need, and may become the leader.
        Some(log.min_matching.unwrap_or(snapshot.saturating_sub(entries)))
    };
    let to = needed.map_or(snapshot, |needed| needed.min(snapshot));
    (to > log.purged).then_some(to)
}

/// Triggers snapshots and purges the log. Its loop also samples how fast entries are applied.
pub(crate) struct Compactor {
    node: Arc<RaftNode>,
    snapshot_sender: Arc<SnapshotSender>,
    apply_rate: Mutex<RecentRate>,
}

impl Compactor {
    pub fn new(node: Arc<RaftNode>, snapshot_sender: Arc<SnapshotSender>) -> Self {
        Compactor {
            node,
            snapshot_sender,
            apply_rate: Mutex::default(),
        }
    }

    /// Returns the recent samples of the applied index.
    pub fn apply_rate(&self) -> MutexGuard<'_, RecentRate> {
        self.apply_rate.locked()
    }

    /// Compacts the Raft log and the local journal periodically, until the node stops.
    pub async fn compact_log(self: Arc<Self>) {
        let mut policy = SnapshotPolicy::new(self.node.tuning.snapshot_entries);
        let (mut installed, started_at) = (self.node.state.installed(), Instant::now());
        // The latest snapshot and the time at the last trigger.
        let mut triggered: Option<(Option<u64>, Instant)> = None;
        // The applied index at the last measurement, and the earliest time for the next one.
        let mut measured = (0, started_at);
        let mut short_until = started_at;
        loop {
            if self.node.sleep_or_stop(POLL_INTERVAL).await {
                return;
            }
            // Entries skipped by installing a snapshot must not count as applied.
            self.sample_apply_rate(installed.has_changed().unwrap_or(false));
            installed.mark_unchanged();
            self.compact_journal().await;
            self.record_members().await;
            if self.is_short_of_space() {
                short_until = Instant::now() + SHORTAGE_MEMORY;
            }
            let mut log = self.log_stats(Instant::now() < short_until);
            if log.is_short_of_space && log.applied != measured.0 && Instant::now() >= measured.1 {
                measured = (log.applied, self.measure_state().await);
                log = self.log_stats(true);
            }
            let is_retry_too_early = triggered.is_some_and(|(snapshot, at)| {
                snapshot == log.snapshot && at.elapsed() < RETRY_INTERVAL
            });
            // Both triggers fail only if Raft has stopped, which `raft/watch.rs` handles.
            let is_due = policy.check_snapshot_due(&log);
            self.publish(log.retained_bytes, policy.covered, started_at.elapsed());
            if is_due && !is_retry_too_early {
                triggered = Some((log.snapshot, Instant::now()));
                let _ = self.node.raft.trigger().snapshot().await;
            }
            if let Some(to) = purge_index(&log, policy.entries) {
                tracing::info!(to, kept_bytes = log.retained_bytes, "purging the log");
                let _ = self.node.raft.trigger().purge_log(to).await;
            }
        }
    }

    /// Writes a snapshot if the next start would replay much log. A snapshot that is unfinished after
    /// `timeout` is canceled by the shutdown, and the log is replayed as after a crash.
    pub async fn snapshot_before_stop(&self, timeout: Duration) {
        let store = self.node.state.store();
        // The size of the log since the snapshot is only an estimate after a restart.
        let replay_bytes = store.changed_bytes();
        if !is_snapshot_due_at_stop(replay_bytes, store.estimated_bytes())
            || self.is_short_of_space()
        {
            return;
        }
        tracing::info!(
            replay_bytes,
            "writing a metadata snapshot to shorten the next start"
        );
        let (previous, deadline) = (
            store.snapshot_index(),
            Instant::now() + timeout.min(MAX_STOP_SNAPSHOT_TIME),
        );
        let failed_builds = store.failed_builds();
        let ended = async {
            // This fails only if Raft has stopped. A snapshot in progress serves as well.
            let is_triggered = self.node.raft.trigger().snapshot().await.is_ok();
            while is_triggered
                && store.snapshot_index() == previous
                && store.failed_builds() == failed_builds
            {
                tokio::time::sleep(POLL_INTERVAL / 20).await;
            }
        };
        if tokio::time::timeout_at(deadline, ended).await.is_err() {
            tracing::info!("the snapshot was not finished in time; the next start replays the log");
        }
    }

    /// Updates the metrics, which the node's status report uses too.
    fn publish(&self, bytes: u64, covered_bytes: u64, uptime: Duration) {
        let current = self.node.state.store().current();
        let written_at =
            current.and_then(|(_, file)| may_block(|| file.path.metadata()?.modified()).ok());
        let status = LogStatus {
            bytes,
            bytes_since_snapshot: bytes - covered_bytes,
            snapshot_age_seconds: written_at.map(|at| at.elapsed().unwrap_or_default().as_secs()),
        };
        self.node.metrics.log.set(status, uptime.as_secs());
    }

    /// Finds out how much deletions have shrunk the state. Returns when to do that next.
    async fn measure_state(&self) -> Instant {
        let (store, started_at) = (self.node.state.store().clone(), Instant::now());
        if let Err(error) = blocking(move || store.measure()).await {
            tracing::info!(%error, "failed to measure the metadata; will retry");
        }
        Instant::now() + started_at.elapsed() * MEASURE_DUTY_DIVISOR
    }

    /// Reserves space for the next snapshot, and returns whether the rest is too little for blobs,
    /// which are rejected first. The simulation has no volume.
    fn is_short_of_space(&self) -> bool {
        let check = || free_space::check_space_for(self.node.state.store(), WriteKind::Blobs);
        self.node.kv.directory().is_some()
            && may_block(check).is_err_and(|error| durability::is_full(&error))
    }

    async fn compact_journal(&self) {
        let kv = self.node.kv.clone();
        // An in-memory store has no journal, and the simulation must not spawn threads.
        if kv.directory().is_some()
            && let Err(error) = blocking(move || kv.compact_journal()).await
        {
            tracing::warn!(%error, "failed to compact the local journal; it will grow until compaction succeeds");
        }
    }

    /// Records the members before the log entries that name them can be purged.
    async fn record_members(&self) {
        let members = member_nodes(&self.node.raft_metrics()).into_iter();
        let members = pb::Membership {
            configs: Vec::new(),
            nodes: members
                .map(|(id, node)| (id.0, node_to_pb(&node)))
                .collect(),
        };
        let saved = known_members::save(&self.node.kv, members);
        if let Ok(Err(error)) = self.node.volume.guard(saved).await {
            tracing::debug!(%error, "failed to record the members' addresses; will retry");
        }
    }

    /// Samples the applied index, after discarding earlier samples if `reset` is set.
    fn sample_apply_rate(&self, reset: bool) {
        let applied = *self.node.applied().borrow();
        let mut rate = self.apply_rate();
        if reset {
            *rate = RecentRate::default();
        }
        rate.record(Instant::now(), applied);
    }

    fn log_stats(&self, is_short_of_space: bool) -> LogStats {
        let metrics = self.node.raft_metrics();
        let mut replication = metrics.replication.unwrap_or_default();
        // The arbiter needs no entries.
        replication.remove(&ARBITER);
        let heartbeats = metrics.heartbeat.unwrap_or_default();
        let is_live = |id: &u64| {
            let at = heartbeats.get(id).and_then(|at| at.as_ref());
            *id == metrics.id || at.is_some_and(|at| at.elapsed() < LIVENESS_WINDOW)
        };
        let matching = |(_, at): (&u64, &Option<LogIdOf<TypeConfig>>)| index(at);
        let live = replication.iter().filter(|(id, _)| is_live(id));
        let retained_bytes = self.node.log.extent().bytes();
        LogStats {
            applied: index(&metrics.last_applied),
            snapshot: metrics.snapshot.map(|at| at.index),
            // A hung file creation holds the directory's lock, which a listing needs.
            snapshot_bytes: may_block(|| file::newest_bytes(&self.node.snapshot_dir)),
            changed_bytes: self.node.state.store().changed_bytes(),
            state_bytes: self.node.state.store().estimated_bytes(),
            is_short_of_space,
            purged: index(&metrics.purged),
            retained_bytes,
            is_sending: self.snapshot_sender.is_active(),
            min_matching: replication.iter().map(matching).min(),
            min_matching_live: live.map(matching).min(),
        }
    }
}

fn index(log_id: &Option<LogIdOf<TypeConfig>>) -> u64 {
    log_id.as_ref().map_or(0, |log_id| log_id.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SNAPSHOT_ENTRIES: u64 = 20_000;

    fn policy() -> SnapshotPolicy {
        SnapshotPolicy::new(SNAPSHOT_ENTRIES)
    }

    #[test]
    fn large_entries_trigger_snapshot() {
        let mut policy = policy();
        let mut log = LogStats {
            applied: 10,
            retained_bytes: SNAPSHOT_BYTES - 1,
            ..LogStats::default()
        };
        assert!(!policy.check_snapshot_due(&log));
        log.retained_bytes += 1;
        assert!(policy.check_snapshot_due(&log));
        log.snapshot = Some(10);
        assert!(!policy.check_snapshot_due(&log));
        // The log is purged, and then grows by the same amount again.
        log.retained_bytes = 1000;
        assert!(!policy.check_snapshot_due(&log));
        log.applied = 20;
        log.retained_bytes = 1000 + SNAPSHOT_BYTES;
        assert!(policy.check_snapshot_due(&log));
    }

    #[test]
    fn many_entries_trigger_snapshot() {
        let mut policy = policy();
        let log = LogStats {
            applied: 25_000,
            snapshot: Some(5_000),
            ..LogStats::default()
        };
        assert!(policy.check_snapshot_due(&log));
    }

    #[test]
    fn long_replay_triggers_snapshot_of_any_size() {
        let is_due = |applied, changed_bytes| {
            policy().check_snapshot_due(&LogStats {
                applied,
                changed_bytes,
                snapshot_bytes: u64::MAX,
                ..LogStats::default()
            })
        };
        assert!(!is_due(MAX_SNAPSHOT_ENTRIES - 1, MAX_CHANGED_BYTES - 1));
        assert!(is_due(MAX_SNAPSHOT_ENTRIES, 0));
        assert!(is_due(1, MAX_CHANGED_BYTES));
    }

    #[test]
    fn waits_until_log_grows_by_snapshot_size() {
        let mut policy = policy();
        let mut log = LogStats {
            applied: 5_000,
            snapshot: Some(5_000),
            snapshot_bytes: 1000,
            retained_bytes: 100,
            ..LogStats::default()
        };
        assert!(!policy.check_snapshot_due(&log));
        log.applied = 90_000;
        log.retained_bytes = 1099;
        assert!(!policy.check_snapshot_due(&log));
        log.retained_bytes = 1100;
        assert!(policy.check_snapshot_due(&log));
    }

    #[test]
    fn estimates_log_growth_after_restart() {
        let log = LogStats {
            applied: 90_000,
            snapshot: Some(30_000),
            snapshot_bytes: 500,
            purged: 10_000,
            retained_bytes: 800,
            ..LogStats::default()
        };
        assert!(policy().check_snapshot_due(&log), "600 bytes since");
        let more = LogStats {
            snapshot_bytes: 601,
            ..log
        };
        assert!(!policy().check_snapshot_due(&more));
    }

    #[test]
    fn defers_snapshot_during_transfer() {
        let mut policy = policy();
        let mut log = LogStats {
            applied: 90_000,
            retained_bytes: MAX_POSTPONED_BYTES - 1,
            is_sending: true,
            ..LogStats::default()
        };
        assert!(!policy.check_snapshot_due(&log));
        log.retained_bytes += 1;
        assert!(policy.check_snapshot_due(&log));
        log.retained_bytes = SNAPSHOT_BYTES;
        log.is_sending = false;
        assert!(policy.check_snapshot_due(&log));
    }

    #[test]
    fn short_space_triggers_a_snapshot_that_frees_some() {
        let log = LogStats {
            applied: 110,
            snapshot: Some(100),
            snapshot_bytes: 100 << 20,
            state_bytes: 50 << 20,
            is_short_of_space: true,
            ..LogStats::default()
        };
        assert!(policy().check_snapshot_due(&log));
        assert_eq!(purge_index(&log, SNAPSHOT_ENTRIES), Some(100));
        assert!(!policy().check_snapshot_due(&LogStats {
            state_bytes: 99 << 20,
            ..log
        }));
        assert!(!policy().check_snapshot_due(&LogStats {
            is_short_of_space: false,
            ..log
        }));
    }

    #[test]
    fn a_stop_writes_a_snapshot_only_if_that_is_quicker_than_the_replay() {
        for (replay_mib, state_mib, is_due) in [
            (0, 1, false),
            (3, 1, false),
            (4, 1, true),
            (4, 500, false),
            (44, 500, true),
            (44, 1025, false),
        ] {
            let found = is_snapshot_due_at_stop(replay_mib << 20, state_mib << 20);
            assert_eq!(found, is_due, "{replay_mib} {state_mib}");
        }
    }

    #[test]
    fn purges_nothing_without_snapshot() {
        let log = LogStats {
            retained_bytes: u64::MAX,
            ..LogStats::default()
        };
        assert_eq!(purge_index(&log, SNAPSHOT_ENTRIES), None);
    }

    #[test]
    fn retains_entries_for_lagging_members_up_to_limit() {
        let mut log = LogStats {
            snapshot: Some(100),
            purged: 10,
            min_matching: Some(20),
            min_matching_live: Some(90),
            ..LogStats::default()
        };
        assert_eq!(purge_index(&log, SNAPSHOT_ENTRIES), Some(20));
        log.retained_bytes = SOFT_RETENTION_BYTES + 1;
        assert_eq!(purge_index(&log, SNAPSHOT_ENTRIES), Some(90));
        log.retained_bytes = MAX_RETENTION_BYTES + 1;
        assert_eq!(purge_index(&log, SNAPSHOT_ENTRIES), Some(100));
    }

    #[test]
    fn purges_nothing_during_transfer_to_live_member() {
        let log = LogStats {
            snapshot: Some(100),
            purged: 50,
            retained_bytes: SOFT_RETENTION_BYTES + 1,
            min_matching: Some(0),
            min_matching_live: Some(0),
            ..LogStats::default()
        };
        assert_eq!(purge_index(&log, SNAPSHOT_ENTRIES), None);
    }
}
