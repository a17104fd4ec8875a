//! Decides how many entries an append to one follower may carry.
//!
//! No append overlaps a long one, so a follower that is far behind catches up faster with longer
//! ones: each append costs a round trip in which the link is idle. A long append is wasted if the
//! follower rejects it, and can time out on a slow link (A13). The limit therefore rises only for an
//! append that continues an accepted one, and only as far as that one's speed allows.

use std::time::Duration;

use crate::consensus::raft::types::LogId;

/// The limit for a search probe, a retry, an overlapping append, and on a slow link.
pub(super) const BASE_ENTRIES: usize = 300;
/// The highest limit. The log reader also limits the bytes of an append.
pub(in crate::consensus) const MAX_APPEND_ENTRIES: usize = 2000;
/// An append with more than [`BASE_ENTRIES`] should take at most this long.
const TARGET_DURATION: Duration = Duration::from_secs(1);

/// The entry limit of the next append on one connection.
#[derive(Default)]
pub(super) struct AppendLimit {
    /// The last entry of the previous append if it was accepted, and the limit that follows from it.
    accepted: Option<(LogId, usize)>,
}

impl AppendLimit {
    /// Returns the limit of an append of the entries after `previous`. The next limit is
    /// [`BASE_ENTRIES`], unless this append is recorded as accepted.
    pub fn begin_append(&mut self, previous: Option<LogId>) -> usize {
        match self.accepted.take() {
            Some((last, limit)) if Some(last) == previous => limit,
            _ => BASE_ENTRIES,
        }
    }

    /// Records that the follower accepted an append of `entries` entries that ends at `last`.
    pub fn record_accepted(&mut self, last: Option<LogId>, entries: usize, elapsed: Duration) {
        let fitting = entries as u128 * TARGET_DURATION.as_micros() / elapsed.as_micros().max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
        self.accepted = last.map(|last| (last, fitting.clamp(BASE_ENTRIES, MAX_APPEND_ENTRIES)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::raft::types::log_id_from_pb;
    use crate::model::proto::state::v1 as pb;

    const ROUND_TRIP: Duration = Duration::from_millis(80);
    const ENTRY_BYTES: usize = 1000;

    fn id(index: usize) -> LogId {
        log_id_from_pb(&pb::LogId {
            term: 1,
            node: 1,
            index: index as u64,
        })
    }

    /// Returns the lengths of the appends that send 10,000 entries over a link of this bandwidth.
    fn append_lengths(bytes_per_second: usize) -> Vec<usize> {
        const ENTRIES: usize = 10_000;
        let mut limit = AppendLimit::default();
        let mut lengths = Vec::new();
        let mut sent = 0;
        while sent < ENTRIES {
            let entries = limit.begin_append(Some(id(sent))).min(ENTRIES - sent);
            let seconds = (entries * ENTRY_BYTES) as f64 / bytes_per_second as f64;
            let elapsed = ROUND_TRIP + Duration::from_secs_f64(seconds);
            sent += entries;
            limit.record_accepted(Some(id(sent)), entries, elapsed);
            lengths.push(entries);
        }
        lengths
    }

    #[test]
    fn appends_grow_with_the_speed_of_the_link() {
        let fast = append_lengths(100 << 20);
        assert_eq!(fast, [300, 2000, 2000, 2000, 2000, 1700]);
        assert_eq!(append_lengths(2 << 20).len(), 7);
        let slow = append_lengths(64 << 10);
        assert_eq!(slow.into_iter().max(), Some(BASE_ENTRIES));
    }

    #[test]
    fn probes_and_retries_stay_short() {
        let mut limit = AppendLimit::default();
        assert_eq!(limit.begin_append(None), BASE_ENTRIES);

        limit.record_accepted(Some(id(300)), 300, ROUND_TRIP);
        assert_eq!(limit.begin_append(Some(id(5000))), BASE_ENTRIES, "a probe");

        limit.record_accepted(Some(id(5300)), 300, Duration::ZERO);
        assert_eq!(limit.begin_append(Some(id(5300))), MAX_APPEND_ENTRIES);
        assert_eq!(limit.begin_append(Some(id(5300))), BASE_ENTRIES, "a retry");
    }
}
