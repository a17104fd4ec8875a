//! Dates at which clients stop working, and the rule for when to announce them.

use serde::{Deserialize, Serialize};

const MAX_NOTICE_MS: u64 = 30 * 24 * 3600 * 1000;

/// A period of validity, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lifetime {
    pub start_ms: u64,
    pub end_ms: u64,
}

impl Lifetime {
    pub fn new(start_ms: u64, end_ms: u64) -> Lifetime {
        Lifetime { start_ms, end_ms }
    }

    pub fn length_ms(self) -> u64 {
        self.end_ms.saturating_sub(self.start_ms)
    }

    /// Returns how early the end is announced. Automatic renewal usually happens when a third remains.
    pub fn notice_ms(self) -> u64 {
        MAX_NOTICE_MS.min(self.length_ms() / 6)
    }

    pub fn is_due(self, now_ms: u64) -> bool {
        self.end_ms.saturating_sub(now_ms) <= self.notice_ms()
    }

    /// Returns why `now_ms` is outside the period, as the predicate of a sentence.
    pub fn violation(self, now_ms: u64) -> Option<&'static str> {
        if self.end_ms <= now_ms {
            Some("has expired")
        } else {
            (now_ms < self.start_ms).then_some("is not valid yet")
        }
    }
}
