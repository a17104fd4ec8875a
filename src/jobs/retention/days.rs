//! Converts policy periods from days to log time.
//!
//! Log time is the cluster's replicated clock, in milliseconds. Tests can shorten the day, so a
//! node passes the length from its `Tuning`. The public functions use the default length.

use std::time::Duration;

use crate::util::tuning::Tuning;

/// Returns the default length of a policy day in milliseconds.
pub fn day_ms() -> u64 {
    Tuning::default().day_ms
}

/// Returns the default interval between checks for expired data.
pub fn check_interval() -> Duration {
    Tuning::default().retention_interval
}

/// Returns the time left of a period of `days` that began at `since_ms`, or 0 if it has ended.
pub fn remaining_ms(since_ms: u64, days: u32, now_ms: u64) -> u64 {
    remaining_ms_with(since_ms, days, now_ms, day_ms())
}

/// Like [`remaining_ms`], for days that last `day_ms`.
pub(crate) fn remaining_ms_with(since_ms: u64, days: u32, now_ms: u64, day_ms: u64) -> u64 {
    let until_ms = since_ms.saturating_add(day_ms.saturating_mul(days.into()));
    until_ms.saturating_sub(now_ms)
}
