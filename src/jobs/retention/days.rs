//! Converts policy periods from days to log time.
//!
//! Log time is the cluster's replicated clock, in milliseconds. Tests can shorten the day, so a
//! node passes the length from its `Tuning`.

/// Returns the time left of a period of `days` that began at `since_ms`, or 0 if it has ended.
pub(crate) fn remaining_ms(since_ms: u64, days: u32, now_ms: u64, day_ms: u64) -> u64 {
    let until_ms = since_ms.saturating_add(day_ms.saturating_mul(days.into()));
    until_ms.saturating_sub(now_ms)
}
