//! `roadstead drill run`: injects a fault into a region, link or disk while probing the cluster as a
//! client, then verifies the acknowledged pushes and reports the result.
//!
//! Invariants:
//! - Nothing changes until every preflight check has passed.
//! - The fault is a lease that this process renews every two seconds, so the region recovers within
//!   ten seconds if the process dies.
//! - A drill that ends early, including by Ctrl-C, lifts the fault before it exits.
//! - The fault ends as soon as a limit is exceeded or a real failure occurs.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::types::{
    DrillCheck, DrillEvent, DrillPlan, DrillRegion, DrillReport, DrillRequest, DrillStarted,
    Drills, FullDrillReport, GoOn, Scenario, State, Status,
};
use crate::cli::connection::{Client, Connection, is_loopback};
use crate::cli::drill::cleanup::clean_up;
use crate::cli::drill::failures::failures;
use crate::cli::drill::guarantees::Checks;
use crate::cli::drill::partial::{PartialProbes, is_relayed};
use crate::cli::drill::plan::{DRILLS_PATH, ScenarioArgs, check_preflight, plan};
use crate::cli::drill::probe::{Images, Measurements, Probe, Server};
use crate::cli::drill::servers::find_servers;
use crate::cli::drill::{probe, report, shared_name};
use crate::cli::output::{Failure, Format, with_elapsed_time};
use crate::cli::selftest::Image;
use crate::cli::{output, selftest, test_policy};
use crate::model::topology::RegionName;
use crate::util::clock::milliseconds;
use crate::util::clock::wall_ms;

/// How often the fault is renewed. It expires ten seconds after the last renewal.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the probes run before the fault starts, to provide a baseline.
const BASELINE_DURATION: Duration = Duration::from_secs(2);
/// How long the region has to catch up after the fault is lifted.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(240);
/// A region has caught up once it is fewer than this many log entries behind.
const MAX_LAG: u64 = 50;
/// A real failure must appear in this many consecutive statuses, because a busy node can miss one.
const MIN_FAILED_POLLS: u32 = 3;
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, clap::Args)]
pub struct RunArgs {
    #[command(flatten)]
    scope: ScenarioArgs,
    /// Fail the drill if pushes to the other regions are unavailable for longer than this
    #[arg(long, value_parser = output::duration, default_value = "15s", value_name = "TIME")]
    max_write_outage: Duration,
    /// Fail the drill if more than this many pulls fail in the other regions
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    max_pull_errors: u64,
    /// Confirm the target region by name (required for all scenarios except leader-move and region-drain)
    #[arg(long, value_name = "REGION")]
    confirm: Option<RegionName>,
}

/// The events of a drill, which are also printed as they occur.
struct Timeline {
    began: Instant,
    format: Format,
    events: RefCell<Vec<DrillEvent>>,
}

impl Timeline {
    fn record(&self, description: impl Into<String>) {
        let (at_ms, description) = (milliseconds(self.began.elapsed()), description.into());
        if self.format == Format::Table {
            // A closed stdout must not end the drill.
            let _ = output::print(&format!(
                "{:>9}  {description}\n",
                report::format_seconds(at_ms)
            ));
        }
        self.events.borrow_mut().push(DrillEvent {
            at_ms,
            what: description,
        });
    }
}

/// Runs a drill and deletes its test images. Fails if the drill exceeds its limits.
pub async fn run(args: &RunArgs, connection: Connection, format: Format) -> Result<(), Failure> {
    let cluster_client = connection.clone().open()?.quiet();
    let (shared_names, servers) = find_servers(&cluster_client).await?;
    // A client that reconnects follows a failover, whereas an open connection would not.
    let shared_client = cluster_client
        .clone()
        .with_http(connection.unpooled_http()?);
    let cluster_client =
        cluster_client.filter_servers(|url| servers.iter().any(|server| server.url == url));
    let initial_plan = plan(&cluster_client, &args.scope.request(), args.scope.force).await?;
    // A region that is isolated or has a stalled disk is not expected to accept pushes.
    let scenario = initial_plan.scenario;
    let stops_pushes = scenario.partitions_region() || scenario == Scenario::StalledDisk;
    let is_probed = |server: &&Server| !stops_pushes || server.region != initial_plan.region;
    let probed: Vec<Server> = servers.iter().filter(is_probed).cloned().collect();
    if probed.is_empty() {
        return Err(Failure::refused(
            format!(
                "the only reachable registry in `--server` is in {}, the region that the drill targets",
                initial_plan.region
            ),
            "add the other regions' registries with `--server URL,URL`",
        ));
    }
    let client = control_client(&cluster_client, &probed, &initial_plan);
    // The default region is the leader's, and leadership can move before the drill starts.
    let request = DrillRequest {
        region: Some(initial_plan.region.clone()),
        ..args.scope.request()
    };
    let plan = plan(&client, &request, args.scope.force).await?;
    if format == Format::Table {
        output::print(&format!("{}\n", report::plan(&plan)))?;
        let is_local = servers
            .iter()
            .all(|it| it.url.strip_prefix("http://").is_some_and(is_loopback));
        if stops_pushes && shared_names.is_empty() && !is_local {
            output::print(shared_name::NONE_RECOGNIZED)?;
        }
    }
    check_preflight(&plan)?;
    let naming = test_policy::check(&client).await?;
    check_confirmed(args, &plan)?;

    let is_measured = |name: &str| {
        let is_shared = |server: &Server| shared_names.iter().any(|it| it.url == server.url);
        servers.iter().any(|it| it.region == name && !is_shared(it))
    };
    let regions = client.get::<Status>("/api/v1/status").await?.regions;
    let unmeasured = regions
        .into_iter()
        .filter(|it| it.role.serves_registry() && !is_measured(&it.name));
    let unmeasured_regions = unmeasured.map(|it| it.name).collect();
    let image = Image::random();
    let partial = if scenario.is_partial() {
        Some(PartialProbes::prepare(&cluster_client, &servers, &plan, naming).await?)
    } else {
        None
    };
    let path = format!("{DRILLS_PATH}?force={}", args.scope.force);
    let started: DrillStarted = client.send(Method::POST, &path, &request).await?;
    let drill = Drill {
        args,
        cluster_client,
        client,
        servers,
        probed,
        shared_client,
        shared_names,
        unmeasured_regions,
        path: format!("{DRILLS_PATH}/{}", started.id),
        images: Images {
            reference: naming
                .reference(&started.id, &image.manifest.digest)
                .to_owned(),
            first: image,
            latest: RefCell::default(),
        },
        started,
        timeline: Timeline {
            began: Instant::now(),
            format,
            events: RefCell::default(),
        },
        partial,
        real_failure: OnceCell::new(),
    };
    let measured = tokio::select! {
        measured = drill.measure() => measured,
        _ = tokio::signal::ctrl_c() => {
            let next_step = "the region is returning to service; check with `roadstead status`";
            Err(Failure::other("the drill was interrupted", next_step))
        }
    };
    let full = match measured {
        Ok(full) => full,
        Err(failure) => {
            drill.abort().await?;
            with_elapsed_time("deleting test images", clean_up(&drill.client)).await;
            return Err(failure);
        }
    };
    format.show(&full, report::summary)?;
    let report = full.report;
    with_elapsed_time("deleting test images", clean_up(&drill.client)).await;
    if report.passed {
        return Ok(());
    }
    let id = &report.id;
    Err(Failure::other(
        format!("the drill failed: {}", report.problems.join("; ")),
        format!("view the report with `roadstead drill report {id}`"),
    ))
}

/// Returns the client that controls the drill. It prefers regions outside the target link, whose
/// calls to the link's ends are not affected by the fault.
fn control_client(client: &Client, probed: &[Server], plan: &DrillPlan) -> Client {
    let is_on_link = |server: &Server| {
        let peer = plan.peer_region.as_ref();
        peer.is_some_and(|peer| server.region == *peer || server.region == plan.region)
    };
    let has_no_alternative = probed.iter().all(is_on_link);
    client.filter_servers(|url| {
        let mut servers = probed.iter();
        servers.any(|server| server.url == url && (has_no_alternative || !is_on_link(server)))
    })
}

/// Requires `--confirm` to name the target region if the scenario simulates a fault there.
fn check_confirmed(args: &RunArgs, plan: &DrillPlan) -> Result<(), Failure> {
    let confirmed = args.confirm.as_ref().map(ToString::to_string);
    if !plan.scenario.simulates_fault() || confirmed.as_ref() == Some(&plan.region) {
        return Ok(());
    }
    let region = &plan.region;
    let peer = plan.peer_region.as_deref().unwrap_or_default();
    let effect = match plan.scenario {
        Scenario::BrokenLink => format!("breaks the link between {region} and {peer}"),
        Scenario::SlowLink => format!("slows the link between {region} and {peer}"),
        Scenario::StalledDisk => format!("stops blob writes in region {region}"),
        _ => format!("isolates region {region} from the cluster"),
    };
    Err(Failure::refused(
        format!("confirmation required: this drill {effect}"),
        format!("add `--confirm {region}`"),
    ))
}

/// A drill in progress.
struct Drill<'a> {
    args: &'a RunArgs,
    /// A client for all reachable servers, including those of the target region.
    cluster_client: Client,
    /// A client for the servers through which the drill is controlled.
    client: Client,
    servers: Vec<Server>,
    /// The servers that are probed: those that are expected to accept pushes.
    probed: Vec<Server>,
    shared_client: Client,
    shared_names: Vec<Server>,
    /// The regions with a registry whose own URL is not among the `servers`.
    unmeasured_regions: Vec<String>,
    started: DrillStarted,
    /// The API path of this drill.
    path: String,
    timeline: Timeline,
    images: Images,
    /// The additional probes of a partial failure.
    partial: Option<PartialProbes>,
    /// The first failure that the drill did not cause.
    real_failure: OnceCell<String>,
}

impl Drill<'_> {
    /// Runs the scenario and the probes concurrently, then stores the report in the cluster.
    async fn measure(&self) -> Result<FullDrillReport, Failure> {
        let id = &self.started.id;
        let client = &self.cluster_client;
        let pushed = selftest::push(
            client,
            &self.probed[0].url,
            &self.images.reference,
            &self.images.first,
        )
        .await;
        pushed.map_err(|reason| {
            let message = format!("failed to push the test image: {reason}");
            Failure::other(
                message,
                "run `roadstead status` to check whether the cluster accepts pushes",
            )
        })?;
        let stop = CancellationToken::new();
        let began = self.timeline.began;
        let probe = |server, is_shared: bool| Probe {
            client: if is_shared {
                &self.shared_client
            } else {
                client
            },
            server,
            attempt_timeout: if is_shared {
                shared_name::ATTEMPT_TIMEOUT
            } else {
                Duration::MAX
            },
            // A partial failure has its own limits for the pulls of new images.
            shares_images: !is_shared && self.partial.is_none(),
            acknowledged_at: Cell::new(began),
            failed_pulls: Cell::default(),
        };
        let mut probes = Vec::from_iter(self.probed.iter().map(|server| probe(server, false)));
        probes.extend(self.shared_names.iter().map(|server| probe(server, true)));
        let scenario = async {
            let fault = tokio::select! {
                result = self.run_scenario(&probes) => result?,
                never = self.record_cluster_events() => match never {},
            };
            stop.cancel();
            Ok::<_, Failure>(fault)
        };
        let probing = async {
            let pushing_images = async {
                if let Some(partial) = &self.partial {
                    partial.push_images(&self.probed, id, &stop).await;
                }
            };
            Ok(tokio::join!(
                join_all(
                    probes
                        .iter()
                        .map(|probe| probe.run(&self.images, began, &stop))
                ),
                pushing_images
            )
            .0)
        };
        let (measurements, fault) = tokio::try_join!(probing, scenario)?;
        let evaluation = async {
            let limit = self.args.max_write_outage;
            let mut checks = match &self.partial {
                Some(partial) => partial.evaluate(id, &fault, limit).await,
                None => Checks::default(),
            };
            let DrillPlan {
                scenario, region, ..
            } = &self.started.plan;
            if *scenario != Scenario::LeaderMove && !scenario.affects_link() {
                for shared in &measurements[self.probed.len()..] {
                    let pushes = (shared.server.url.as_str(), shared.attempts.as_slice());
                    shared_name::check_failover(&mut checks, pushes, region, &fault, limit);
                }
                if self.shared_names.is_empty() {
                    let reason = "none was recognized in `--server`; put it first there, followed by \
                                  the URL of every region";
                    checks.skip("a shared host name fails over", reason);
                }
            }
            FullDrillReport {
                report: self.evaluate(&measurements, checks.made).await,
                not_tested: checks.not_tested,
                client_version: Some(env!("CARGO_PKG_VERSION").to_owned()),
                unmeasured_regions: self.unmeasured_regions.clone(),
            }
        };
        let report =
            with_elapsed_time("verifying that all regions have every push", evaluation).await;
        let path = format!("{}/report", self.path);
        let _: Drills = self.client.send(Method::POST, &path, &report).await?;
        Ok(report)
    }

    /// Starts or renews the fault if `is_active` is true, and lifts it otherwise.
    async fn set_fault(&self, is_active: bool) -> Result<(), Failure> {
        // `GoOn` is the drill's heartbeat. Its `away` field keeps the region out of service.
        let _: GoOn = self
            .client
            .send(Method::PUT, &self.path, &GoOn { away: is_active })
            .await?;
        Ok(())
    }

    /// Renews the fault until `until` and then lifts it. Returns when it was still in effect.
    async fn hold_fault(&self, until: Instant) -> Result<Instant, Failure> {
        // The node rejects a renewal at `until` if the drill has the maximum duration.
        while Instant::now() + RENEW_INTERVAL + POLL_INTERVAL < until {
            tokio::time::sleep(RENEW_INTERVAL).await;
            self.set_fault(true).await?;
        }
        tokio::time::sleep_until(until).await;
        let ended = Instant::now();
        self.set_fault(false).await?;
        let plan = &self.started.plan;
        self.timeline.record(match &plan.peer_region {
            Some(peer) => format!(
                "the link from {} to {peer} is returning to service",
                plan.region
            ),
            None => format!("{} is returning to service", plan.region),
        });
        Ok(ended)
    }

    /// Returns the reason once a limit or a precondition is broken. Never returns after `until`.
    async fn wait_for_breach(&self, probes: &[Probe<'_>], until: Instant) -> String {
        while Instant::now() < until {
            let is_stuck =
                |probe: &&Probe| probe.acknowledged_at.get().elapsed() > self.args.max_write_outage;
            let failed_pulls = probes[..self.probed.len()]
                .iter()
                .map(|probe| probe.failed_pulls.get());
            if let Some(failure) = self.real_failure.get() {
                return failure.clone();
            } else if let Some(probe) = probes.iter().find(is_stuck) {
                return format!(
                    "pushes to {} exceeded `--max-write-outage`",
                    probe.server.region
                );
            } else if failed_pulls.sum::<u64>() > self.args.max_pull_errors {
                return "failed pulls exceeded `--max-pull-errors`".to_owned();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Holds the fault for the planned time, lifts it and waits for the region to catch up. Returns
    /// the period of the fault.
    async fn run_scenario(&self, probes: &[Probe<'_>]) -> Result<Range<Instant>, Failure> {
        let plan = &self.started.plan;
        let region = &plan.region;
        tokio::time::sleep(BASELINE_DURATION).await;
        let until = Instant::now() + Duration::from_secs(plan.seconds);
        self.set_fault(true).await?;
        let started = Instant::now();
        let (scenario, target) = (plan.scenario.as_str(), report::plan_target(plan));
        self.timeline
            .record(format!("{scenario} started on {target}"));
        let observing = async {
            if let Some(partial) = &self.partial {
                partial.observe(&self.started.id, started..until).await;
            }
            Ok(())
        };
        let ended = tokio::select! {
            held = async { tokio::try_join!(self.hold_fault(until), observing) } => held?.0,
            reason = self.wait_for_breach(probes, until) => {
                self.timeline.record(format!("ending the fault early: {reason}"));
                let ended = Instant::now();
                // A simulated fault also ends without this request, which may need the lost quorum.
                let _ = self.set_fault(false).await;
                ended
            }
        };
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while !self.has_caught_up().await {
            if Instant::now() > deadline {
                // `unhealed` is the exit status for a fault that may still be in effect.
                return Err(Failure::unhealed(
                    format!(
                        "{region} has not caught up within {} s",
                        CATCH_UP_TIMEOUT.as_secs()
                    ),
                    "check progress with `roadstead status`; if the region is unreachable, restart its node",
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.timeline.record(format!("{region} has caught up"));
        Ok(started..ended)
    }

    async fn status(&self) -> Option<Status> {
        let client = self.client.clone().with_timeout(STATUS_TIMEOUT);
        client.get("/api/v1/status").await.ok()
    }

    /// Returns whether the drill's regions are up to date, and the status shows no trace of the fault.
    async fn has_caught_up(&self) -> bool {
        let Some(status) = self.status().await else {
            return false;
        };
        let plan = &self.started.plan;
        let mut names = [&plan.region].into_iter().chain(&plan.peer_region);
        let has_recovered = |name: &String| {
            let region = status.regions.iter().find(|region| region.name == *name);
            region.is_some_and(|region| {
                region.active_node_state() == State::Up
                    && region.lag < MAX_LAG
                    && !region.has_stalled_disk()
            })
        };
        status.leader.is_some() && names.all(has_recovered) && !is_relayed(&status, plan)
    }

    /// Adds leader changes and new failures to the timeline, and detects real failures. Never returns.
    async fn record_cluster_events(&self) -> Infallible {
        let (mut leader, mut previous, mut failed_polls) =
            (None, BTreeMap::<String, bool>::new(), 0);
        loop {
            if let Some(status) = self.status().await {
                let failures = failures(&status, &self.started.plan);
                if status.leader.is_some() && status.leader != leader {
                    let name = status.leader.clone().unwrap_or_default();
                    self.timeline
                        .record(format!("{name} is the leader (term {})", status.term));
                    leader = status.leader;
                }
                for failure in failures
                    .keys()
                    .filter(|failure| !previous.contains_key(*failure))
                {
                    self.timeline.record(failure);
                }
                let real = failures.iter().find(|(_, is_real)| **is_real);
                failed_polls = real.map_or(0, |_| failed_polls + 1);
                if let Some((failure, _)) = real.filter(|_| failed_polls >= MIN_FAILED_POLLS) {
                    self.real_failure.get_or_init(|| failure.clone());
                }
                previous = failures;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that every region has every acknowledged push, and compares the measurements with the
    /// drill's limits.
    async fn evaluate(
        &self,
        measurements: &[Measurements],
        checks: Vec<DrillCheck>,
    ) -> DrillReport {
        let digests = measurements
            .iter()
            .flat_map(|measured| &measured.acknowledged);
        let digests: Vec<&str> = digests.map(|(_, digest)| digest.as_str()).collect();
        let (mut missing, mut problems) = (BTreeSet::new(), Vec::new());
        problems.extend(
            self.real_failure
                .get()
                .map(|failure| format!("a real failure occurred: {failure}")),
        );
        let requests = self
            .servers
            .iter()
            .map(|server| probe::missing(&self.cluster_client, server, &digests));
        for (server, result) in self.servers.iter().zip(join_all(requests).await) {
            match result {
                Ok(result) => missing.extend(result),
                Err(reason) => problems.push(format!(
                    "failed to verify that {} has every push: {reason}",
                    server.region
                )),
            }
        }
        let lost = |measured: &Measurements| {
            let pushes = measured.acknowledged.iter();
            pushes
                .filter(|(_, digest)| missing.contains(digest.as_str()))
                .count() as u64
        };
        let regions: Vec<DrillRegion> = measurements.iter().map(|m| m.summary(lost(m))).collect();
        let outages = regions.iter().map(|region| region.longest_outage_ms);
        let outage_ms = outages.max().unwrap_or(0);
        let limit_ms = milliseconds(self.args.max_write_outage);
        // Pulls through a shared name fail until it has failed over.
        let failed_pulls: u64 = regions[..self.probed.len()]
            .iter()
            .map(|region| region.failed_pulls)
            .sum();
        let lost = missing.len();
        if digests.is_empty() {
            problems.push("no push was acknowledged during the drill".to_owned());
        }
        if outage_ms > limit_ms {
            problems.push(format!(
                "no push was acknowledged for {} (limit {})",
                report::format_seconds(outage_ms),
                report::format_seconds(limit_ms)
            ));
        }
        if failed_pulls > self.args.max_pull_errors {
            problems.push(format!(
                "{failed_pulls} pull(s) failed in regions that were up"
            ));
        }
        if lost > 0 {
            problems.push(format!(
                "{lost} acknowledged push(es) missing from at least one region"
            ));
        }
        let failed = checks.iter().filter(|check| !check.ok);
        problems
            .extend(failed.map(|check| format!("check {:?} failed: {}", check.what, check.detail)));
        let plan = &self.started.plan;
        DrillReport {
            id: self.started.id.clone(),
            scenario: plan.scenario,
            region: plan.region.clone(),
            peer_region: plan.peer_region.clone(),
            bytes_per_second: plan.bytes_per_second,
            began_ms: wall_ms().saturating_sub(milliseconds(self.timeline.began.elapsed())),
            seconds: plan.seconds,
            passed: problems.is_empty(),
            problems,
            checks,
            write_outage_ms: outage_ms,
            write_outage_limit_ms: limit_ms,
            timeline: self.timeline.events.borrow().clone(),
            regions,
        }
    }

    /// Ends a failed or interrupted drill, which lifts the fault.
    async fn abort(&self) -> Result<(), Failure> {
        let result: Result<Drills, Failure> = self.client.call(Method::DELETE, &self.path).await;
        result.map(drop).map_err(|_| {
            Failure::unhealed(
                "failed to stop the drill cleanly; the region returns to service automatically \
                 within ten seconds",
                "check `roadstead status`, then run `roadstead drill abort`",
            )
        })
    }
}
