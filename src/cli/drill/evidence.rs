//! Collects what is known about a `drill run`, so that it has a report however it ends.
//!
//! Invariant: a failure to record a report changes neither the command's error nor its exit code.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use crate::api::endpoints::{GetStatus, GetWhoAmI, RecordUnfinishedDrill};
use crate::api::types::{
    DrillCheck, DrillContext, DrillEvent, DrillPlan, DrillReport, DrillRequest, Unfinished,
    new_drill_id,
};
use crate::cli::drill::export::{ReportFormat, render};
use crate::cli::drill::plan::check_preflight;
use crate::cli::drill::report;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::util::clock::{milliseconds, wall_ms};

/// Limits the delay that these requests add on a cluster without a quorum.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// These limits keep a report within the size that the cluster stores.
const MAX_MESSAGE_CHARS: usize = 1000;
const MAX_EVENTS: usize = 100;

pub struct Evidence {
    client: Client,
    format: Format,
    report_format: Option<ReportFormat>,
    /// The report to record if the drill ends now.
    draft: RefCell<DrillReport>,
    has_result: Cell<bool>,
}

impl Evidence {
    pub fn new(
        client: &Client,
        request: DrillRequest,
        max_write_outage: Duration,
        format: Format,
        report_format: Option<ReportFormat>,
    ) -> Evidence {
        let plan = DrillPlan {
            scenario: request.scenario,
            region: request.region.unwrap_or_default(),
            peer_region: request.peer_region,
            bytes_per_second: request.bytes_per_second,
            seconds: request.seconds,
            stops_pushes: false,
            checks: Vec::new(),
        };
        let mut draft =
            DrillReport::without_result(&new_drill_id(), &plan, wall_ms(), Unfinished::Refused);
        draft.context.cluster = Some(client.cluster().to_owned());
        draft.write_outage_limit_ms = milliseconds(max_write_outage);
        draft.client_version = Some(env!("CARGO_PKG_VERSION").to_owned());
        // It starts at the first server, as a later `drill report` does.
        let client = client.clone().sharing(Arc::default());
        Evidence {
            client: client.with_timeout(REQUEST_TIMEOUT),
            format,
            report_format,
            draft: RefCell::new(draft),
            has_result: Cell::new(false),
        }
    }

    /// Looks up the cluster, the account and the default region. If that fails, the preconditions
    /// report the cause.
    pub async fn identify(&self) {
        let (status, identity) = tokio::join!(
            self.client.send(GetStatus {}),
            self.client.send(GetWhoAmI {})
        );
        let mut draft = self.draft.borrow_mut();
        draft.context.account = identity.ok().map(|identity| identity.name);
        if let Ok(report) = status {
            draft.context.cluster_id = Some(report.status.cluster_id);
            if draft.region.is_empty() {
                draft.region = report.status.leader.unwrap_or_default();
            }
        }
    }

    pub fn targets(&self, region: &str) {
        region.clone_into(&mut self.draft.borrow_mut().region);
    }

    /// Returns the target region, which is empty while it is unknown.
    pub fn region(&self) -> String {
        self.draft.borrow().region.clone()
    }

    pub fn planned(&self, plan: &DrillPlan) {
        self.targets(&plan.region);
        self.draft.borrow_mut().context.preconditions = shortened_checks(plan);
    }

    /// Stores the refusal of a region that the rotation skips.
    pub async fn record_skipped(&self, plan: &DrillPlan) {
        let Err(failure) = check_preflight(plan) else {
            return;
        };
        let region = &plan.region;
        let reason = failure.message();
        self.format.note(&format!("skipping {region}: {reason}"));
        let mut body = self.draft.borrow().clone();
        body.id = new_drill_id();
        body.region.clone_from(region);
        body.problems = vec![shorten(reason)];
        body.context.preconditions = shortened_checks(plan);
        if let Err(error) = self.client.send(RecordUnfinishedDrill { body }).await {
            self.format.note(&format!(
                "failed to record the refusal of {region}: {}",
                error.message()
            ));
        }
    }

    pub fn started(&self, id: &str) {
        let mut draft = self.draft.borrow_mut();
        id.clone_into(&mut draft.id);
        draft.began_ms = wall_ms();
        draft.unfinished = Some(Unfinished::Aborted);
    }

    pub fn has_started(&self) -> bool {
        self.draft.borrow().unfinished == Some(Unfinished::Aborted)
    }

    pub fn context(&self) -> DrillContext {
        self.draft.borrow().context.clone()
    }

    /// Notes why a started drill ends without a result.
    pub fn interrupted(&self, failure: &Failure, events: &[DrillEvent]) {
        let mut draft = self.draft.borrow_mut();
        draft.problems.push(shorten(failure.message()));
        draft.timeline = events.iter().take(MAX_EVENTS).cloned().collect();
    }

    /// Prints the report of a drill that has passed or failed, which the cluster has stored.
    pub fn finished(&self, report: &DrillReport) -> Result<(), Failure> {
        self.has_result.set(true);
        self.format.show(report, |report| match self.report_format {
            Some(report_format) => render(report, report_format),
            None => report::summary(report),
        })
    }

    /// Stores and prints the report of a drill that `failure` has ended, unless the drill has a result.
    pub async fn record_failure(&self, failure: &Failure) {
        if self.has_result.get() {
            return;
        }
        let mut report = self.draft.borrow().clone();
        let problem = shorten(failure.message());
        if !report.problems.contains(&problem) {
            report.problems.push(problem);
        }
        if !failure.is_no_server() || self.has_started() {
            let body = report.clone();
            match self.client.send(RecordUnfinishedDrill { body }).await {
                Ok(stored) => report = stored,
                Err(error) => self.format.note(&format!(
                    "failed to record this drill, so `roadstead drill report` may show an earlier one: {}",
                    error.message()
                )),
            }
        }
        // Without a report format, the error message is all that a person needs.
        let _ = self.format.show(&report, |report| {
            let text = self.report_format.map(|format| render(report, format));
            text.unwrap_or_default()
        });
    }
}

fn shortened_checks(plan: &DrillPlan) -> Vec<DrillCheck> {
    let mut checks = plan.checks.clone();
    for check in &mut checks {
        check.detail = shorten(&check.detail);
    }
    checks
}

fn shorten(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// Waits for Ctrl-C, or for the signal with which systemd and Kubernetes stop a job.
pub async fn stop_signal() {
    let wait = async |kind: SignalKind| match signal(kind) {
        Ok(mut signals) => signals.recv().await,
        // Without a handler, the signal ends the process, and the fault then expires.
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        _ = wait(SignalKind::interrupt()) => {}
        _ = wait(SignalKind::terminate()) => {}
    }
}
