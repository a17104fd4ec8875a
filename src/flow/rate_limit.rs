//! A bandwidth limit that concurrent transfers share in first-come, first-served order.
//!
//! It throttles background replication, snapshots, imports and exports, which leaves the remaining
//! bandwidth to pulls and pushes.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::util::locks::Locked;

/// How much unused time carries over as burst capacity after an idle period.
const BURST: Duration = Duration::from_millis(50);

/// A shared limit in bytes per second.
pub struct RateLimit {
    /// Zero means unlimited.
    bytes_per_second: u64,
    /// The time at which the rate has covered all bytes reserved so far.
    busy_until: Mutex<Option<Instant>>,
}

impl RateLimit {
    pub fn new(bytes_per_second: u64) -> RateLimit {
        RateLimit {
            bytes_per_second,
            busy_until: Mutex::default(),
        }
    }

    /// Reserves `bytes` and returns the instant to wait until, or `None` if they can be sent now.
    fn reserve(&self, bytes: u64, now: Instant) -> Option<Instant> {
        let nanos = u128::from(bytes) * 1_000_000_000;
        let nanos = nanos.checked_div(u128::from(self.bytes_per_second))?;
        let duration = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let mut busy_until = self.busy_until.locked();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let free_at = busy_until.map_or(earliest, |at| at.max(earliest));
        *busy_until = Some(free_at + duration);
        (free_at > now).then_some(free_at)
    }

    /// Returns the most bytes to take at a time, so that no stream that shares the limit pauses for
    /// long.
    pub(crate) fn max_chunk_bytes(&self) -> usize {
        match u128::from(self.bytes_per_second) * BURST.as_millis() / 1000 {
            _ if self.bytes_per_second == 0 => usize::MAX,
            bytes => usize::try_from(bytes.max(1)).unwrap_or(usize::MAX),
        }
    }

    /// Waits until the limit allows `bytes` more bytes to be sent.
    pub async fn take(&self, bytes: u64) {
        if let Some(at) = self.reserve(bytes, Instant::now()) {
            tokio::time::sleep_until(at).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn limits_throughput() {
        let limit = RateLimit::new(1 << 20);
        let start = Instant::now();
        for _ in 0..64 {
            limit.take(64 << 10).await;
        }
        let elapsed = start.elapsed();
        assert!(elapsed > Duration::from_millis(3850), "{elapsed:?}");
        assert!(elapsed < Duration::from_secs(4), "{elapsed:?}");
        // Idle time does not accumulate beyond the burst.
        tokio::time::sleep(Duration::from_secs(60)).await;
        let start = Instant::now();
        for _ in 0..17 {
            limit.take(64 << 10).await;
        }
        assert!(start.elapsed() > Duration::from_millis(900));
    }

    #[tokio::test(start_paused = true)]
    async fn zero_rate_is_unlimited() {
        let limit = RateLimit::new(0);
        let start = Instant::now();
        limit.take(u64::MAX).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
