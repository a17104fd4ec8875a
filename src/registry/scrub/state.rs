//! The scrubber's persistent state, which is the progress of its passes and the open findings, and
//! the metrics that reflect it.
//!
//! A pass rereads and verifies every blob on this node. A finding records a corrupt or missing copy
//! until it is repaired (healed) or no longer needed (dropped).

use std::io;
use std::time::Duration;

use tokio::sync::watch;

use crate::db::kv::{Batch, Tree};
use crate::model::oci::Digest;
use crate::model::proto::state::v1::{ScrubFinding, ScrubPass};
use crate::registry::scrub::findings;
use crate::registry::scrub::findings::Findings;
use crate::registry::scrub::progress::Progress;
use crate::registry::scrub::status::Status;
use crate::util::clock::wall_ms;
use crate::util::telemetry::{Found, Metrics, ScrubResolution};

/// The scrubber's progress and findings. Shared with the inventory, which also records findings.
pub(crate) struct ScrubState {
    /// The average time between the starts of two passes. The jitter is 30%.
    pub interval: Duration,
    /// The default rate limit of a pass, or 0 for none.
    pub bytes_per_second: u64,
    pub(super) findings: Findings,
    progress: watch::Sender<Progress>,
    tree: Tree,
    metrics: Metrics,
}

impl ScrubState {
    pub fn load(
        tree: Tree,
        metrics: Metrics,
        interval: Duration,
        bytes_per_second: u64,
    ) -> io::Result<ScrubState> {
        Ok(ScrubState {
            interval,
            bytes_per_second,
            findings: Findings::load(&tree)?,
            progress: watch::Sender::new(Progress::load(&tree)?),
            tree,
            metrics,
        })
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.borrow().clone()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_modify(change);
    }

    /// Updates the running pass, if there is one.
    pub fn update_pass(&self, change: impl FnOnce(&mut ScrubPass)) {
        self.update(|progress| progress.record.pass.as_mut().map_or((), change));
    }

    /// Writes the progress without syncing it.
    pub fn save(&self) -> io::Result<()> {
        self.progress().save(&self.tree)
    }

    /// Waits until an operator has requested a pass that has not started.
    pub async fn wait_for_request(&self) {
        let mut progress = self.progress.subscribe();
        // Fails only during shutdown.
        let _ = progress
            .wait_for(|progress| progress.request.is_some())
            .await;
    }

    /// Publishes the end time of the last pass as a metric, and returns that pass.
    pub fn publish_last_pass(&self) -> ScrubPass {
        let last = self.progress().record.last.unwrap_or_default();
        let seconds = (last.ended_ms / 1000).cast_signed();
        self.metrics
            .scrub_last_complete_timestamp_seconds
            .set(seconds);
        last
    }

    /// Publishes the number of open findings as metrics.
    pub fn publish_findings(&self) {
        let (waiting, lost) = self.findings.counts();
        self.metrics.scrub_waiting.set(waiting.cast_signed());
        self.metrics.scrub_lost.set(lost.cast_signed());
    }

    pub fn count_found(&self, kind: &str) {
        let kind = kind.to_owned();
        let counters = &self.metrics.scrub_found;
        counters.get_or_create(&Found { kind }).inc();
    }

    /// Returns whether this node's replica of the blob is missing or corrupt and not yet repaired.
    pub fn has_finding(&self, digest: &Digest) -> bool {
        self.findings.open().contains_key(digest)
    }

    /// Records a finding unless the blob already has one. `corrupt` is `false` for a missing file,
    /// and `counted` is `false` for a cached copy.
    pub fn record_finding(&self, digest: &Digest, corrupt: bool, counted: bool) -> io::Result<()> {
        let running_pass = self.progress().record.pass.map(|pass| pass.number);
        let finding = ScrubFinding {
            corrupt,
            counted,
            at_ms: wall_ms(),
            pass: running_pass.unwrap_or(0),
        };
        if !self.findings.add(digest, finding) {
            return Ok(());
        }
        self.update_pass(|pass| {
            if corrupt {
                pass.corrupt += 1;
            } else {
                pass.missing += 1;
            }
        });
        self.count_found(if corrupt { "corrupt" } else { "missing" });
        self.publish_findings();
        self.tree.apply(findings::put_batch(digest, &finding))
    }

    /// Removes a resolved finding, and counts it in the pass that found it.
    pub(super) fn close_finding(
        &self,
        digest: &Digest,
        finding: &ScrubFinding,
        status: Status,
    ) -> io::Result<()> {
        self.findings.remove(digest);
        let is_healed = status == Status::Healed;
        let (message, resolution) = if is_healed {
            ("repaired a corrupt or missing replica", "healed")
        } else {
            (
                "a corrupt or missing replica is no longer needed",
                "dropped",
            )
        };
        tracing::info!(%digest, "{message}");
        let resolution = resolution.to_owned();
        let counters = &self.metrics.scrub_settled;
        counters
            .get_or_create(&ScrubResolution { how: resolution })
            .inc();
        self.update(|progress| {
            if let Some(pass) = progress.pass_mut(finding.pass) {
                if is_healed {
                    pass.healed += 1;
                } else {
                    pass.dropped += 1;
                }
            }
        });
        let mut batch = Batch::default();
        batch.delete(findings::key(digest));
        self.tree.apply(batch)
    }
}
