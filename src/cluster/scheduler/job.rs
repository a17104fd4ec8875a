//! The interface that a background job implements, and helpers that jobs share.

use std::error::Error;
use std::fmt::Display;
use std::time::Duration;

use crate::consensus;
use crate::consensus::{Metadata, WriteError};
use crate::model::proto::state::v1::command::Body;
use crate::util::budget::Budget;

/// The longest delay before a failed run is retried.
pub(crate) const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// The [`Job::MAX_RUN_TIME`] of jobs that scan the whole registry.
pub(crate) const LONG_RUN_TIME: Duration = Duration::from_secs(3600);
/// The maximum number of failures that one run's error message lists.
const MAX_DESCRIBED_FAILURES: usize = 3;

pub(crate) type JobError = Box<dyn Error + Send + Sync>;

/// Periodic work that one node does for the whole cluster.
///
/// A job is created when it is assigned to this node, runs immediately, and is dropped when the
/// assignment ends. Two nodes can run it briefly at the same time, so the state machine must
/// validate its writes.
pub(crate) trait Job: Send + 'static {
    /// The name in `roadstead jobs` and in metrics.
    const NAME: &'static str;
    /// Whether the job needs a `Registry`. Such a job runs on a follower while a witness (a voter
    /// without blob storage) leads, so it must not check `Metadata::is_leader`.
    const NEEDS_REGISTRY: bool = false;
    /// A run that takes longer is reported as stalled. It is not canceled.
    const MAX_RUN_TIME: Duration = Duration::from_secs(300);

    /// Returns the delay after a successful run. The delay after a failed run is never longer.
    fn interval(&self) -> Duration;

    /// Runs one pass, which can be canceled at any `.await`.
    fn run(&mut self) -> impl Future<Output = Result<(), JobError>> + Send;
}

/// Commits a job's command. A refusal is an error, so the command has taken effect on success.
pub(crate) async fn commit(metadata: &Metadata, body: Body) -> Result<(), WriteError> {
    metadata.commit(body, Budget::default()).await.map(drop)
}

/// Like [`commit`], but ignores a refusal, and returns the log index. For a command that a change
/// of the state can make obsolete, if the job neither reports its effect nor repeats it at once.
pub(crate) async fn submit(metadata: &Metadata, body: Body) -> Result<u64, consensus::Error> {
    let budget = Budget::default();
    metadata.commit_ignoring_refusal(body, budget).await
}

/// Collects the errors of one run, so that a failing item does not block the items after it.
#[derive(Default)]
pub(crate) struct Failures {
    described: Vec<String>,
    omitted: usize,
}

impl Failures {
    /// Records `result` if it is an error. `item` is the repository, prefix or step that failed.
    pub fn record(&mut self, item: impl Display, result: Result<(), impl Display>) {
        match result {
            Ok(()) => {}
            Err(_) if self.described.len() == MAX_DESCRIBED_FAILURES => self.omitted += 1,
            Err(error) => self.described.push(format!("{item}: {error}")),
        }
    }

    /// Returns an error if any failure was recorded.
    pub fn into_result(self) -> Result<(), JobError> {
        let described = self.described.join("; ");
        match self.omitted {
            _ if described.is_empty() => Ok(()),
            0 => Err(described.into()),
            omitted => Err(format!("{described}; and {omitted} more").into()),
        }
    }
}
