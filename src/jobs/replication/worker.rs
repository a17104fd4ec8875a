//! Executes the runs of replication rules that are assigned to this node.
//!
//! A run is an ordinary client of the node's admin socket, so its writes pass the same checks as a
//! push, and are audited as `replication:NAME`. An assignment is replicated state: it outlasts a
//! change of leader, and the node resumes the run after a restart.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use reqwest::header::{HeaderMap, HeaderValue};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cluster::scheduler::submit;
use crate::consensus::Metadata;
use crate::model::access::Who;
use crate::model::policy::admission::CLI_PRODUCT;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::net::remote::Remote;
use crate::transfer::{Counts, FIRST_REPORT_DELAY, REPORT_INTERVAL, StoredRule, TransferReport};
use crate::util::http_client;
use crate::util::loops::Loop;
use crate::util::tasks::{Tasks, join_error};
use crate::util::unix_socket::socket_address;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Starts the worker of a data node. `socket` is the path of the node's admin socket.
pub fn start(metadata: &Metadata, socket: PathBuf, tasks: &Tasks) {
    let (metadata, owner) = (metadata.clone(), tasks.clone());
    let create = move || Worker {
        metadata: metadata.clone(),
        socket: socket.clone(),
        tasks: owner.clone(),
        runs: BTreeMap::new(),
    };
    let worker = Loop::restarting(tasks, "replication-worker").starting_now();
    worker.every_with(POLL_INTERVAL, create, |worker| {
        async { Ok(worker.update_runs()?) }.boxed()
    });
}

struct Worker {
    metadata: Metadata,
    socket: PathBuf,
    tasks: Tasks,
    /// The runs by revision, which is a log index and therefore unique across rules.
    runs: BTreeMap<u64, DropGuard>,
}

impl Worker {
    /// Cancels the runs that this node has lost, and starts those that it has gained.
    fn update_runs(&mut self) -> std::io::Result<()> {
        // A partitioned node does not learn that its runs were moved.
        if !self.metadata.has_recent_quorum() {
            self.runs.clear();
            return Ok(());
        }
        let this_node = self.metadata.identity().node().0;
        let mut rules = self.metadata.view().replication_rules()?;
        rules.retain(|(_, rule)| rule.run.as_ref().is_some_and(|run| run.node == this_node));
        self.runs
            .retain(|revision, _| rules.iter().any(|(_, rule)| rule.revision == *revision));
        for (name, rule) in rules {
            // Stale state can show a run of a rule that was since changed or removed.
            if !self.runs.contains_key(&rule.revision) && self.metadata.is_fresh() {
                let guard = self.spawn(Run {
                    metadata: self.metadata.clone(),
                    socket: self.socket.clone(),
                    name,
                    revision: rule.revision,
                    settings: rule.settings.unwrap_or_default(),
                });
                self.runs.insert(rule.revision, guard);
            }
        }
        Ok(())
    }

    /// Executes `run` until the returned guard is dropped or the node stops. The run has its own
    /// thread, so that parsing and hashing do not delay requests.
    fn spawn(&self, run: Run) -> DropGuard {
        // A run skips the images that it has copied, so it resumes after a panic as after a restart.
        let (execution, guard) = Loop::restarting(&self.tasks, "replication-run").with_guard();
        let state = (Arc::new(run), self.tasks.clone());
        execution.run(state, |(run, tasks)| async move {
            let (stop, runtime) = (CancellationToken::new(), Handle::current());
            let _stop_thread = stop.clone().drop_guard();
            let thread = tasks.spawn_blocking(move || {
                runtime.block_on(stop.run_until_cancelled(Box::pin(run.execute())));
            });
            // Continues a panic of the thread. Its only other failure is the runtime's shutdown.
            let _ = thread.await.map_err(join_error);
        });
        guard
    }
}

struct Run {
    metadata: Metadata,
    socket: PathBuf,
    name: String,
    revision: u64,
    settings: pb::ReplicationSettings,
}

impl Run {
    /// Copies the images, reporting the progress periodically and the result at the end.
    async fn execute(&self) {
        let (counts, started_at) = (Arc::new(Counts::default()), Instant::now());
        let report_progress = async {
            sleep(FIRST_REPORT_DELAY).await;
            loop {
                let report = TransferReport::new(&counts, started_at.elapsed(), true, None);
                self.report(&report).await;
                sleep(REPORT_INTERVAL).await;
            }
        };
        let error = tokio::select! {
            result = Box::pin(self.copy(&counts)) => result.err(),
            () = report_progress => return,
        };
        let report = TransferReport::new(&counts, started_at.elapsed(), false, error.as_deref());
        if report.is_failure() {
            let (rule, differences) = (self.name.as_str(), report.different);
            let error = report.error.as_deref();
            tracing::warn!(rule, differences, error, "replication rule failed");
        }
        while !self.report(&report).await {
            sleep(REPORT_RETRY_DELAY).await;
        }
    }

    async fn copy(&self, counts: &Arc<Counts>) -> Result<(), String> {
        if !self.socket.exists() {
            return Err(format!(
                "the node cannot run rules without its admin socket {}; see the node's startup log",
                self.socket.display()
            ));
        }
        let (address, _dir_handle) = socket_address(&self.socket)
            .map_err(|error| format!("failed to open the data directory: {error}"))?;
        let cluster = self
            .connect(address)
            .map_err(|error| format!("failed to create a client: {error}"))?;
        StoredRule::new(&self.settings)?.run(cluster, counts).await
    }

    /// Creates a client for this node that acts as the rule.
    fn connect(&self, address: PathBuf) -> Result<Remote, Box<dyn std::error::Error>> {
        let mut headers = HeaderMap::new();
        headers.insert(Who::RULE_HEADER, HeaderValue::from_str(&self.name)?);
        let http = http_client::direct()
            .connect_timeout(CONNECT_TIMEOUT)
            .unix_socket(address)
            // Pull policies treat a rule like an administrator's `import` or `export`.
            .user_agent(format!("{CLI_PRODUCT}/{}", env!("CARGO_PKG_VERSION")))
            .default_headers(headers)
            .build()?;
        // The host name is a placeholder: every request goes to the socket.
        Ok(Remote::own(http, "http://localhost", None)?.with_name("this cluster"))
    }

    /// Submits `report`, and returns whether the log has it. A report on a lost run has no effect.
    async fn report(&self, report: &TransferReport) -> bool {
        let command = Body::ReportReplicationRun(pb::ReportReplicationRun {
            name: self.name.clone(),
            revision: self.revision,
            at_ms: self.metadata.wall_ms(),
            report: serde_json::to_vec(report).unwrap_or_default().into(),
            is_finished: !report.is_running,
            has_failed: report.is_failure(),
        });
        submit(&self.metadata, command).await.is_ok()
    }
}
