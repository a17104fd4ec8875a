//! The supervisor loop of `roadstead dev`.
//!
//! Starts every region and waits for the cluster to be ready. It then serves control requests and
//! reports process exits until it receives a stop signal. Everything runs on the main thread.

use std::rc::Rc;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use secrecy::ExposeSecret;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot};

use crate::auth::ADMIN;
use crate::cli::dev::arguments::Args;
use crate::cli::dev::children::{ChildExit, Children};
use crate::cli::dev::control::{Call, ClusterState, Request};
use crate::cli::dev::event::{Admin, Event};
use crate::cli::dev::plan::Plan;
use crate::cli::dev::ready::Clients;
use crate::cli::dev::{control, latency, ready, tour};
use crate::cli::output::Format;
use crate::client::Failure;
use crate::util::tasks::Tasks;

type Reply = oneshot::Sender<Result<ClusterState, Failure>>;

/// Listens for SIGINT (Ctrl-C) and SIGTERM.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    fn new() -> Result<StopSignals, Failure> {
        let failed = |error| Failure::failed("listen for signals", &error);
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt()).map_err(failed)?,
            terminate: signal(SignalKind::terminate()).map_err(failed)?,
        })
    }

    async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Runs a development cluster until it is stopped by a signal.
pub async fn run(args: Args, format: Format) -> Result<(), Failure> {
    let mut stop = StopSignals::new()?;
    let plan = Plan::prepare(&args).await?;
    let tasks = Tasks::new();
    let (sender, calls) = mpsc::channel(8);
    control::listen(&plan.dir, sender, &tasks)
        .map_err(|error| Failure::failed("listen for `roadstead dev` commands", &error))?;
    tour::write_sample(&plan.dir)
        .map_err(|error| Failure::failed("write the sample image", &error))?;
    for proxy in &plan.proxies {
        let spawned = latency::spawn_proxy(*proxy, &tasks).await;
        spawned.map_err(|error| Failure::failed("start the latency proxy for `--rtt`", &error))?;
    }
    let mut supervisor = Supervisor {
        plan: &plan,
        format,
        clients: Rc::new(Clients::new(&plan)?),
        children: Children::new(&plan),
        pending_kills: Vec::new(),
        pending_starts: FuturesUnordered::new(),
    };
    let result = supervisor.supervise(&mut stop, calls).await;
    supervisor.children.stop().await;
    tasks.stop_and_wait().await;
    result
}

/// Owns the region processes and the control requests that are waiting for them.
struct Supervisor<'a> {
    plan: &'a Plan,
    format: Format,
    clients: Rc<Clients>,
    children: Children<'a>,
    /// `dev kill` requests that are waiting for a process to exit, by region index.
    pending_kills: Vec<(usize, Reply)>,
    /// `dev start` requests that are waiting for a region to become ready.
    pending_starts: FuturesUnordered<LocalBoxFuture<'a, StartOutcome>>,
}

/// The outcome of restarting a region.
struct StartOutcome {
    region: usize,
    pid: u32,
    /// The result of the readiness wait, or `None` if the process exited first.
    readiness: Option<Result<(), Failure>>,
    reply: Reply,
}

impl Supervisor<'_> {
    /// Starts the regions and supervises them until a stop signal arrives. Fails if the cluster
    /// does not become ready.
    async fn supervise(
        &mut self,
        stop: &mut StopSignals,
        mut calls: mpsc::Receiver<Call>,
    ) -> Result<(), Failure> {
        for region in 0..self.plan.regions.len() {
            self.children.start(region)?;
        }
        let clients = self.clients.clone();
        tokio::select! {
            ready = ready::wait_for_cluster(&clients, self.plan) => ready?,
            exit = self.children.next_exit() => return Err(self.startup_failure(&exit)),
            () = stop.recv() => return Ok(()),
        }
        self.show(&Event::Ready {
            regions: &self.children.states(),
            admin: self.plan.admin.as_ref().map(|admin| Admin {
                user: ADMIN,
                password: admin.password.expose_secret(),
            }),
        })?;
        loop {
            tokio::select! {
                () = stop.recv() => return Ok(()),
                exit = self.children.next_exit() => self.on_exit(&exit)?,
                Some(started) = self.pending_starts.next() => self.on_start_finished(started)?,
                Some(call) = calls.recv() => self.handle_call(call),
            }
        }
    }

    fn show(&self, event: &Event<'_>) -> Result<(), Failure> {
        event.show(self.plan, self.format)
    }

    fn startup_failure(&self, exit: &ChildExit) -> Failure {
        let region = &self.plan.regions[exit.region];
        Failure::other(
            format!(
                "{} exited before the cluster was ready ({}):\n{}",
                region.name,
                exit.status,
                self.children.log_tail(exit.region)
            ),
            format!("check the full log: {}", region.log.display()),
        )
    }

    /// Reports a process exit and completes any `dev kill` requests for the region.
    fn on_exit(&mut self, exit: &ChildExit) -> Result<(), Failure> {
        let name = &self.plan.regions[exit.region].name;
        self.show(&Event::RegionDown {
            name,
            pid: exit.pid,
            status: &exit.status,
        })?;
        for (_, reply) in self
            .pending_kills
            .extract_if(.., |(i, _)| *i == exit.region)
            .collect::<Vec<_>>()
        {
            // Ignore send errors, here and below: the client may have disconnected.
            let _ = reply.send(Ok(self.state()));
        }
        Ok(())
    }

    /// Completes a `dev start` request, and reports the region as up if it became ready.
    fn on_start_finished(&mut self, started: StartOutcome) -> Result<(), Failure> {
        let region = &self.plan.regions[started.region];
        let name = &region.name;
        let result = started.readiness.unwrap_or_else(|| {
            let log_tail = self.children.log_tail(started.region);
            Err(Failure::other(
                format!("{name} exited during startup:\n{log_tail}"),
                format!("check the full log: {}", region.log.display()),
            ))
        });
        if result.is_ok() {
            self.show(&Event::RegionUp {
                name,
                pid: started.pid,
            })?;
        }
        let _ = started.reply.send(result.map(|()| self.state()));
        Ok(())
    }

    fn state(&self) -> ClusterState {
        ClusterState {
            regions: self.children.states(),
        }
    }

    fn handle_call(&mut self, call: Call) {
        let Call { request, reply } = call;
        let refusal = match request {
            Request::Status => {
                let _ = reply.send(Ok(self.state()));
                return;
            }
            Request::Kill { region } => match self.find_region(&region) {
                Ok((i, Some(_))) => {
                    self.children.kill(i);
                    self.pending_kills.push((i, reply));
                    return;
                }
                Ok((_, None)) => Failure::refused(
                    format!("{region} is already down"),
                    format!("restart it with `roadstead dev start {region}`"),
                ),
                Err(failure) => failure,
            },
            Request::Start { region } => match self.find_region(&region) {
                Ok((i, None)) => return self.start(i, reply),
                Ok((_, Some(_))) => Failure::refused(
                    format!("{region} is already running"),
                    format!("to restart it, first run `roadstead dev kill {region}`"),
                ),
                Err(failure) => failure,
            },
        };
        let _ = reply.send(Err(refusal));
    }

    fn start(&mut self, i: usize, reply: Reply) {
        let pid = match self.children.start(i) {
            Ok(pid) => pid,
            Err(failure) => {
                let _ = reply.send(Err(failure));
                return;
            }
        };
        let (clients, region) = (self.clients.clone(), &self.plan.regions[i]);
        let exited = self.children.exited(i);
        self.pending_starts.push(Box::pin(async move {
            let readiness = tokio::select! {
                readiness = ready::wait_for_region(&clients, region) => Some(readiness),
                () = exited.cancelled() => None,
            };
            StartOutcome {
                region: i,
                pid,
                readiness,
                reply,
            }
        }));
    }

    /// Returns the index of the named region, and its PID if it is running.
    fn find_region(&self, name: &str) -> Result<(usize, Option<u32>), Failure> {
        let regions = &self.plan.regions;
        match regions.iter().position(|region| region.name == name) {
            Some(i) => Ok((i, self.children.pid(i))),
            None => Err(Failure::refused(
                format!("region {name} does not exist"),
                format!("specify a region from r1 to r{}", self.plan.regions.len()),
            )),
        }
    }
}
