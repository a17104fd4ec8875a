//! API types for the state of background jobs.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /api/v1/jobs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Jobs {
    pub jobs: Vec<Job>,
    /// Regions with a node that is unreachable or does not report jobs. Their runs are missing from this response.
    pub unreported_regions: Vec<String>,
}

/// The state of a background job, merged from the reports of all reachable nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    pub name: String,
    /// The region that runs the job; null if the state is `unknown`.
    pub region: Option<String>,
    pub state: JobState,
    /// End of the last successful run, in milliseconds since the Unix epoch; null if unknown.
    pub last_success_ms: Option<u64>,
    /// The most recent error, even if later runs succeeded; null if none is known.
    pub last_error: Option<JobFailure>,
    /// Number of failed runs since the last success or failover.
    pub consecutive_failures: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobFailure {
    pub message: String,
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// A node runs the job, and no run has failed since the last success or failover.
    Ok,
    /// The last run failed. The job is retried automatically.
    Failing,
    /// The current run is taking much longer than expected.
    Stalled,
    /// No reachable node reports that it runs the job.
    Unknown,
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            JobState::Ok => "ok",
            JobState::Failing => "failing",
            JobState::Stalled => "stalled",
            JobState::Unknown => "unknown",
        })
    }
}
