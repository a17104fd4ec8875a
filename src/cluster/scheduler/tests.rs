//! Tests of the background job runner, with a scripted job and a paused clock, and of the choice of
//! the node that runs a job. A node is *fresh* once it has applied every acknowledged write.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::scheduler::assignment::{Assignment, data_node};
use crate::cluster::scheduler::job::{Failures, Job, JobError, MAX_RETRY_DELAY};
use crate::cluster::scheduler::runner::Runner;
use crate::model::proto::peer::v1::JobStatus;
use crate::model::topology::{NodeId, Role};
use crate::state::query::NodeInfo;
use crate::util::tasks::Tasks;
use crate::util::telemetry::JobRecords;

const HOUR: u64 = 3600;

#[derive(Clone, Copy)]
enum Step {
    Fail,
    Panic,
    Hang,
}

#[derive(Default)]
struct Script {
    assignment: Option<Assignment>,
    /// The behavior of the next runs. Later runs succeed.
    steps: VecDeque<Step>,
    /// The start of each run, in seconds since the test began.
    runs: Vec<u64>,
    created: u32,
    dropped: u32,
}

struct Scripted {
    script: Arc<Mutex<Script>>,
    start: Instant,
    interval: Duration,
}

impl Job for Scripted {
    const NAME: &'static str = "scripted";

    fn interval(&self) -> Duration {
        self.interval
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let step = {
            let mut script = self.script.lock().unwrap();
            script.runs.push(self.start.elapsed().as_secs());
            script.steps.pop_front()
        };
        match step {
            None => Ok(()),
            Some(Step::Fail) => Err("disk\x1b failed".into()),
            Some(Step::Panic) => panic!("a bug"),
            Some(Step::Hang) => std::future::pending().await,
        }
    }
}

impl Drop for Scripted {
    fn drop(&mut self) {
        self.script.lock().unwrap().dropped += 1;
    }
}

struct Fixture {
    script: Arc<Mutex<Script>>,
    records: JobRecords,
}

impl Fixture {
    /// Starts a job that is assigned to this node in term 1.
    fn start(interval_seconds: u64, steps: &[Step]) -> Fixture {
        let fixture = Fixture {
            script: Arc::default(),
            records: JobRecords::default(),
        };
        fixture.script().steps.extend(steps);
        fixture.assign(1, true);
        let (shared, script) = (fixture.script.clone(), fixture.script.clone());
        let (start, records) = (Instant::now(), &fixture.records);
        let runner = Runner {
            recorder: records.register(Scripted::NAME, Scripted::MAX_RUN_TIME),
            assignment: Box::new(move || shared.lock().unwrap().assignment),
            now_ms: Box::new(move || 1000 * (1 + start.elapsed().as_secs())),
        };
        let create = move || {
            script.lock().unwrap().created += 1;
            Scripted {
                script: script.clone(),
                start,
                interval: Duration::from_secs(interval_seconds),
            }
        };
        Tasks::new().spawn(async move { runner.supervise(create).await });
        fixture
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    fn assign(&self, term: u64, is_fresh: bool) {
        self.script().assignment = Some(Assignment { term, is_fresh });
    }

    /// Advances the paused clock and returns the job's status.
    async fn after(&self, seconds: u64) -> JobStatus {
        tokio::time::sleep(Duration::from_secs(seconds) + Duration::from_millis(10)).await;
        self.records.statuses().remove(0)
    }
}

#[tokio::test(start_paused = true)]
async fn runs_once_assigned_node_is_fresh() {
    let job = Fixture::start(HOUR, &[]);
    job.script().assignment = None;
    assert!(!job.after(10).await.active);
    job.assign(1, false);
    assert!(job.after(10).await.active);
    assert!(job.script().runs.is_empty());
    job.assign(1, true);
    job.after(HOUR + 10).await;
    job.assign(2, true);
    assert_eq!(job.after(1).await.last_success_ms, (HOUR + 31) * 1000);
    assert_eq!(job.script().runs, [20, HOUR + 20, HOUR + 30]);
    assert_eq!(job.script().created, 2);
}

#[tokio::test(start_paused = true)]
async fn retries_failures_with_backoff() {
    let job = Fixture::start(5, &[Step::Fail; 5]);
    let failing = job.after(13).await;
    assert_eq!(failing.consecutive_failures, 5);
    assert_eq!(failing.last_error, "disk  failed");
    assert_eq!(
        (failing.last_error_ms, failing.last_success_ms),
        (13_000, 0)
    );
    let recovered = job.after(5).await;
    assert_eq!(job.script().runs, [0, 1, 3, 7, 12, 17]);
    assert_eq!(recovered.consecutive_failures, 0);
    assert_eq!(recovered.last_success_ms, 18_000);
    assert_eq!(recovered.last_error, failing.last_error);
}

#[tokio::test(start_paused = true)]
async fn caps_retry_delay_of_hourly_job() {
    let job = Fixture::start(HOUR, &[Step::Fail; 100]);
    job.after(HOUR).await;
    let runs = job.script().runs.clone();
    let longest = runs.windows(2).map(|pair| pair[1] - pair[0]).max();
    assert_eq!(longest, Some(MAX_RETRY_DELAY.as_secs()));
}

#[tokio::test(start_paused = true)]
async fn restarts_job_after_panic() {
    let job = Fixture::start(HOUR, &[Step::Panic]);
    let panicked = job.after(0).await;
    assert_eq!(panicked.last_error, "the job panicked: a bug");
    assert_eq!(panicked.consecutive_failures, 1);
    assert_eq!(job.after(2).await.last_success_ms, 2000);
    let script = job.script();
    assert_eq!((script.created, script.dropped), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn reports_only_long_runs_as_stalled() {
    let limit = Scripted::MAX_RUN_TIME.as_secs();
    let (hanging, idle) = (Fixture::start(1, &[Step::Hang]), Fixture::start(HOUR, &[]));
    assert!(!hanging.after(limit - 1).await.stalled);
    assert!(hanging.after(2).await.stalled);
    assert!(!idle.after(0).await.stalled);
}

#[tokio::test(start_paused = true)]
async fn cancels_run_when_unassigned() {
    let job = Fixture::start(1, &[Step::Fail, Step::Hang]);
    let before = job.after(Scripted::MAX_RUN_TIME.as_secs() + 5).await;
    assert!(before.stalled && before.consecutive_failures == 1);
    job.script().assignment = None;
    let after = job.after(1).await;
    assert!(!after.active && !after.stalled && after.consecutive_failures == 0);
    assert_eq!(after.last_error, before.last_error);
    assert_eq!(job.script().dropped, 1);
}

#[test]
fn summarizes_failures() {
    let mut failures = Failures::default();
    failures.record("good", Ok::<(), &str>(()));
    for repository in ["a", "b", "c", "d", "e"] {
        failures.record(repository, Err("failed"));
    }
    let error = failures.into_result().unwrap_err().to_string();
    assert_eq!(error, "a: failed; b: failed; c: failed; and 2 more");
    assert!(Failures::default().into_result().is_ok());
}

#[test]
fn falls_back_to_reachable_data_node() {
    // `listed`: the node has checked its files since it started. A witness stores no blobs.
    let node = |id, region: &str, role| NodeInfo {
        listed: true,
        ..NodeInfo::new(NodeId(id), region.parse().unwrap(), "", role)
    };
    let nodes = [
        node(1, "a-witness", Role::Witness),
        node(2, "us", Role::Voter),
        node(3, "eu", Role::Voter),
    ];
    let choose = |leader: u64, down: &[u64]| {
        let chosen = data_node(&nodes, NodeId(leader), |id| !down.contains(&id.0));
        chosen.map(|id| id.0)
    };
    assert_eq!(choose(2, &[]), Some(2));
    assert_eq!(choose(1, &[]), Some(3));
    assert_eq!(choose(1, &[3]), Some(2));
    assert_eq!(choose(1, &[2, 3]), None);
}
