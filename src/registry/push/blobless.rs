//! Holds a push without blobs, such as an index, while too few regions are reachable.
//!
//! Such a push needs no receipts, but its log entry must still reach `ack` regions (A15). Committed
//! without them, it would move its tags and then fail.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::RepositoryName;
use crate::registry::error::Error;
use crate::registry::push::manifest::ManifestWriter;
use crate::registry::push::receipts::{RETRY_INTERVAL, on_unmet_remedy};
use crate::util::budget::Budget;

impl ManifestWriter {
    /// Returns why a push to `repository` could be committed but not acknowledged, if that is so.
    fn missing_regions(&self, repository: &RepositoryName) -> io::Result<Option<String>> {
        let view = self.node.view();
        let policy = view.policy(&repository.into())?;
        // Without a leader, the commit reports the cause.
        if policy.accept_unmet.value || !self.node.metadata.is_fresh() {
            return Ok(None);
        }
        let mut nodes = view.nodes()?;
        nodes.retain(|node| node.id == self.node.id() || self.node.peers.may_be_reachable(node.id));
        let reachable = BTreeSet::from_iter(nodes.iter().map(|node| &node.region)).len();
        let needed = view.ack_needed(repository)?;
        Ok((reachable < needed).then(|| {
            let remedy = on_unmet_remedy(&policy.ack, &policy.accept_unmet).unwrap_or_default();
            format!(
                "the manifest must be stored in {needed} regions, but too few are reachable; push \
                 again when `roadstead status` shows that more regions are up{remedy}"
            )
        }))
    }

    /// Waits until enough regions are reachable, and fails when the budget is spent.
    pub(super) async fn wait_for_regions(
        &self,
        repository: &RepositoryName,
        budget: Budget,
    ) -> Result<(), Error> {
        let mut waiting = None;
        while let Some(reason) = self.missing_regions(repository)? {
            if budget.is_spent() {
                return Err(Error::WaitedForPeer(reason));
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            tokio::time::sleep(RETRY_INTERVAL.min(budget.remaining())).await;
        }
        Ok(())
    }
}
