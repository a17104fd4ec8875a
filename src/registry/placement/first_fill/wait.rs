//! Whether this node waits for its first fill, and how far it is.
//!
//! Invariant: a wait never resumes. Its record is deleted before the node reports that it has ended.

use std::io;
use std::sync::{Arc, Mutex};

use crate::model::oci::ImageName;
use crate::model::proto::peer::v1 as pb;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::first_fill::record;
use crate::registry::placement::queue::FirstFillPriority;
use crate::registry::placement::repair::Repairer;
use crate::util::locks::Locked;

/// The first fill of this node.
pub(crate) struct FirstFill {
    pub(super) node: Arc<LocalNode>,
    pub(super) repairer: Arc<Repairer>,
    /// Makes other transfers yield. Held from the start and during each pass, until the wait ends.
    pub(super) priority: Mutex<Option<FirstFillPriority>>,
    /// `None` unless the node waits.
    progress: Mutex<Option<pb::FirstFill>>,
    /// Held while the record changes.
    record_lock: tokio::sync::Mutex<()>,
}

impl FirstFill {
    /// Resumes the wait that the local tree records, if any.
    pub fn load(node: &Arc<LocalNode>, repairer: &Arc<Repairer>) -> io::Result<Arc<FirstFill>> {
        let is_waiting = record::load(&node.metadata)?.is_some();
        Ok(Arc::new(FirstFill {
            node: node.clone(),
            repairer: repairer.clone(),
            priority: Mutex::new(is_waiting.then(|| repairer.prioritize_first_fill())),
            progress: Mutex::new(is_waiting.then(pb::FirstFill::default)),
            record_lock: Default::default(),
        }))
    }

    pub fn is_waiting(&self) -> bool {
        self.progress.locked().is_some()
    }

    /// Returns the progress while the node waits.
    pub fn progress(&self) -> Option<pb::FirstFill> {
        self.progress.locked().clone()
    }

    /// Returns whether load balancers should avoid this node because of the wait.
    pub fn fails_health_checks(&self) -> bool {
        let progress = self.progress.locked();
        let is_only_region = progress.as_ref().map(|progress| progress.is_only_region);
        drop(progress);
        is_only_region.is_some_and(|is_only| !is_only || !self.node.metadata.has_recent_quorum())
    }

    /// Changes the progress, unless the wait has ended.
    pub(super) fn update(&self, change: impl FnOnce(&mut pb::FirstFill)) {
        if let Some(progress) = self.progress.locked().as_mut() {
            change(progress);
        }
    }

    /// Stores the set, unless the wait has ended.
    pub(super) async fn fix_set(&self, images: &[ImageName]) -> io::Result<()> {
        let _lock = self.record_lock.lock().await;
        if self.is_waiting() {
            record::store(&self.node.metadata, Some(images)).await?;
        }
        Ok(())
    }

    /// Durably ends the wait, and returns whether the node was waiting. `reason` is for the log.
    pub async fn end(&self, reason: &str) -> io::Result<bool> {
        let _lock = self.record_lock.lock().await;
        if !self.is_waiting() {
            return Ok(false);
        }
        record::delete(&self.node.metadata).await?;
        *self.progress.locked() = None;
        *self.priority.locked() = None;
        tracing::info!(reason, "this node no longer waits for its first fill");
        Ok(true)
    }
}
