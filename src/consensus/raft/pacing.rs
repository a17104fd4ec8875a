//! Decides when the leader may start a call to a follower while earlier ones are unanswered.
//!
//! On a long link, waiting for a response would delay a write by up to a round trip. A few calls
//! therefore start immediately. Further ones are spread over the round trip, so that they carry
//! batches, and a burst cannot use up the limit. On a fast link, one call at a time batches best.

use std::time::Duration;

use tokio::time::Instant;

/// Calls overlap only on a link with at least this round-trip time.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(10);
/// The number of calls that may be in flight without an interval between them.
const UNPACED_CALLS: usize = 4;
/// The interval between further calls is the round-trip time divided by this.
const CALLS_PER_ROUND_TRIP: u32 = 10;
const MIN_INTERVAL: Duration = Duration::from_millis(5);
/// Enough for calls that take two round trips (A13).
pub const MAX_CALLS_IN_FLIGHT: usize = 24;

/// Returns whether calls overlap on a link with this round-trip time.
pub fn is_long(round_trip: Duration) -> bool {
    round_trip >= MIN_ROUND_TRIP
}

/// Waits until another call may start. Never returns if one of those `in_flight` must end first.
pub async fn wait_to_call(round_trip: Duration, in_flight: usize, last_call_at: Instant) {
    let max_in_flight = if is_long(round_trip) {
        MAX_CALLS_IN_FLIGHT
    } else {
        1
    };
    if in_flight >= max_in_flight {
        std::future::pending::<()>().await;
    } else if in_flight >= UNPACED_CALLS {
        let interval = MIN_INTERVAL.max(round_trip / CALLS_PER_ROUND_TRIP);
        tokio::time::sleep_until(last_call_at + interval).await;
    }
}
