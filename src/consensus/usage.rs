//! Reports this node's usage, such as pulls, to the cluster in batches, off the request path.

use std::io;
use std::time::Duration;

use crate::consensus::handle::Metadata;
use crate::model::policy::PullCoverage;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::util::budget::Budget;
use crate::util::tasks::join_error;

const REPORT_INTERVAL: Duration = Duration::from_secs(60);
const COLLECT_TIMEOUT: Duration = Duration::from_secs(5);

impl Metadata {
    /// Makes every node that serves clients report its pulls. Returns the period for which all
    /// pulls are then known, so that an image without any can be considered idle.
    ///
    /// Returns `None` if a node does not answer in time. Concurrent callers share rounds.
    pub(crate) async fn collect_pulls(&self) -> Option<PullCoverage> {
        let collect = async {
            let (at_ms, mut applied) = (self.wall_ms(), self.applied());
            let body = Body::CollectPulls(pb::CollectPulls { at_ms });
            self.commit(body, Budget::new(COLLECT_TIMEOUT)).await.ok()?;
            loop {
                if let Some(coverage) = self.view().pull_coverage().ok()? {
                    return Some(coverage);
                }
                applied.changed().await.ok()?;
            }
        };
        let round = async { tokio::time::timeout(COLLECT_TIMEOUT, collect).await.ok()? };
        self.inner.pull_rounds.share(Box::pin(round)).await
    }

    /// Periodically calls `collect` on a blocking thread, and writes the command that it returns,
    /// if any. Runs until the future is dropped. `label` identifies the report in log messages.
    pub(crate) async fn report_usage<F>(&self, label: &str, collect: F)
    where
        F: Fn() -> io::Result<Option<Body>> + Clone + Send + 'static,
    {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            let collected = tokio::task::spawn_blocking(collect.clone()).await;
            let body = match collected.map_err(join_error).flatten() {
                Ok(Some(body)) => body,
                Ok(None) => continue,
                Err(error) => {
                    tracing::warn!(%error, what = label, "failed to collect usage data");
                    continue;
                }
            };
            if let Err(error) = self.commit_ignoring_refusal(body, Budget::default()).await {
                tracing::debug!(%error, what = label, "failed to report usage data to the cluster; will retry");
            }
        }
    }
}
