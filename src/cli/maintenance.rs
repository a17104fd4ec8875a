//! `roadstead maintenance`: temporarily takes a region out of service. Only one region can be in
//! maintenance at a time.

use std::time::Duration;

use crate::api::endpoints::{EndMaintenance, GetMaintenance, StartMaintenance};
use crate::api::types::{EndMaintenanceQuery, Maintenance, MaintenanceRequest, TurnQuery};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::topology::RegionName;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Put a region into maintenance
    ///
    /// The region gives up leadership and fails load balancer health checks. Direct requests still
    /// succeed. Only one region can be in maintenance at a time.
    #[command(after_help = "Examples:\n  roadstead maintenance start r2 --for 2h")]
    Start {
        /// Region name
        region: RegionName,
        /// End maintenance automatically after this time (maximum: 24h)
        #[arg(long = "for", value_parser = output::duration, default_value = "4h", value_name = "TIME")]
        lasts: Duration,
    },
    /// End maintenance and return the region to service
    End,
    /// Show which region is in maintenance and the time remaining
    Show,
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let current = match command {
        Command::Start { region, lasts } => {
            let query = TurnQuery::default();
            let body = MaintenanceRequest {
                region: region.to_string(),
                seconds: Some(lasts.as_secs()),
            };
            let started = client.send(StartMaintenance { query, body }).await?;
            format.note_expiry("the maintenance", Some(lasts));
            started.map(|started| started.value)
        }
        Command::End => {
            let query = EndMaintenanceQuery::default();
            client.send(EndMaintenance { query }).await?
        }
        Command::Show => client.send(GetMaintenance {}).await?,
    };
    format.show(&current, |current| render(current.as_ref()))
}

/// Describes the current maintenance window. `None` means that all regions are in service.
pub fn render(current: Option<&Maintenance>) -> String {
    match current {
        None => "no region is out of service\n".to_owned(),
        Some(
            window @ Maintenance {
                peer_region: Some(peer),
                ..
            },
        ) => format!(
            "the link from {} to {peer} is in a drill ({}, started by {}); time remaining: up to {}\n",
            window.region,
            window.what,
            window.by,
            output::approximate_duration(window.seconds_left)
        ),
        Some(window) => format!(
            "region {} is out of service ({}, started by {}); time remaining: up to {}\n",
            window.region,
            // Either `maintenance` or the name of a failure drill's scenario.
            window.what,
            window.by,
            output::approximate_duration(window.seconds_left)
        ),
    }
}
