//! The health checks of a [`Registry`]: whether clients should be sent to this node, and if not, why.
//!
//! The checks use only local state. Their reasons are served without authentication, so they name
//! no path or address.

use std::io;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use crate::registry::error::Error;
use crate::registry::handle::Registry;

/// The only planned reason for which [`Registry::check_pushes`] fails.
pub(crate) const DRAINING: &str = "this region is draining";

impl Registry {
    /// Reports from now on that the node is stopping, and refuses new transfers from `closes_at`.
    pub(crate) fn announce_stop(&self, closes_at: Instant) {
        self.inner.closes_at.get_or_init(|| closes_at);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.inner.closes_at.get().is_some()
    }

    /// Fails if the node is about to stop, and could not finish a new upload or download.
    pub(crate) fn check_starts_transfers(&self) -> Result<(), Error> {
        match self.inner.closes_at.get() {
            Some(at) if *at <= Instant::now() => Err(Error::Declined(
                "this node is shutting down; try again, or use another region".to_owned(),
            )),
            _ => Ok(()),
        }
    }

    /// Fails if no write can succeed, so that a client does not upload its layers first.
    pub(crate) fn check_writes(&self) -> Result<(), Error> {
        Ok(self.metadata().check_writes()?)
    }

    /// Fails if the arbiter has refused this node for longer than a failover takes.
    pub(crate) fn check_failover(&self) -> Result<(), Error> {
        Ok(self.metadata().check_failover()?)
    }

    /// Returns whether a client is sending an upload to this node, or is between two requests of one.
    pub(crate) fn has_active_uploads(&self) -> bool {
        self.inner.uploads.sessions.any_is_active()
    }

    /// Fails with the reason if this node cannot serve pulls.
    pub(crate) fn check_pulls(&self) -> Result<(), &'static str> {
        if self.metadata().check_migrated().is_err() {
            Err("this node is waiting to migrate the cluster")
        } else if self.takes_pulls() {
            Ok(())
        } else {
            Err("this node has not received the cluster's metadata yet")
        }
    }

    /// Returns whether load balancers should avoid this node, because it is new and lacks the most
    /// important images. It still serves requests.
    pub(crate) fn awaits_first_fill(&self) -> bool {
        self.inner.first_fill.fails_health_checks()
    }

    /// Ends the wait for the first fill at an operator's request, and returns whether there was one.
    pub(crate) async fn end_first_fill(&self) -> io::Result<bool> {
        let reason = "an operator ended the wait";
        self.inner.first_fill.end(reason).await
    }

    /// Fails with the reason if a region that is cut off from this one should not start its rollout.
    pub(crate) fn check_rollout(&self) -> Result<(), &'static str> {
        let report = self.metadata().findings().latest().rollout.clone();
        if report.is_some_and(|it| !it.lets_others_proceed()) {
            return Err("this region's last rollout is unfinished or has failed");
        }
        self.check_pulls()
    }

    /// Fails with the reason if this node cannot accept pushes. An election is not a reason,
    /// because load balancers would otherwise remove every region for its duration.
    pub(crate) fn check_pushes(&self) -> Result<(), &'static str> {
        let metadata = self.metadata();
        // A stall comes first, because it can cause the other conditions.
        if self.blob_volume().is_absent() {
            return Err("the blob volume is not mounted");
        }
        if self.blob_volume().failing_directory().is_some() {
            return Err("the blob volume is failing");
        }
        if self.blob_volume().is_stalled() {
            return Err("the blob volume is stalled");
        }
        metadata.check_volume()?;
        metadata.check_not_halted()?;
        if !metadata.has_recent_quorum() {
            Err("this node has no contact with a leader that has a quorum")
        } else if !*metadata.boot_applied().borrow() {
            Err("this node has not registered its startup with the cluster yet")
        } else if !self.storage().accepts_pushes() {
            Err("this region's bucket is failing")
        } else if self.inner.diverts_pushes.load(Ordering::Relaxed) {
            Err("this region's disk is full, and another region has room")
        } else if matches!(self.node().drain_record(), Ok(Some(own)) if own.is_leaving()) {
            Err(DRAINING)
        } else {
            Ok(())
        }
    }
}
