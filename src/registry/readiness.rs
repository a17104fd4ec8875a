//! The health checks of a [`Registry`]: whether clients should be sent to this node, and if not, why.
//!
//! The checks use only local state. Their reasons are served without authentication, so they name
//! no path or address.

use crate::registry::handle::Registry;

impl Registry {
    /// Fails with the reason if this node cannot serve pulls.
    pub(crate) fn check_pulls(&self) -> Result<(), &'static str> {
        if self.takes_pulls() {
            Ok(())
        } else {
            Err("this node has not received the cluster's metadata yet")
        }
    }

    /// Fails with the reason if this node cannot accept pushes. An election is not a reason,
    /// because load balancers would otherwise remove every region for its duration.
    pub(crate) fn check_pushes(&self) -> Result<(), &'static str> {
        let metadata = self.metadata();
        // A stall comes first, because it can cause the other conditions.
        if self.blob_volume().is_absent() {
            return Err("the blob volume is not mounted");
        }
        if self.blob_volume().is_stalled() {
            return Err("the blob volume is stalled");
        }
        metadata.check_volume()?;
        if !metadata.has_recent_quorum() {
            Err("this node has no contact with a leader that has a quorum")
        } else if !*metadata.boot_applied().borrow() {
            Err("this node has not registered its startup with the cluster yet")
        } else if matches!(self.node().drain_record(), Ok(Some(_))) {
            Err("this region is draining")
        } else if !self.storage().accepts_pushes() {
            Err("this region's bucket is failing")
        } else {
            Ok(())
        }
    }
}
