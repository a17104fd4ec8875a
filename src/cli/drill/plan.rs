//! The arguments that describe a drill, and the preflight checks that decide whether it can start.
//!
//! A drill is a deliberate, temporary fault in one region that tests how the cluster copes.

use std::time::Duration;

use crate::api::endpoints::PlanDrill;
use crate::api::types::{DrillPlan, DrillQuery, DrillRequest, DrillScheduleRequest, Scenario};
use crate::cli::output;
use crate::client::{Client, Failure};
use crate::model::topology::RegionName;

#[derive(Clone, Debug, clap::Args)]
pub struct ScenarioArgs {
    /// Scenario to run
    #[arg(value_enum)]
    scenario: Scenario,
    /// Target this region [default: the leader's region]
    #[arg(long)]
    pub region: Option<RegionName>,
    /// Target the data regions in turn, starting with the one whose last completed drill is oldest
    #[arg(long, conflicts_with_all = ["region", "peer_region"])]
    pub rotate: bool,
    /// Run as a scheduled drill that a timer starts this often, for example 7d: require a healthy cluster without a
    /// rollout, skip `--confirm`, and have the cluster report overdue drills
    #[arg(long = "every", requires = "rotate", conflicts_with_all = ["region", "peer_region"], value_parser = parse_interval, value_name = "TIME")]
    pub interval_seconds: Option<u64>,
    /// Target the link between `--region` and this region (required for broken-link and slow-link)
    #[arg(long, value_name = "REGION")]
    peer_region: Option<RegionName>,
    /// Limit the link to this many bytes per second, for example 5MB; at least 64KiB (required for slow-link)
    #[arg(long, value_parser = crate::model::units::size, value_name = "SIZE")]
    rate: Option<u64>,
    /// Set the duration of the drill
    #[arg(long = "for", visible_alias = "duration", value_parser = output::duration, default_value = "60s", value_name = "TIME")]
    lasts: Duration,
    /// Proceed even if some blobs exist only in the target region; other regions cannot serve those blobs
    /// during the drill
    #[arg(long)]
    accept_single_copies: bool,
    /// Proceed even if pushes to some prefixes, or the pulls of a Kubernetes cluster, fail during the drill
    #[arg(long)]
    pub force: bool,
}

fn parse_interval(text: &str) -> Result<u64, String> {
    let interval_seconds = output::duration(text)?.as_secs();
    DrillScheduleRequest { interval_seconds }.validate()?;
    Ok(interval_seconds)
}

impl ScenarioArgs {
    pub fn request(&self) -> DrillRequest {
        DrillRequest {
            scenario: self.scenario,
            region: self.region.as_ref().map(ToString::to_string),
            peer_region: self.peer_region.as_ref().map(ToString::to_string),
            bytes_per_second: self.rate,
            seconds: self.lasts.as_secs().max(1),
            accept_single_copies: self.accept_single_copies,
        }
    }
}

/// Runs the server's preflight checks for a drill, without changing anything.
pub async fn plan(
    client: &Client,
    request: &DrillRequest,
    force: bool,
) -> Result<DrillPlan, Failure> {
    let validated = request.validate();
    validated.map_err(|(message, next_step)| Failure::refused(message, next_step))?;
    let query = DrillQuery { force };
    let body = request.clone();
    client.send(PlanDrill { query, body }).await
}

/// Fails if any preflight check failed.
pub fn check_preflight(plan: &DrillPlan) -> Result<(), Failure> {
    let failed: Vec<String> = plan
        .failed()
        .map(|check| format!("{:?} ({})", check.what, check.detail))
        .collect();
    if failed.is_empty() {
        return Ok(());
    }
    let failed = failed.join("; ");
    Err(Failure::refused(
        format!("cannot start the drill; failed checks: {failed}"),
        "resolve that, and run the command again; nothing was changed",
    ))
}
