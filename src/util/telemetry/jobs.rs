//! The state of this node's background jobs, kept in memory for status requests and metrics.
//!
//! A node reports failures and stalls only while a job is assigned to it, so a former leader does
//! not keep an alert firing. The last success and last error remain until the node restarts.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::proto::peer::v1::JobStatus;
use crate::util::locks::Locked;

const MAX_ERROR_CHARS: usize = 2000;

/// All jobs of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobRecords(Arc<Mutex<Vec<JobRecorder>>>);

impl JobRecords {
    /// Adds a job, which counts as stalled whenever a run exceeds `max_run_time`.
    pub fn register(&self, name: &str, max_run_time: Duration) -> JobRecorder {
        let status = JobStatus {
            name: name.to_owned(),
            ..JobStatus::default()
        };
        let recorder = JobRecorder(Arc::new(Mutex::new(Record {
            status,
            max_run_time,
            running_since: None,
        })));
        let mut jobs = self.0.locked();
        jobs.push(recorder.clone());
        recorder
    }

    pub fn statuses(&self) -> Vec<JobStatus> {
        let jobs = self.0.locked();
        jobs.iter().map(JobRecorder::status).collect()
    }
}

/// A job's reported status, and the times from which a stall is detected.
#[derive(Debug)]
struct Record {
    status: JobStatus,
    max_run_time: Duration,
    running_since: Option<Instant>,
}

/// Records the runs of one job.
#[derive(Clone, Debug)]
pub(crate) struct JobRecorder(Arc<Mutex<Record>>);

impl JobRecorder {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.0.locked()
    }

    /// Marks the job as active. A job that then never starts becomes stalled.
    pub fn assigned(&self) {
        self.record().status.active = true;
        self.started();
    }

    /// Marks the job as inactive and clears its failure count.
    pub fn unassigned(&self) {
        let mut record = self.record();
        record.status.active = false;
        record.status.consecutive_failures = 0;
        record.running_since = None;
    }

    pub fn started(&self) {
        self.record().running_since = Some(Instant::now());
    }

    pub fn succeeded(&self, now_ms: u64) {
        let mut record = self.record();
        record.status.last_success_ms = now_ms;
        record.status.consecutive_failures = 0;
        record.running_since = None;
    }

    /// Records a failed run and returns the number of consecutive failures.
    pub fn failed(&self, error: &str, now_ms: u64) -> u32 {
        // An error can quote the response of a scanner or webhook receiver.
        let printable = error.chars().map(|c| if c.is_control() { ' ' } else { c });
        let mut record = self.record();
        record.running_since = None;
        let status = &mut record.status;
        status.last_error = printable.take(MAX_ERROR_CHARS).collect();
        status.last_error_ms = now_ms;
        status.consecutive_failures = status.consecutive_failures.saturating_add(1);
        status.consecutive_failures
    }

    fn status(&self) -> JobStatus {
        let record = self.record();
        let run_time = record.running_since.map(|since| since.elapsed());
        JobStatus {
            stalled: run_time > Some(record.max_run_time),
            ..record.status.clone()
        }
    }
}
