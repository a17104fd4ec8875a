//! The arguments of `roadstead status`, and the choice between its modes.

use std::time::Duration;

use crate::api::endpoints::GetStatus;
use crate::cli::connection::Connection;
use crate::cli::connection_check;
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::status::render::{render_report, render_round_trips, render_traffic};
use crate::cli::status::wait::{REQUEST_TIMEOUT, regions_up, unhealthy, wait_healthy};
use crate::client::Failure;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  roadstead status --server https://registry.example.com
  roadstead status --wait-healthy --regions 3 --timeout 10m
  roadstead status --round-trips
  roadstead status --check-connections")]
pub struct Args {
    /// Exit with code 1 if the cluster is not healthy
    #[arg(long, conflicts_with_all = ["wait_healthy", "round_trips", "traffic"])]
    check: bool,
    /// Wait until the cluster is healthy, every new region has finished its first fill, and no blob is
    /// under-replicated except those pushed during the wait; exit with code 1 on timeout
    #[arg(long)]
    wait_healthy: bool,
    /// With `--wait-healthy` or `--check`, also require that at least this many regions are up
    #[arg(long, value_name = "COUNT", requires = "wait_healthy")]
    regions: Option<usize>,
    /// With `--wait-healthy`, stop waiting after this time
    #[arg(long, value_parser = output::duration, default_value = "5m", requires = "wait_healthy", value_name = "TIME")]
    timeout: Duration,
    /// Show the round-trip time between each pair of regions
    #[arg(long, conflicts_with = "wait_healthy")]
    round_trips: bool,
    /// Show the blob bytes sent and saved between each pair of regions
    #[arg(long, conflicts_with_all = ["wait_healthy", "round_trips"])]
    traffic: bool,
    /// Test a new connection between each pair of nodes, and to each region's registry address; exit
    /// with code 1 unless all connections pass, or if an address fails. Requires `*:admin`
    #[arg(long, conflicts_with_all = ["check", "wait_healthy", "round_trips", "traffic"])]
    check_connections: bool,
}

pub async fn run(args: Args, connection: Connection, format: Format) -> Result<(), Failure> {
    if args.wait_healthy {
        return wait_healthy(connection, args.regions, args.timeout, format).await;
    }
    let client = connection.open()?.with_timeout(REQUEST_TIMEOUT);
    if args.check_connections {
        return connection_check::run(client, format).await;
    }
    let report = client.send(GetStatus {}).await?;
    let status = &report.status;
    if let (true, Format::Table) = (args.round_trips, format) {
        return output::print(&render_round_trips(status));
    }
    if let (true, Format::Table) = (args.traffic, format) {
        let text = render_traffic(&status.traffic);
        return output::print(text.as_deref().unwrap_or("no blob traffic is reported\n"));
    }
    format.show(&report, render_report)?;
    // Clap accepts `--regions` beside `--check`, which conflicts with the flag that it requires.
    if args.check && !status.healthy {
        Err(unhealthy("the cluster is not healthy", status))
    } else if args.check && Some(regions_up(status)) < args.regions {
        let message = format!("only {} region(s) are up", regions_up(status));
        Err(Failure::other(
            message,
            "check the logs of the other regions",
        ))
    } else {
        Ok(())
    }
}
