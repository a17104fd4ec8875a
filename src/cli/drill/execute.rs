//! `roadstead drill run`: injects a fault into a region, link or disk while probing the cluster as a
//! client, then verifies the acknowledged pushes and reports the result.
//!
//! Invariants:
//! - Nothing changes until every precondition holds, and no fault starts until every address has served
//!   a push and a pull.
//! - The fault is a lease that this process renews every two seconds, so the region recovers within
//!   ten seconds if the process dies.
//! - A drill that ends early, including by Ctrl-C, lifts the fault before it exits.
//! - The fault ends as soon as a limit is exceeded or a real failure occurs.

use std::cell::{OnceCell, Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::endpoints::{
    AbortDrill, FinishDrill, GetStatus, ListDrills, PutDrillOutage, StartDrill,
};
use crate::api::types::{
    DrillEvent, DrillPlan, DrillQuery, DrillReport, DrillStarted, GoOn, Scenario, ScenariosQuery,
    StatusReport,
};
use crate::cli::connection::{Connection, is_loopback};
use crate::cli::drill::catch_up::CatchUp;
use crate::cli::drill::cleanup::clean_up;
use crate::cli::drill::evidence::{Evidence, stop_signal};
use crate::cli::drill::failures::failures;
use crate::cli::drill::guarantees::Checks;
use crate::cli::drill::limits::{Ending, Limits};
use crate::cli::drill::partial::PartialProbes;
use crate::cli::drill::plan::{ScenarioArgs, check_preflight};
use crate::cli::drill::probe::{Images, Measurements, Probe};
use crate::cli::drill::real_images::RealImages;
use crate::cli::drill::servers::Addresses;
use crate::cli::drill::{baseline, preconditions, probe, report, shared_name};
use crate::cli::output::Format;
use crate::cli::{output, test_policy};
use crate::client::{Client, Failure, with_elapsed_time};
use crate::model::drill_checks::{CheckResult, Kind};
use crate::model::topology::RegionName;
use crate::util::clock::{milliseconds, wall_ms};

/// How often the fault is renewed. It expires ten seconds after the last renewal.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the probes run before the fault starts, to show the usual durations and routes.
const LEAD_TIME: Duration = Duration::from_secs(2);
/// How long the region has to catch up after the fault is lifted.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(240);
/// How long the arbiter then has to become ready.
const ARBITER_TIMEOUT: Duration = Duration::from_secs(90);
/// A real failure must appear in this many consecutive statuses, because a busy node can miss one.
const MIN_FAILED_POLLS: u32 = 3;
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, clap::Args)]
pub struct RunArgs {
    #[command(flatten)]
    pub scope: ScenarioArgs,
    /// Fail the drill if pushes, or the pulls through a shared host name, are unavailable for longer than this
    #[arg(long, value_parser = output::duration, default_value = "15s", value_name = "TIME")]
    pub max_write_outage: Duration,
    /// Fail the drill if more than this many pulls fail where they should succeed
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    max_pull_errors: u64,
    /// Confirm the target region by name (required for all scenarios except leader-move and region-drain)
    #[arg(long, value_name = "REGION")]
    confirm: Option<RegionName>,
}

impl RunArgs {
    /// Returns whether a drill of `region` has its confirmation, or needs none.
    pub fn confirms(&self, region: &str) -> bool {
        !self.scope.request().scenario.simulates_fault()
            || self.scope.interval_seconds.is_some()
            || self.confirm.as_ref().map(RegionName::as_str) == Some(region)
    }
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
pub async fn run(
    args: &RunArgs,
    connection: Connection,
    format: Format,
    evidence: &Evidence,
) -> Result<(), Failure> {
    let cluster_client = connection.clone().open()?.quiet();
    let planned = preconditions::check(&args.scope, &cluster_client).await?;
    let (plan, addresses, client) = (&planned.plan, &planned.addresses, &planned.control);
    if format == Format::Table {
        output::print(&format!("{}\n", report::plan(plan)))?;
        let mut servers = addresses.regional.iter();
        let is_local = servers.all(|it| it.url.strip_prefix("http://").is_some_and(is_loopback));
        if lacks_shared_name(plan, addresses) && !is_local && addresses.check().ok {
            output::print(shared_name::NONE_RECOGNIZED)?;
        }
    }
    evidence.planned(plan);
    check_preflight(plan)?;
    let naming = test_policy::check(client).await?;
    check_confirmed(args, plan)?;

    // A client that reconnects follows a failover, whereas an open connection would not.
    let shared_client = cluster_client
        .clone()
        .with_http(connection.unpooled_http()?);
    let regional = addresses.regional.iter();
    let mut probes = Vec::from_iter(regional.map(|it| Probe::new(&cluster_client, it)));
    let shared = addresses.shared_names.iter();
    probes.extend(shared.map(|it| Probe::new(&shared_client, it)));
    let partial =
        (plan.scenario.is_partial()).then(|| PartialProbes::new(&cluster_client, &planned, naming));
    let start = async {
        let baseline = baseline::establish(&probes, naming);
        let images = with_elapsed_time("testing every address", baseline).await?;
        let servers = probes.iter().map(|probe| &probe.server);
        let reads =
            RealImages::read_before_fault(&connection, &cluster_client, client, plan, servers);
        let real_images = with_elapsed_time("reading real images", reads).await?;
        let query = DrillQuery {
            force: args.scope.force,
        };
        let body = planned.request.clone();
        let started = client.send(StartDrill { query, body }).await?;
        Ok((images, real_images, started))
    };
    let (images, real_images, started) = match start.await {
        Ok(prepared) => prepared,
        Err(failure) => {
            clean_up_unless_in_use(client).await;
            return Err(failure);
        }
    };
    evidence.started(&started.id);
    let drill = Drill {
        evidence,
        args,
        cluster_client,
        client: planned.control,
        addresses: planned.addresses,
        had_ready_arbiter: planned.had_ready_arbiter,
        probes,
        images,
        real_images,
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
        () = stop_signal() => {
            let next_step = "the region is returning to service; check with `roadstead status`";
            Err(Failure::other("the drill was interrupted", next_step))
        }
    };
    let report = match measured {
        Ok(report) => report,
        Err(failure) => {
            let failure = explain_if_ended(failure, &drill.started.id);
            evidence.interrupted(&failure, &drill.timeline.events.borrow());
            drill.abort().await?;
            clean_up_unless_in_use(&drill.client).await;
            return Err(failure);
        }
    };
    evidence.finished(&report)?;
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

/// Deletes the test images, unless another drill has started meanwhile and needs its own.
async fn clean_up_unless_in_use(client: &Client) {
    let query = ScenariosQuery::default();
    let drills = client.send(ListDrills { query }).await;
    if drills.is_ok_and(|drills| drills.running.is_none()) {
        with_elapsed_time("deleting test images", clean_up(client)).await;
    }
}

/// Replaces the refusal that follows `drill abort`, or "End now" in the console, with its meaning.
fn explain_if_ended(failure: Failure, id: &str) -> Failure {
    if failure.api_code() != Some("NAME_UNKNOWN") {
        return failure;
    }
    Failure::other(
        "the drill was ended before this command had finished it",
        format!("see who ended it with `roadstead drill report {id}`"),
    )
}

/// Returns whether the drill could test a failover, if `--server` had a shared name.
fn lacks_shared_name(plan: &DrillPlan, addresses: &Addresses) -> bool {
    addresses.shared_names.is_empty() && !shared_name::moved_by(plan).is_empty()
}

/// Requires `--confirm` to name the target region if the scenario simulates a fault there.
fn check_confirmed(args: &RunArgs, plan: &DrillPlan) -> Result<(), Failure> {
    if args.confirms(&plan.region) {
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
    evidence: &'a Evidence,
    /// A client for all servers, including those of the target region.
    cluster_client: Client,
    /// A client for the servers through which the drill is controlled.
    client: Client,
    addresses: Addresses,
    /// Whether the arbiter was ready before the fault, and must therefore be so again.
    had_ready_arbiter: bool,
    /// One for each address.
    probes: Vec<Probe>,
    started: DrillStarted,
    timeline: Timeline,
    images: Images,
    real_images: RealImages,
    /// The additional probes of a partial failure.
    partial: Option<PartialProbes>,
    /// The first failure that the drill did not cause.
    real_failure: OnceCell<String>,
}

impl Drill<'_> {
    /// Runs the scenario and the probes concurrently, then stores the report in the cluster.
    async fn measure(&self) -> Result<DrillReport, Failure> {
        let (id, plan) = (&self.started.id, &self.started.plan);
        for note in &self.addresses.notes {
            self.timeline.record(note);
        }
        let stop = CancellationToken::new();
        let scenario = async {
            let outcome = tokio::select! {
                result = self.run_scenario() => result?,
                never = self.record_cluster_events() => match never {},
            };
            stop.cancel();
            Ok::<_, Failure>(outcome)
        };
        let probing = async {
            let pushing_images = async {
                if let Some(partial) = &self.partial {
                    partial.push_images(id, &stop).await;
                }
            };
            let probes = self.probes.iter();
            let probes = probes.map(|probe| probe.run(plan, &self.images, &stop));
            Ok(tokio::join!(join_all(probes), pushing_images))
        };
        let (_, (limits, ending)) = tokio::try_join!(probing, scenario)?;
        let evaluation = self.evaluate(&limits, &ending);
        let report =
            with_elapsed_time("verifying that all regions have every push", evaluation).await;
        let request = FinishDrill {
            id: id.clone(),
            query: ScenariosQuery::default(),
            body: report.clone(),
        };
        self.client.send(request).await?;
        Ok(report)
    }

    /// Starts or renews the fault if `is_active` is true, and lifts it otherwise.
    async fn set_fault(&self, is_active: bool) -> Result<(), Failure> {
        // `GoOn` is the drill's heartbeat. Its `away` field keeps the region out of service.
        let body = GoOn { away: is_active };
        let id = self.started.id.clone();
        self.client.send(PutDrillOutage { id, body }).await?;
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

    /// Calls `read` with the results of all probes so far.
    fn with_measurements<T>(&self, read: impl FnOnce(&[&Measurements]) -> T) -> T {
        let probes = self.probes.iter();
        let borrowed: Vec<Ref<Measurements>> = probes.map(|it| it.measurements.borrow()).collect();
        read(&Vec::from_iter(borrowed.iter().map(|it| &**it)))
    }

    /// Returns the reason once a limit or a precondition is broken. Never returns after `until`.
    async fn wait_for_breach(&self, limits: &Limits<'_>, until: Instant) -> String {
        while Instant::now() < until {
            let breach = || self.with_measurements(|all| limits.breach(all, Instant::now()));
            if let Some(reason) = self.real_failure.get().cloned().or_else(breach) {
                return reason;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Holds the fault for the planned time, lifts it and waits for the region to catch up.
    async fn run_scenario(&self) -> Result<(Limits<'_>, Ending), Failure> {
        let plan = &self.started.plan;
        let region = &plan.region;
        tokio::time::sleep(LEAD_TIME).await;
        let until = Instant::now() + Duration::from_secs(plan.seconds);
        self.set_fault(true).await?;
        let started = Instant::now();
        let limits = Limits {
            plan,
            max_outage: self.args.max_write_outage,
            max_pull_errors: self.args.max_pull_errors,
            began: self.timeline.began,
            fault_start: started,
        };
        let (scenario, target) = (plan.scenario.as_str(), report::plan_target(plan));
        self.timeline
            .record(format!("{scenario} started on {target}"));
        let observing = async {
            let partial = async {
                if let Some(partial) = &self.partial {
                    partial.observe(&self.started.id, started..until).await;
                }
            };
            let real_images = self
                .real_images
                .read_during(plan, started..until, limits.max_outage);
            tokio::join!(partial, real_images);
            Ok(())
        };
        let (fault_end, is_early) = tokio::select! {
            held = async { tokio::try_join!(self.hold_fault(until), observing) } => (held?.0, false),
            reason = self.wait_for_breach(&limits, until) => {
                self.timeline.record(format!("ending the fault early: {reason}"));
                let ended = Instant::now();
                // A simulated fault also ends without this request, which may need the lost quorum.
                let _ = self.set_fault(false).await;
                (ended, true)
            }
        };
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let mut catch_up = CatchUp::default();
        loop {
            let status = self.status().await;
            if status.is_some_and(|report| catch_up.is_complete(&report.status, plan)) {
                break;
            }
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
        if self.had_ready_arbiter {
            self.wait_for_arbiter().await;
        }
        let ending = Ending {
            fault_end,
            is_early,
            probes_end: Instant::now(),
        };
        Ok((limits, ending))
    }

    /// Waits until either region could fail again. An arbiter that stays unready fails the drill.
    async fn wait_for_arbiter(&self) {
        let deadline = Instant::now() + ARBITER_TIMEOUT;
        while !self
            .status()
            .await
            .as_ref()
            .is_some_and(preconditions::has_ready_arbiter)
        {
            if Instant::now() > deadline {
                let seconds = ARBITER_TIMEOUT.as_secs();
                self.real_failure
                    .get_or_init(|| format!("the arbiter was not ready again within {seconds} s"));
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.timeline.record("the arbiter is ready");
    }

    async fn status(&self) -> Option<StatusReport> {
        let client = self.client.clone().with_timeout(STATUS_TIMEOUT);
        client.send(GetStatus {}).await.ok()
    }

    /// Adds leader changes and new failures to the timeline, and detects real failures. Never returns.
    async fn record_cluster_events(&self) -> ! {
        let (mut leader, mut previous, mut failed_polls) =
            (None, BTreeMap::<String, bool>::new(), 0);
        loop {
            if let Some(StatusReport { status, .. }) = self.status().await {
                let failures =
                    failures(&status, &self.started.plan, &self.addresses.absent_learners);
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

    /// Compares the measurements with the drill's limits, and checks that every region has every
    /// acknowledged push.
    async fn evaluate(&self, limits: &Limits<'_>, ending: &Ending) -> DrillReport {
        let (id, plan) = (&self.started.id, &self.started.plan);
        let fault = limits.fault_start..ending.fault_end;
        let mut checks = match &self.partial {
            Some(partial) => partial.evaluate(&fault, limits.max_outage),
            None => Checks::default(),
        };
        self.with_measurements(|all| limits.judge(&mut checks, all, ending));
        if let Some(partial) = &self.partial {
            checks.add(Kind::Recovery.into(), partial.verify_recovery(id).await);
        }
        let images = self.real_images.evaluate(&mut checks);
        if plan.stops_pushes {
            checks.skip("pushes continue", report::PUSHES_STOP);
        }
        if lacks_shared_name(plan, &self.addresses) {
            let reason = "none was recognized in `--server`; put it first there, followed by \
                          the URL of every region";
            checks.skip("a shared host name fails over", reason);
        }
        if !self.addresses.absent_learners.is_empty() {
            let names = self.addresses.absent_learners.join(", ");
            let mut reason = "down since before the drill".to_owned();
            for url in &self.addresses.absent_urls {
                reason += &format!("; {url} was not measured");
            }
            checks.skip(
                format!("pushes and pulls in the learner(s) {names}"),
                reason,
            );
        }
        let digests: Vec<String> = self.with_measurements(|all| {
            let acknowledged = all.iter().flat_map(|it| &it.acknowledged);
            acknowledged.cloned().collect()
        });
        let (missing, mut problems) = self.find_missing(&digests).await;
        let real_failure = self.real_failure.get();
        problems.extend(real_failure.map(|it| format!("a real failure occurred: {it}")));
        // In a report of an earlier release, this result covers the limits too. It therefore passes
        // only together with them.
        if !problems.is_empty() || checks.problems.is_empty() {
            let (id, ok) = (Kind::Drill.into(), problems.is_empty());
            checks.results.push(CheckResult { id, ok });
        }
        problems.extend(checks.problems);
        let regions = self.with_measurements(|all| limits.rows(all, ending, &missing));
        let outages = regions.iter().map(|region| region.longest_outage_ms);
        DrillReport {
            id: id.clone(),
            scenario: plan.scenario,
            region: plan.region.clone(),
            peer_region: plan.peer_region.clone(),
            bytes_per_second: plan.bytes_per_second,
            began_ms: wall_ms().saturating_sub(milliseconds(self.timeline.began.elapsed())),
            seconds: plan.seconds,
            passed: problems.is_empty(),
            problems,
            checks: checks.listed,
            stops_pushes: plan.stops_pushes,
            write_outage_ms: outages.max().unwrap_or(0),
            write_outage_limit_ms: milliseconds(limits.max_outage),
            timeline: self.timeline.events.borrow().clone(),
            regions,
            images,
            results: checks.results,
            not_tested: checks.not_tested,
            context: self.evidence.context(),
            unfinished: None,
            predates_region: false,
            client_version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            unmeasured_regions: self.addresses.unmeasured_regions.clone(),
        }
    }

    /// Returns those of `digests` that some region lacks, and the problems that this amounts to.
    async fn find_missing<'d>(&self, digests: &'d [String]) -> (BTreeSet<&'d str>, Vec<String>) {
        let digests = Vec::from_iter(digests.iter().map(String::as_str));
        let servers = &self.addresses.regional;
        let requests = servers
            .iter()
            .map(|server| probe::missing(&self.cluster_client, server, &digests));
        let (mut missing, mut problems) = (BTreeSet::new(), Vec::new());
        for (server, result) in servers.iter().zip(join_all(requests).await) {
            match result {
                Ok(result) => missing.extend(result),
                Err(reason) => problems.push(format!(
                    "failed to verify that {} has every push: {reason}",
                    server.region
                )),
            }
        }
        if !missing.is_empty() {
            problems.push(format!(
                "{} acknowledged push(es) missing from at least one region",
                missing.len()
            ));
        }
        (missing, problems)
    }

    /// Ends a failed or interrupted drill, which lifts the fault.
    async fn abort(&self) -> Result<(), Failure> {
        let id = self.started.id.clone();
        let query = ScenariosQuery::default();
        if self.client.send(AbortDrill { id, query }).await.is_ok() {
            return Ok(());
        }
        // The request also fails if another client has ended the drill. In that case, a report exists.
        let query = ScenariosQuery::ALL;
        if let Ok(drills) = self.client.send(ListDrills { query }).await
            && drills
                .reports
                .iter()
                .any(|report| report.id == self.started.id)
        {
            return Ok(());
        }
        Err(Failure::unhealed(
            "failed to stop the drill cleanly; the region returns to service automatically \
             within ten seconds",
            "check `roadstead status`, then run `roadstead drill abort`",
        ))
    }
}
