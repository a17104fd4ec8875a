//! The time budget of a request.
//!
//! All waits of one request share a single budget, so their sum stays below client timeouts.

use std::time::Duration;

use tokio::time::Instant;

/// The total time that a write or a leader-confirmed read may wait.
///
/// The error must arrive before the client gives up: Jib times out after 20 s, containerd after
/// 30 s, and most load balancers after 60 s.
pub(crate) const REQUEST_BUDGET: Duration = Duration::from_secs(15);

/// A deadline that is passed down instead of a timeout, so each step gets only the remaining time.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    deadline: Instant,
}

impl Budget {
    pub fn new(total: Duration) -> Budget {
        Budget {
            deadline: Instant::now() + total,
        }
    }

    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the time until the deadline, or zero if it has passed.
    pub fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.remaining().is_zero()
    }
}

impl Default for Budget {
    fn default() -> Self {
        Budget::new(REQUEST_BUDGET)
    }
}
