//! Tracks for how long the oldest under-replicated blob has waited for its replicas.
//!
//! Under steady pushes, some replica is missing at every moment. The wait therefore restarts once
//! all blobs that still lack a replica were added after it began.

use std::io;
use std::time::Duration;

use tokio::time::Instant;

/// How often the oldest under-replicated blob is looked up while replicas are missing.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

struct Wait {
    since: Instant,
    /// The applied log index at `since`.
    index: u64,
    looked_up_at: Instant,
}

/// The current wait for replicas, if there is one.
#[derive(Default)]
pub(super) struct PendingReplicas(Option<Wait>);

impl PendingReplicas {
    /// Returns the time since which some blob has lacked a replica.
    pub fn since(&self) -> Option<Instant> {
        self.0.as_ref().map(|wait| wait.since)
    }

    /// Records that no replica is missing.
    pub fn clear(&mut self) {
        self.0 = None;
    }

    /// Records that replicas are missing at log index `applied`. `oldest` returns the index that
    /// added the oldest under-replicated blob, if it is known.
    pub fn record(
        &mut self,
        now: Instant,
        applied: u64,
        oldest: impl FnOnce() -> io::Result<Option<u64>>,
    ) -> io::Result<()> {
        if let Some(wait) = &mut self.0 {
            if now < wait.looked_up_at + LOOKUP_INTERVAL {
                return Ok(());
            }
            wait.looked_up_at = now;
            if oldest()? <= Some(wait.index) {
                return Ok(());
            }
        }
        self.0 = Some(Wait {
            since: now,
            index: applied,
            looked_up_at: now,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blobs_from_before_the_wait_prolong_it() {
        let start = Instant::now();
        let mut pending = PendingReplicas::default();
        let mut wait_start = |second: u64, applied, oldest| {
            let now = start + Duration::from_secs(second);
            pending.record(now, applied, || Ok(oldest)).unwrap();
            (pending.since().unwrap() - start).as_secs()
        };
        assert_eq!(wait_start(0, 10, Some(9)), 0);
        assert_eq!(wait_start(1, 20, Some(10)), 0);
        assert_eq!(wait_start(2, 30, None), 0, "the oldest blob is unknown");
        assert_eq!(wait_start(3, 40, Some(39)), 3);
        assert_eq!(wait_start(4, 50, Some(39)), 3);
    }
}
