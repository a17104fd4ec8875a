//! Tracks whether a fetch from an upstream is making progress, so that a pull waits for a slow fetch
//! but not for a hanging one.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::util::locks::Locked;

/// How often a waiting task checks for progress.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time of the last progress. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Activity(Arc<Mutex<Instant>>);

impl Default for Activity {
    fn default() -> Activity {
        Activity(Arc::new(Mutex::new(Instant::now())))
    }
}

impl Activity {
    pub fn record(&self) {
        *self.0.locked() = Instant::now();
    }

    pub fn idle_for(&self) -> Duration {
        self.0.locked().elapsed()
    }

    /// Runs `work`, and records progress whenever `has_advanced` returns true and when it ends.
    pub async fn track<T>(
        &self,
        work: impl Future<Output = T>,
        mut has_advanced: impl FnMut() -> bool,
    ) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(POLL_INTERVAL, &mut work).await {
                Ok(result) => {
                    self.record();
                    return result;
                }
                Err(_) if has_advanced() => self.record(),
                Err(_) => {}
            }
        }
    }

    /// Runs `work` that does not wait for the upstream, and counts all of its time as progress.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        self.track(work, || true).await
    }
}
