//! Estimates how far a region's metadata lags and when it will catch up. Performs no I/O.

use crate::health::types::{CatchingUp, CatchingUpBy, State};
use crate::model::proto::peer::v1::NodeStatusResponse;

/// Nodes report at slightly different times, so under heavy writes each appears to lag a little.
const MAX_LAG_ENTRIES: u64 = 1000;
/// A joining node must be this close so that it does not delay writes once it votes.
const MAX_JOINING_LAG_ENTRIES: u64 = 100;

/// Returns a node's catch-up progress, or `None` if its lag is insignificant.
///
/// `max_applied` is the applied index of the most up-to-date node, and `cluster_rate` is the number
/// of entries that node applies per second.
pub fn catching_up(
    state: State,
    status: &NodeStatusResponse,
    max_applied: u64,
    cluster_rate: u64,
) -> Option<CatchingUp> {
    let entries_behind = max_applied.saturating_sub(status.applied);
    if let Some(snapshot) = &status.snapshot {
        let total_bytes = Some(snapshot.total_bytes).filter(|total| *total > 0);
        let remaining = total_bytes.map(|total| total.saturating_sub(snapshot.done_bytes));
        return Some(CatchingUp {
            what: CatchingUpBy::Snapshot,
            done_bytes: Some(snapshot.done_bytes),
            total_bytes,
            entries_behind,
            // After the download the snapshot is installed, which takes an unknown time.
            eta_seconds: remaining
                .filter(|remaining| *remaining > 0)
                .and_then(|remaining| eta_seconds(remaining, snapshot.bytes_per_second)),
        });
    }
    let max_lag = match state {
        State::Joining => MAX_JOINING_LAG_ENTRIES,
        _ => MAX_LAG_ENTRIES,
    };
    (entries_behind > max_lag).then(|| CatchingUp {
        what: CatchingUpBy::Log,
        done_bytes: None,
        total_bytes: None,
        entries_behind,
        // The other nodes keep applying entries in the meantime.
        eta_seconds: eta_seconds(
            entries_behind,
            status.entries_per_second.saturating_sub(cluster_rate),
        ),
    })
}

fn eta_seconds(remaining: u64, per_second: u64) -> Option<u64> {
    (per_second > 0).then(|| remaining.div_ceil(per_second))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::proto::peer::v1::SnapshotProgress;

    fn status(applied: u64, entries_per_second: u64) -> NodeStatusResponse {
        NodeStatusResponse {
            applied,
            entries_per_second,
            ..Default::default()
        }
    }

    #[test]
    fn ignores_small_lag() {
        assert_eq!(catching_up(State::Up, &status(9_000, 0), 10_000, 0), None);
        assert_eq!(
            catching_up(State::Joining, &status(9_900, 0), 10_000, 0),
            None
        );
        assert!(catching_up(State::Joining, &status(9_899, 0), 10_000, 0).is_some());
    }

    #[test]
    fn log_eta_accounts_for_new_entries() {
        let eta = |rate, cluster_rate| {
            let progress =
                catching_up(State::Up, &status(4_000, rate), 10_000, cluster_rate).unwrap();
            assert_eq!(progress.entries_behind, 6_000);
            assert_eq!(progress.what, CatchingUpBy::Log);
            progress.eta_seconds
        };
        assert_eq!(eta(500, 0), Some(12));
        assert_eq!(eta(500, 300), Some(30));
        assert_eq!(eta(500, 500), None);
        assert_eq!(eta(0, 0), None);
    }

    #[test]
    fn reports_snapshot_progress_in_bytes() {
        let mut status = status(0, 0);
        let snapshot_progress = |done_bytes, total_bytes, bytes_per_second| SnapshotProgress {
            done_bytes,
            total_bytes,
            bytes_per_second,
        };
        let mut progress = |snapshot| {
            status.snapshot = Some(snapshot);
            catching_up(State::Joining, &status, 10_000, 0).unwrap()
        };
        let half = progress(snapshot_progress(50, 100, 10));
        assert_eq!(half.what, CatchingUpBy::Snapshot);
        assert_eq!((half.done_bytes, half.total_bytes), (Some(50), Some(100)));
        assert_eq!(half.eta_seconds, Some(5));
        assert_eq!(progress(snapshot_progress(100, 100, 10)).eta_seconds, None);
        assert_eq!(progress(snapshot_progress(50, 0, 10)).total_bytes, None);
        assert_eq!(progress(snapshot_progress(50, 100, 0)).eta_seconds, None);
    }
}
