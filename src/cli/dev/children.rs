//! Starts, signals and reaps the child processes of `roadstead dev`, one per region.
//!
//! Invariant: a process is signaled only until it is reaped, because its PID can then be reused.

use std::fs::File;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use rustix::process::{Pid, Signal};
use secrecy::ExposeSecret;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::auth::PASSWORD_VARIABLE;
use crate::cli::dev::control::RegionState;
use crate::cli::dev::parent::PARENT_PID_ENV_VAR;
use crate::cli::dev::plan::{Plan, Region};
use crate::client::Failure;

/// Enables failure drills, which are harmless on a development cluster.
const DRILLS_ENV_VAR: &str = "ROADSTEAD_DRILLS__ENABLED";
const ARBITER_ENV_VAR: &str = "ROADSTEAD_TEST__ARBITER_DIRECTORY";

/// How long a node has to finish its requests and hand over leadership before it is killed.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// The region processes. Regions are identified by their index in [`Plan::regions`].
pub struct Children<'a> {
    plan: &'a Plan,
    /// The PID of each region, or `None` if it has no unreaped process.
    pids: Vec<Option<u32>>,
    /// A token for each region that is canceled when its current process exits.
    exited: Vec<CancellationToken>,
    /// Yields the region index and exit status of each process as it exits.
    exits: FuturesUnordered<LocalBoxFuture<'static, (usize, io::Result<ExitStatus>)>>,
}

/// The exit of a region's process.
pub struct ChildExit {
    pub region: usize,
    pub pid: u32,
    pub status: String,
}

impl<'a> Children<'a> {
    pub fn new(plan: &'a Plan) -> Children<'a> {
        let regions = plan.regions.len();
        Children {
            plan,
            pids: vec![None; regions],
            exited: vec![CancellationToken::new(); regions],
            exits: FuturesUnordered::new(),
        }
    }

    pub fn pid(&self, region: usize) -> Option<u32> {
        self.pids[region]
    }

    /// Returns a token that is canceled when the region's current process exits.
    pub fn exited(&self, region: usize) -> CancellationToken {
        self.exited[region].clone()
    }

    /// Spawns the region's process with its output appended to the region's log. Returns the PID.
    pub fn start(&mut self, index: usize) -> Result<u32, Failure> {
        let region = &self.plan.regions[index];
        let failed = |error| Failure::failed(&format!("start {}", region.name), &error);
        let log = open_log(region).map_err(failed)?;
        let mut command = Command::new(&region.command[0]);
        if let Some(admin) = &self.plan.admin {
            command.env(PASSWORD_VARIABLE, admin.password.expose_secret());
        }
        if let Some(directory) = &self.plan.arbiter {
            command.env(ARBITER_ENV_VAR, directory);
        }
        let mut child = command
            .args(&region.command[1..])
            .env(PARENT_PID_ENV_VAR, std::process::id().to_string())
            .env(DRILLS_ENV_VAR, "true")
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let pid = child.id().ok_or_else(|| {
            Failure::other(
                format!("{} exited immediately", region.name),
                "check the region's log",
            )
        })?;
        self.pids[index] = Some(pid);
        self.exited[index] = CancellationToken::new();
        self.exits
            .push(Box::pin(async move { (index, child.wait().await) }));
        Ok(pid)
    }

    /// Waits for the next process to exit and reaps it. Never completes if none is running.
    pub async fn next_exit(&mut self) -> ChildExit {
        let Some((region, status)) = self.exits.next().await else {
            return std::future::pending().await;
        };
        let pid = self.pids[region].take().unwrap_or_default();
        self.exited[region].cancel();
        let status = match status {
            Ok(status) => status.to_string(),
            Err(error) => format!("status unknown: {error}"),
        };
        ChildExit {
            region,
            pid,
            status,
        }
    }

    pub fn kill(&self, region: usize) {
        self.signal(region, Signal::KILL);
    }

    fn signal(&self, region: usize, signal: Signal) {
        let pid = self.pids[region]
            .and_then(|pid| i32::try_from(pid).ok())
            .and_then(Pid::from_raw);
        let Some(pid) = pid else { return };
        if let Err(error) = rustix::process::kill_process(pid, signal) {
            tracing::debug!(%error, "failed to signal the process; it has already exited");
        }
    }

    /// Sends SIGTERM to all processes, then SIGKILL to those still running after the grace period.
    pub async fn stop(mut self) {
        for signal in [Signal::TERM, Signal::KILL] {
            for region in 0..self.pids.len() {
                self.signal(region, signal);
            }
            let all_exited = async {
                while self.pids.iter().any(Option::is_some) {
                    self.next_exit().await;
                }
            };
            let exited = tokio::time::timeout(SHUTDOWN_GRACE, all_exited).await;
            if exited.is_ok() {
                return;
            }
        }
    }

    pub fn states(&self) -> Vec<RegionState> {
        let regions = self.plan.regions.iter().zip(&self.pids);
        regions
            .map(|(region, pid)| RegionState::new(region, *pid))
            .collect()
    }

    /// Returns the last five lines of a region's log, to explain an unexpected exit.
    pub fn log_tail(&self, region: usize) -> String {
        let log = &self.plan.regions[region].log;
        let text = std::fs::read(log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().rev().take(5).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }
}

fn open_log(region: &Region) -> io::Result<File> {
    use std::os::unix::fs::DirBuilderExt;
    if let Some(dir) = region.log.parent() {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
    }
    File::options().create(true).append(true).open(&region.log)
}
