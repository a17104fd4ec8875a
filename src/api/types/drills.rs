//! API types for failover drills and maintenance.
//!
//! Maintenance takes one region out of service. A drill does the same, or simulates a faulty link or
//! disk, to measure how the cluster handles the failure.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::drill_images::ImageChecks;
use crate::health::STALLED_DISK_DRILL;
use crate::model::drill_checks::CheckResult;
use crate::model::proto::state::v1 as pb;

/// The lowest rate, in bytes per second, at which guarantee P1 promises that a push succeeds.
const MIN_LINK_RATE: u64 = 64 << 10;
const MAX_INTERVAL_DAYS: u64 = 400;

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    /// Transfer leadership to another region; pushes pause briefly
    LeaderMove,
    /// Drain a region: its health checks fail, but direct requests still succeed
    RegionDrain,
    /// Partition a region from the other regions; its clients can still reach it
    Partition,
    /// Make a region unreachable for both the other regions and its clients
    RegionDown,
    /// Break the link between two regions; a third region relays their traffic
    BrokenLink,
    /// Limit the bandwidth of the link between two regions
    SlowLink,
    /// Make writes to a region's blob volume hang
    StalledDisk,
}

impl Scenario {
    /// Returns whether the scenario partitions the region from the other regions.
    pub fn partitions_region(self) -> bool {
        matches!(self, Scenario::Partition | Scenario::RegionDown)
    }

    /// Returns whether the scenario is a partial failure: a link or a disk fails, but no region does.
    pub fn is_partial(self) -> bool {
        self.affects_link() || self == Scenario::StalledDisk
    }

    /// Returns whether the scenario affects the link between two regions.
    pub fn affects_link(self) -> bool {
        matches!(self, Scenario::BrokenLink | Scenario::SlowLink)
    }

    /// Returns whether nodes simulate a fault, which requires `[drills] enabled` and confirmation.
    pub fn simulates_fault(self) -> bool {
        self.partitions_region() || self.is_partial()
    }

    /// Returns the duties that the region gives up through the replicated state during the outage:
    /// leadership (`Lead`), leadership and client traffic (`All`), or none (`Not`).
    pub fn suspended_duties(self) -> pb::Aside {
        match self {
            Scenario::LeaderMove => pb::Aside::Lead,
            Scenario::RegionDrain => pb::Aside::All,
            _ => pb::Aside::Not,
        }
    }

    /// Returns the scenario's name in the API and the CLI.
    pub fn as_str(self) -> &'static str {
        match self {
            Scenario::LeaderMove => "leader-move",
            Scenario::RegionDrain => "region-drain",
            Scenario::Partition => "partition",
            Scenario::RegionDown => "region-down",
            Scenario::BrokenLink => "broken-link",
            Scenario::SlowLink => "slow-link",
            Scenario::StalledDisk => STALLED_DISK_DRILL,
        }
    }

    /// Returns the scenario with this name.
    pub fn from_name(name: &str) -> Option<Scenario> {
        <Scenario as clap::ValueEnum>::from_str(name, false).ok()
    }
}

/// A region that is out of service for maintenance or a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Maintenance {
    pub region: String,
    pub id: String,
    /// `maintenance`, or the name of the drill scenario.
    pub what: String,
    /// The region at the other end of the link, in the `broken-link` and `slow-link` scenarios.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_region: Option<String>,
    /// The link's rate in each direction, in the `slow-link` scenario.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    pub by: String,
    /// Time until the maintenance or drill ends automatically.
    pub seconds_left: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MaintenanceRequest {
    pub region: String,
    /// Duration of the maintenance. Default: 4 hours. Maximum: 24 hours.
    #[serde(default)]
    pub seconds: Option<u64>,
}

/// The parameters with which the chart's hook starts maintenance. Earlier releases ignore them.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct TurnQuery {
    /// Start the region's turn for this revision of its Helm release
    pub turn: Option<String>,
    /// With `turn`, `false` leaves the region in service
    pub drain: Option<bool>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct EndMaintenanceQuery {
    /// End the maintenance only if it has this ID
    pub id: Option<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrillQuery {
    /// If `true`, accept that the drill stops pushes to some prefixes, or the pulls of a Kubernetes
    /// cluster
    #[serde(default)]
    pub force: bool,
}

/// Selects the reports in a response. The CLI of an earlier release fails on a list with a scenario
/// that it does not know, so reports of partial failures are sent only on request.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ScenariosQuery {
    /// Set to `all` to include the reports of link and disk drills
    pub scenarios: Option<ScenarioSelection>,
}

impl ScenariosQuery {
    pub const ALL: ScenariosQuery = ScenariosQuery {
        scenarios: Some(ScenarioSelection::All),
    };
}

#[derive(PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ScenarioSelection {
    All,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrillRequest {
    pub scenario: Scenario,
    /// The target region. Default: the leader's region.
    #[serde(default)]
    pub region: Option<String>,
    /// The region at the other end of the link, in the `broken-link` and `slow-link` scenarios.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_region: Option<String>,
    /// The link's rate in each direction, in the `slow-link` scenario.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    pub seconds: u64,
    /// Runs the drill even if some blobs are stored only in the target region.
    /// Pulls of those blobs will fail in other regions.
    #[serde(default)]
    pub accept_single_copies: bool,
}

impl DrillRequest {
    /// Checks that the link options suit the scenario. Returns the problem and the next step.
    pub(crate) fn validate(&self) -> Result<(), (String, &'static str)> {
        let name = self.scenario.as_str();
        match (&self.peer_region, self.scenario.affects_link()) {
            (None, true) => Err((
                format!("{name} requires the region at the other end of the link"),
                "add `--peer-region REGION` (`peer_region` in the API)",
            )),
            (Some(_), false) => Err((
                format!("{name} does not affect a link, so it takes no peer region"),
                "remove `--peer-region` (`peer_region` in the API)",
            )),
            (Some(peer), true) if self.region.as_ref() == Some(peer) => Err((
                format!("both ends of the link are in region {peer}"),
                "name two different regions with `--region` (default: the leader's region) and `--peer-region`",
            )),
            _ => Ok(()),
        }?;
        match (self.bytes_per_second, self.scenario == Scenario::SlowLink) {
            (None, true) => Err((
                format!("{name} requires a rate"),
                "add `--rate 5MB` (`bytes_per_second` in the API)",
            )),
            (Some(_), false) => Err((
                format!("{name} takes no rate"),
                "remove `--rate` (`bytes_per_second` in the API)",
            )),
            (Some(rate), true) if rate < MIN_LINK_RATE => Err((
                format!("a rate of {rate} B/s is below the minimum of 64 KiB/s"),
                "use `--rate 64KiB` or more, or run the broken-link scenario",
            )),
            _ => Ok(()),
        }
    }
}

// One check of a plan or a report. `what` is the condition, and `detail` explains a failure or gives
// a measurement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillCheck {
    pub what: String,
    pub ok: bool,
    pub detail: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillPlan {
    pub scenario: Scenario,
    pub region: String,
    /// The region at the other end of the link, in the `broken-link` and `slow-link` scenarios.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_region: Option<String>,
    /// The link's rate in each direction, in the `slow-link` scenario.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    pub seconds: u64,
    /// Whether the fault stops pushes in both of two voting regions. The drill then tests only pulls.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops_pushes: bool,
    pub checks: Vec<DrillCheck>,
}

impl DrillPlan {
    /// Returns the preflight checks that failed.
    pub fn failed(&self) -> impl Iterator<Item = &DrillCheck> {
        self.checks.iter().filter(|check| !check.ok)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillStarted {
    pub id: String,
    #[serde(flatten)]
    pub plan: DrillPlan,
}

// Request and response body of `PUT /api/v1/drills/{id}`, which renews or ends the outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GoOn {
    /// True keeps the region out of service. False returns it to service without ending the drill.
    pub away: bool,
}

/// The result of a drill, as measured by the client that ran it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DrillReport {
    pub id: String,
    pub scenario: Scenario,
    pub region: String,
    /// The region at the other end of the link, in the `broken-link` and `slow-link` scenarios.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_region: Option<String>,
    /// The link's rate in each direction, in the `slow-link` scenario.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// Start time in milliseconds since the Unix epoch.
    pub began_ms: u64,
    pub seconds: u64,
    pub passed: bool,
    /// The reasons the drill failed.
    pub problems: Vec<String>,
    /// The checks that passed or failed: shared names, regions that serve only pulls, and the guarantees under a partial failure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<DrillCheck>,
    /// Whether the fault stopped pushes as planned. The drill then tested only pulls, and measured no write outage.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops_pushes: bool,
    /// The longest period without an acknowledged push in any of the other regions.
    pub write_outage_ms: u64,
    pub write_outage_limit_ms: u64,
    pub timeline: Vec<DrillEvent>,
    pub regions: Vec<DrillRegion>,
    /// The kind and the subject of each check that passed or failed, including those of `regions`. Absent up to 0.7.0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<CheckResult>,
    /// The checks that neither passed nor failed, and that `checks` therefore omits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_tested: Vec<UntestedCheck>,
    /// The regions with a registry that the client did not measure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmeasured_regions: Vec<String>,
    /// The release of the client. Absent up to 0.6.0, whose check of a shared name passes even if it tested nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_version: Option<String>,
    /// The reads of real images. Absent if the drill did not get to them, and up to 0.8.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<ImageChecks>,
    /// Present if the drill has no result. `passed` is then false, and `problems` has the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<Unfinished>,
    /// Whether the target region has since been removed, and a new region has taken its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub predates_region: bool,
    #[serde(flatten)]
    pub context: DrillContext,
}

/// Why a drill has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "DrillUnfinished")]
pub(crate) enum Unfinished {
    // The drill did not start.
    Refused,
    // The drill started, but was stopped or lost its client.
    Aborted,
}

// The circumstances of a drill. Reports up to 0.8.0 have none of these fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DrillContext {
    /// The first address by which the client knew the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The account that ran the drill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The checks that decided whether the drill could start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preconditions: Vec<DrillCheck>,
}

/// Returns a random ID. Its prefix distinguishes a drill from maintenance.
pub(crate) fn new_drill_id() -> String {
    format!("d-{}", hex::encode(rand::random::<[u8; 4]>()))
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DrillScheduleRequest {
    /// The time between two scheduled drills. Maximum: 400 days.
    pub interval_seconds: u64,
}

impl DrillScheduleRequest {
    pub fn validate(&self) -> Result<(), String> {
        if (1..=MAX_INTERVAL_DAYS * 24 * 3600).contains(&self.interval_seconds) {
            return Ok(());
        }
        Err(format!(
            "the interval must be between 1 second and {MAX_INTERVAL_DAYS} days"
        ))
    }
}

/// The schedule on which a job outside the cluster drills the data regions in turn.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DrillSchedule {
    pub interval_seconds: u64,
    /// When the drill of each region becomes overdue, in milliseconds since the Unix epoch.
    pub overdue_at_ms: BTreeMap<String, u64>,
}

// An entry in a drill's timeline. `what` describes the event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillEvent {
    /// Milliseconds since the drill started.
    pub at_ms: u64,
    pub what: String,
}

/// Client results in a region that is expected to accept pushes during the drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillRegion {
    pub region: String,
    pub pushes: u64,
    pub failed_pushes: u64,
    pub longest_outage_ms: u64,
    pub pulls: u64,
    pub failed_pulls: u64,
    /// Number of pushes that this region acknowledged and that were later missing from a region.
    pub lost_pushes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Drills {
    pub running: Option<Maintenance>,
    /// Present if `running` is a drill, unless it started before the upgrade from 0.8.0 was finalized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timing: Option<DrillTiming>,
    /// Reports of past drills, newest first. Without `*:admin`, they omit the details that may name repositories.
    pub reports: Vec<DrillReport>,
    /// Absent if drills are not scheduled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<DrillSchedule>,
}

/// The times of a running drill. Its `seconds_left` also includes the time allowed for recovery.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DrillTiming {
    /// The planned duration of the fault.
    pub fault_seconds: u64,
    /// The time since the drill started.
    pub elapsed_ms: u64,
}

/// A check that a drill could not make. It does not fail the drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct UntestedCheck {
    pub what: String,
    /// The reason, and how to test it.
    pub detail: String,
}

impl DrillReport {
    /// Returns the report of a drill that has measured nothing.
    pub fn without_result(
        id: &str,
        plan: &DrillPlan,
        began_ms: u64,
        unfinished: Unfinished,
    ) -> DrillReport {
        DrillReport {
            id: id.to_owned(),
            scenario: plan.scenario,
            region: plan.region.clone(),
            peer_region: plan.peer_region.clone(),
            bytes_per_second: plan.bytes_per_second,
            began_ms,
            seconds: plan.seconds,
            passed: false,
            problems: Vec::new(),
            checks: Vec::new(),
            stops_pushes: plan.stops_pushes,
            write_outage_ms: 0,
            write_outage_limit_ms: 0,
            timeline: Vec::new(),
            regions: Vec::new(),
            results: Vec::new(),
            not_tested: Vec::new(),
            unmeasured_regions: Vec::new(),
            client_version: None,
            images: None,
            unfinished: Some(unfinished),
            predates_region: false,
            context: DrillContext {
                preconditions: plan.checks.clone(),
                ..DrillContext::default()
            },
        }
    }

    /// Removes the parts that may name repositories, prefixes or Kubernetes clusters.
    pub fn redact(&mut self) {
        for check in &mut self.context.preconditions {
            check.detail.clear();
        }
        if let Some(images) = &mut self.images {
            images.omitted_failures += images.failures.len() as u64;
            images.failures.clear();
        }
        if self.unfinished.is_some() {
            self.problems = vec!["viewing the reason requires `*:admin`".to_owned()];
        }
    }

    /// Returns the number of checks that were not tested. The unmeasured regions count as one.
    pub fn untested_count(&self) -> usize {
        self.not_tested.len() + usize::from(!self.unmeasured_regions.is_empty())
    }
}
