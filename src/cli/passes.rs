//! Waits for a pass over all blob files that runs concurrently in several regions.
//!
//! `gc run` and `scrub run` start such passes. This module polls their status, shows progress, and
//! stops waiting for regions that no longer respond.
//!
//! A pass is one sweep over a node's blobs, either to delete unreferenced ones (garbage collection)
//! or to check their integrity (scrub).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::client::{Failure, Progress};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long to wait for repairs after a pass ends, before reporting them as outstanding.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// One node's status report for its garbage collection or scrub pass.
pub trait Pass: Clone {
    /// The command name that labels the progress line.
    const COMMAND: &str;
    /// The next step to suggest when the wait times out.
    const TIMEOUT_HINT: &str;
    /// How long a node may be unresponsive before the command stops waiting for it.
    const RESPONSE_TIMEOUT: Duration;

    /// Returns the name of the node's region.
    fn name(&self) -> &str;
    /// Returns the node's ID.
    fn node(&self) -> &str;
    /// Returns whether the node failed to respond, in which case the report holds only an error.
    fn is_unresponsive(&self) -> bool;
    /// Marks the node as unresponsive, with the reason.
    fn set_error(&mut self, reason: String);
    /// Returns the progress of the awaited pass, which the node's first report, `initial`,
    /// identifies.
    fn stage(&mut self, initial: &Self) -> Stage;
}

/// Implements the accessors of [`Pass`] for a report with the fields `name`, `node` and `error`.
macro_rules! node_fields {
    () => {
        fn name(&self) -> &str {
            &self.name
        }

        fn node(&self) -> &str {
            &self.node
        }

        fn is_unresponsive(&self) -> bool {
            self.error.is_some()
        }

        fn set_error(&mut self, reason: String) {
            self.error = Some(reason);
        }
    };
}
pub(super) use node_fields;

/// The progress of one node's pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The node is reading files. Holds the percentage that is complete.
    Reading(u32),
    /// The pass has ended, and this many replicas are awaiting repair.
    Repairing(u64),
    /// The pass has ended, or the command has stopped waiting for it.
    Done,
}

/// Polls until every node has finished its pass, and returns the final reports.
///
/// `initial` holds the reports from the request that started the passes. `poll` returns the
/// current ones, and retries until the deadline that it is given.
pub async fn wait<P: Pass>(
    initial: Vec<P>,
    timeout: Duration,
    poll: impl AsyncFn(Instant) -> Result<Vec<P>, Failure>,
) -> Result<Vec<P>, Failure> {
    if initial.is_empty() {
        return Err(Failure::other(
            "the server knows no region that stores blobs",
            "check with `roadstead status` that the server has joined the cluster",
        ));
    }
    let deadline = Instant::now() + timeout;
    let mut passes = PassTracker::new(initial, Instant::now());
    let mut progress = Progress::new(P::COMMAND);
    while !passes.all_done() {
        if Instant::now() > deadline {
            progress.finish();
            return Err(Failure::other(
                format!(
                    "timed out after {timeout:?} waiting for all regions to finish: {}",
                    passes.summary()
                ),
                P::TIMEOUT_HINT,
            ));
        }
        progress.update(&passes.summary());
        tokio::time::sleep(POLL_INTERVAL).await;
        let reports = poll(deadline).await?;
        passes.update(reports, Instant::now());
    }
    progress.finish();
    Ok(passes.into_regions())
}

/// Tracks the pass of each node, keyed by node ID.
pub struct PassTracker<P> {
    nodes: BTreeMap<String, NodeProgress<P>>,
}

struct NodeProgress<P> {
    /// The first report, which identifies the awaited pass.
    initial: P,
    latest: P,
    stage: Stage,
    /// When the node last responded.
    last_response_at: Instant,
    /// When the node was first seen waiting for repairs.
    repair_started_at: Option<Instant>,
}

impl<P: Pass> PassTracker<P> {
    pub fn new(initial: Vec<P>, at: Instant) -> PassTracker<P> {
        let node = |initial: P| {
            let mut latest = initial.clone();
            let stage = if initial.is_unresponsive() {
                Stage::Done
            } else {
                latest.stage(&initial)
            };
            let node = NodeProgress {
                latest,
                stage,
                last_response_at: at,
                repair_started_at: None,
                initial,
            };
            (node.initial.node().to_owned(), node)
        };
        PassTracker {
            nodes: initial.into_iter().map(node).collect(),
        }
    }

    pub fn all_done(&self) -> bool {
        self.nodes.values().all(|node| node.stage == Stage::Done)
    }

    /// Records the reports of one poll. A node without a report counts as unresponsive.
    pub fn update(&mut self, reports: Vec<P>, at: Instant) {
        for (id, node) in &mut self.nodes {
            if node.stage == Stage::Done {
                continue;
            }
            let report = reports.iter().find(|report| report.node() == id).cloned();
            let report = report.unwrap_or_else(|| {
                let mut absent = node.latest.clone();
                absent.set_error(
                    "the node no longer stores the region's blobs, for example after a failover"
                        .to_owned(),
                );
                absent
            });
            node.update(report, at);
        }
    }

    /// Returns a one-line summary such as `r1 41%, r2 done`.
    pub fn summary(&self) -> String {
        let parts = self.nodes.values().map(|node| {
            let name = node.latest.name();
            match node.stage {
                Stage::Reading(percent) => format!("{name} {percent}%"),
                Stage::Repairing(replicas) => format!("{name} {replicas} awaiting repair"),
                Stage::Done => format!("{name} done"),
            }
        });
        parts.collect::<Vec<_>>().join(", ")
    }

    /// Returns the latest report of each node, sorted by region.
    pub fn into_regions(self) -> Vec<P> {
        let mut regions: Vec<P> = self.nodes.into_values().map(|node| node.latest).collect();
        regions.sort_by(|a, b| (a.name(), a.node()).cmp(&(b.name(), b.node())));
        regions
    }
}

impl<P: Pass> NodeProgress<P> {
    fn update(&mut self, mut report: P, at: Instant) {
        if report.is_unresponsive() {
            if at.saturating_duration_since(self.last_response_at) > P::RESPONSE_TIMEOUT {
                (self.stage, self.latest) = (Stage::Done, report);
            }
            return;
        }
        self.last_response_at = at;
        self.stage = report.stage(&self.initial);
        self.latest = report;
        if let Stage::Repairing(_) = self.stage {
            let repair_started_at = *self.repair_started_at.get_or_insert(at);
            if at.saturating_duration_since(repair_started_at) > REPAIR_TIMEOUT {
                self.stage = Stage::Done;
            }
        }
    }
}

/// Fails if the list of unresponsive regions is not empty.
pub fn ensure_all_responded(unresponsive: &[&str]) -> Result<(), Failure> {
    if unresponsive.is_empty() {
        Ok(())
    } else {
        Err(Failure::other(
            format!("some regions did not respond: {}", unresponsive.join(", ")),
            "check the regions with `roadstead status`, and try again when they are reachable",
        ))
    }
}
