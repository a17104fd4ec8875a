//! The progress report of a transfer and its status, as the cluster stores and lists them. The doc
//! comments are published in the OpenAPI document.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::transfer::counts::Counts;

/// The delay before the first progress report. Most runs finish sooner.
pub const FIRST_REPORT_DELAY: Duration = Duration::from_secs(3);
pub const REPORT_INTERVAL: Duration = Duration::from_secs(30);
const MAX_REPORTED_DIFFERENCES: usize = 20;
/// The maximum length of a text field in a report, in characters.
const MAX_TEXT_CHARS: usize = 300;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Transfer")]
pub struct TransferStatus {
    /// Name of the transfer, for example `import old.example.com` or `rule nightly`.
    pub name: String,
    /// The account that sent the report, or `replication:NAME` for a replication rule.
    pub by: String,
    /// Time of the last report, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub report: TransferReport,
    /// Name of the replication rule; null for a command.
    pub rule: Option<String>,
    /// The region in which the rule is running.
    pub region: Option<String>,
    /// Time at which the next run is due; null during a run and if no run is scheduled.
    pub next_run_ms: Option<u64>,
    /// Whether a due run has not started, or a scheduled run has stopped reporting, for five minutes.
    #[serde(default)]
    pub is_overdue: bool,
    /// Whether the last completed run ended with an error or left differences.
    #[serde(default)]
    pub has_failed: bool,
    /// Time at which the last successful run ended.
    pub last_success_ms: Option<u64>,
}

/// The progress of a transfer, or the result of its last run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferReport {
    /// Whether the transfer is running. A running transfer reports at least once a minute.
    pub is_running: bool,
    /// Elapsed time.
    pub seconds: u64,
    /// Interval between runs; null for a one-time transfer.
    pub every_seconds: Option<u64>,
    /// Time from this report to the next run of a command with a cron schedule.
    pub next_run_seconds: Option<u64>,
    /// Number of images found so far.
    pub images: u64,
    // Number of images that the target already had.
    pub same: u64,
    pub copied: u64,
    pub bytes: u64,
    /// Number of images that differ between the source and the target.
    pub different: u64,
    /// The images that differ. The list may be truncated.
    pub differences: Vec<TransferDifference>,
    /// The error that ended the run early, if any.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferDifference {
    pub image: String,
    pub why: String,
}

fn truncate(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

impl TransferReport {
    /// Creates a report without a schedule. `error` is the error that ended the run.
    pub fn new(
        counts: &Counts,
        elapsed: Duration,
        is_running: bool,
        error: Option<&str>,
    ) -> TransferReport {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let reported = counts
            .differences()
            .into_iter()
            .take(MAX_REPORTED_DIFFERENCES);
        let differences = reported.map(|difference| TransferDifference {
            image: truncate(&difference.image),
            why: truncate(&difference.why),
        });
        TransferReport {
            is_running,
            seconds: elapsed.as_secs(),
            every_seconds: None,
            next_run_seconds: None,
            images: count(&counts.found),
            same: count(&counts.same),
            copied: count(&counts.copied),
            bytes: count(&counts.bytes),
            different: count(&counts.different),
            differences: differences.collect(),
            error: error.map(truncate),
        }
    }

    /// Returns whether the run ended with an error or has found differences.
    pub(crate) fn is_failure(&self) -> bool {
        self.error.is_some() || self.different > 0
    }
}
