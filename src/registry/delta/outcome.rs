//! Records the result of one outgoing delta transfer in the log and the metrics.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::registry::local::node::LocalNode;

/// The result of a transfer so far, which is counted when the last of its frames has been sent.
pub(crate) struct Outcome {
    node: Arc<LocalNode>,
    pub base: Digest,
    has_saved: AtomicBool,
    has_failed: AtomicBool,
}

impl Outcome {
    pub(super) fn new(node: &Arc<LocalNode>, base: Digest) -> Outcome {
        Outcome {
            node: node.clone(),
            base,
            has_saved: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
        }
    }

    /// Records that a frame for node `to` was `bytes` shorter than its segment.
    pub fn save(&self, to: NodeId, kind: &'static str, bytes: u64) {
        if let Some((region, _)) = self.node.peers.address(to).filter(|_| bytes > 0) {
            self.has_saved.store(true, Ordering::Relaxed);
            self.node.count_saved(&region, kind, bytes);
        }
    }

    /// Ends the encoding, because either node could not read the base or process a frame.
    pub fn fail(&self, error: &dyn Display) {
        if !self.has_failed.swap(true, Ordering::Relaxed) {
            tracing::info!(base = %self.base, %error, "failed to send a delta; sending the rest of the blob in full");
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        let result = match (*self.has_failed.get_mut(), *self.has_saved.get_mut()) {
            (true, _) => "failed",
            (false, true) => "ok",
            (false, false) => "no_gain",
        };
        self.node.count_delta(result);
    }
}
