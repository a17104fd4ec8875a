//! Runs a job while it is assigned to this node, retries it, and records the result of each run.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::sleep;

use crate::cluster::scheduler::assignment;
use crate::cluster::scheduler::assignment::Assignment;
use crate::cluster::scheduler::job::{Job, MAX_RETRY_DELAY};
use crate::consensus::Metadata;
use crate::util::backoff::Backoff;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;
use crate::util::telemetry::JobRecorder;

const ASSIGNMENT_POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), MAX_RETRY_DELAY);

/// Starts background jobs. Their state is stored with the node's metrics, so all instances are
/// interchangeable.
#[derive(Clone)]
pub struct Jobs {
    metadata: Metadata,
    tasks: Tasks,
}

impl Jobs {
    pub fn new(metadata: &Metadata, tasks: &Tasks) -> Jobs {
        Jobs {
            metadata: metadata.clone(),
            tasks: tasks.clone(),
        }
    }

    /// Runs a job whenever it is assigned to this node, until the node stops. Calls `create` at the
    /// start of each assignment and after a panic.
    pub(crate) fn spawn<J: Job>(&self, create: impl Fn() -> J + Send + 'static) {
        let (metadata, clock) = (self.metadata.clone(), self.metadata.clone());
        let runner = Runner {
            recorder: metadata.job_records().register(J::NAME, J::MAX_RUN_TIME),
            assignment: Box::new(move || assignment::current(&metadata, J::NEEDS_REGISTRY)),
            now_ms: Box::new(move || clock.wall_ms()),
        };
        // The runner restarts the job after a panic, so this concerns only panics of the runner.
        let supervisor = Loop::restarting(&self.tasks, J::NAME);
        supervisor.consume(Arc::new(runner), create, |runner, mut create| async move {
            runner.supervise(&mut *create).await;
        });
    }
}

/// Drives one job. The assignment and the clock are closures so that tests can control them.
pub(super) struct Runner {
    pub recorder: JobRecorder,
    pub assignment: Box<dyn Fn() -> Option<Assignment> + Send + Sync>,
    pub now_ms: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl Runner {
    /// Starts the job when it is assigned to this node, and cancels it when the assignment ends.
    /// Never returns.
    pub async fn supervise<J: Job>(&self, mut create: impl FnMut() -> J + Send) {
        loop {
            let Some(Assignment { term, .. }) = (self.assignment)() else {
                sleep(ASSIGNMENT_POLL_INTERVAL).await;
                continue;
            };
            self.recorder.assigned();
            tokio::select! {
                biased;
                () = self.wait_until(|current| current.is_none_or(|current| current.term != term)) => {}
                () = self.run_and_restart(&mut create) => {}
            }
            self.recorder.unassigned();
        }
    }

    async fn wait_until(&self, condition: impl Fn(Option<Assignment>) -> bool) {
        while !condition((self.assignment)()) {
            sleep(ASSIGNMENT_POLL_INTERVAL).await;
        }
    }

    /// Runs the job, and creates it again after a panic. Never returns.
    async fn run_and_restart<J: Job>(&self, create: &mut (impl FnMut() -> J + Send)) {
        // A new leader may not have applied a recent pause or policy change yet.
        self.wait_until(|current| current.is_some_and(|current| current.is_fresh))
            .await;
        let mut max_delay = MAX_RETRY_DELAY;
        loop {
            let run = async {
                self.recorder.started();
                let mut job = create();
                loop {
                    max_delay = job.interval();
                    let result = job.run().await.map_err(|error| error.to_string());
                    sleep(self.record(J::NAME, result, job.interval())).await;
                    self.recorder.started();
                }
            };
            // The job is dropped, so its inconsistent state is never used.
            let panic = AssertUnwindSafe(run).catch_unwind().await.err();
            let message = panic.as_deref().and_then(panic_message);
            let error = format!("the job panicked: {}", message.unwrap_or("no message"));
            tracing::error!(job = J::NAME, error, "background job failed; restarting it");
            sleep(self.record(J::NAME, Err(error), max_delay)).await;
        }
    }

    /// Records the result of a run and returns the delay before the next run.
    fn record(&self, job: &str, result: Result<(), String>, interval: Duration) -> Duration {
        let now_ms = (self.now_ms)();
        let Err(error) = result else {
            self.recorder.succeeded(now_ms);
            return interval;
        };
        let failures = self.recorder.failed(&error, now_ms);
        // A job with a short interval would otherwise flood the log.
        if failures.is_power_of_two() {
            tracing::warn!(job, failures, error, "background job failed; will retry");
        }
        RETRY_BACKOFF.delay(failures).min(interval)
    }
}

fn panic_message(payload: &(dyn Any + Send)) -> Option<&str> {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    formatted.or(payload.downcast_ref::<&str>().copied())
}
