//! Schedules the passes of the garbage collector and tracks their progress.
//!
//! A pass is one scan of this node's blob files. Before a restart, the node may have promised to
//! keep files (receipts), so all files are pinned, or protected from deletion, until those promises
//! have expired. Log time is the cluster clock that advances through the Raft log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::blobs::SHARD_COUNT;
use crate::model::fault::Fault;
use crate::model::proto::peer::v1 as peer;

/// The schedule and progress of passes, and the pin on all files that follows a restart.
pub(crate) struct Passes {
    pinned_until_ms: AtomicU64,
    passes: watch::Sender<PassCounters>,
}

#[derive(Clone, Debug, Default)]
struct PassCounters {
    /// The number of the latest requested pass.
    requested: u64,
    /// The number of the latest pass that `gc run --now` requested.
    early: u64,
    started: u64,
    ended: u64,
    /// The running pass, or else the last one.
    last: Pass,
}

/// The statistics of one pass.
#[derive(Clone, Debug, Default)]
pub(super) struct Pass {
    pub scanned: u64,
    /// The number of directories that have been scanned.
    pub shards: usize,
    /// The number of deleted blobs.
    pub blobs: u64,
    pub bytes: u64,
    /// The reason why the pass stopped early.
    pub obstacle: Option<String>,
}

impl Default for Passes {
    fn default() -> Passes {
        let is_faulty = Fault::IgnoresReceiptsAfterRestart.is_injected();
        let until = if is_faulty { 0 } else { u64::MAX };
        Passes {
            pinned_until_ms: AtomicU64::new(until),
            passes: watch::Sender::default(),
        }
    }
}

impl Passes {
    /// Returns the log time until which receipts from before this start (boot) may be valid, or
    /// `u64::MAX` until the start is recorded in the log.
    pub fn pinned_until_ms(&self) -> u64 {
        self.pinned_until_ms.load(Ordering::Acquire)
    }

    pub fn pin_until_ms(&self, until_ms: u64) {
        self.pinned_until_ms.store(until_ms, Ordering::Release);
    }

    /// Requests a pass that starts after this call, and returns its number.
    pub fn request(&self) -> u64 {
        self.passes
            .send_modify(|passes| passes.requested = passes.started + 1);
        self.passes.borrow().requested
    }

    /// Requests one pass without the grace and link periods.
    pub fn request_early(&self) {
        self.passes.send_modify(|passes| {
            passes.requested = passes.started + 1;
            passes.early = passes.requested;
        });
    }

    /// Returns whether [`Self::request_early`] requested the running pass.
    pub fn is_early(&self) -> bool {
        let passes = self.passes.borrow();
        passes.early == passes.started
    }

    /// Waits for one interval, or until a pass is requested.
    pub async fn wait_until_due(&self, interval: Duration) {
        let mut passes = self.passes.subscribe();
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            // Fails only during shutdown.
            _ = passes.wait_for(|passes| passes.requested > passes.started) => {}
        }
    }

    /// Starts a pass, and returns whether it was requested.
    pub fn begin(&self) -> bool {
        let mut is_requested = false;
        self.passes.send_modify(|passes| {
            is_requested = passes.requested > passes.started;
            passes.started += 1;
            passes.requested = passes.requested.max(passes.started);
            passes.last = Pass::default();
        });
        is_requested
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Pass)) {
        self.passes.send_modify(|passes| change(&mut passes.last));
    }

    pub(super) fn end(&self) -> Pass {
        self.passes
            .send_modify(|passes| passes.ended = passes.started);
        self.last()
    }

    pub(super) fn last(&self) -> Pass {
        self.passes.borrow().last.clone()
    }

    /// Returns the progress report. It includes `boot` because pass numbers restart with each boot.
    pub fn progress(&self, boot: u64) -> peer::CollectionResponse {
        let passes = self.passes.borrow().clone();
        let pass = passes.last;
        peer::CollectionResponse {
            boot,
            awaited: passes.requested,
            ended: passes.ended,
            looked_at: pass.scanned,
            percent: u32::try_from(100 * pass.shards / SHARD_COUNT).unwrap_or(100),
            blobs: pass.blobs,
            bytes: pass.bytes,
            obstacle: pass.obstacle.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requested_pass_starts_after_request() {
        let passes = Passes::default();
        assert_eq!(passes.request(), 1);
        assert_eq!(passes.request(), 1, "requests are merged");
        passes.wait_until_due(Duration::from_secs(3600)).await;
        passes.begin();
        assert_eq!(passes.request(), 2, "a pass is running");
    }

    #[test]
    fn pins_all_files_after_restart() {
        let until = Passes::default().pinned_until_ms();
        assert_eq!(until, u64::MAX, "until the boot is announced");
    }
}
