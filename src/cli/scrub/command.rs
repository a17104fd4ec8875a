//! `roadstead scrub run` starts an integrity check of all blobs and waits for its repairs.
//! `roadstead scrub report` shows the progress and results.
//!
//! A scrub is an integrity check. Each run of it, called a pass, re-reads all of a region's blobs.
//! Passes are numbered. In a region's report, `awaited` is the pass that this command waits for,
//! `waiting` counts the replicas that await repair, and `lost` counts the blobs that have no intact
//! replica anywhere.

use std::io::IsTerminal;
use std::time::Duration;

use crate::api::endpoints::{GetScrubReport, GetStatus, ScrubQuery, ScrubReportQuery, StartScrub};
use crate::api::types::{Region, RegionScrub, ScrubReport};
use crate::cli::output::Format;
use crate::cli::passes::{Pass, Stage, ensure_all_responded};
use crate::cli::scrub::table::render;
use crate::cli::stopped_loops::warn_of_stopped_loops;
use crate::cli::{input, output, passes};
use crate::client::{Client, Failure};
use crate::model::topology::RegionName;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Run an integrity check now
    ///
    /// Reads every blob, restarting any check in progress, and waits until corrupt or missing replicas are
    /// repaired.
    #[command(after_help = "Examples:\n  \
        roadstead scrub run\n  \
        roadstead scrub run --region r1 --mib-per-second 50")]
    Run(Run),
    /// Show the progress and results of integrity checks
    ///
    /// Also lists blobs that have no intact replica in any region. Changes nothing.
    Report(Report),
}

#[derive(Debug, clap::Args)]
pub struct Run {
    /// Check only this region
    #[arg(long)]
    region: Option<RegionName>,
    /// Limit the read rate in each region, in MiB/s; 0 means no limit [default: each node's configured rate]
    #[arg(long, value_name = "RATE")]
    mib_per_second: Option<u64>,
    /// Skip the confirmation prompt for object storage reads, which may incur charges
    #[arg(long)]
    yes: bool,
    /// Stop waiting after this time; the check continues in the background
    #[arg(long, value_parser = output::duration, default_value = "1h", value_name = "TIME")]
    timeout: Duration,
}

#[derive(Debug, clap::Args)]
pub struct Report {
    /// Show only this region
    #[arg(long)]
    region: Option<RegionName>,
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    match command {
        Command::Run(args) => scrub(args, &client, format).await,
        Command::Report(args) => {
            let report = client.send(report_request(args.region.as_ref())).await?;
            format.show(&report, render)?;
            check_responses(&report)
        }
    }
}

fn report_request(region: Option<&RegionName>) -> GetScrubReport {
    let region = region.map(RegionName::to_string);
    let query = ScrubReportQuery {
        region,
        ..Default::default()
    };
    GetScrubReport { query }
}

pub fn start_request(region: Option<&RegionName>, mib_per_second: Option<u64>) -> StartScrub {
    let region = region.map(RegionName::to_string);
    let query = ScrubQuery {
        region,
        mib_per_second,
    };
    StartScrub { query }
}

/// The number of bytes that a scrub reads from object storage per request.
const READ_CHUNK_SIZE: u64 = 4 << 20;

/// Describes the reads that a scrub makes from the region's bucket, which may incur charges.
/// Returns `None` if the region stores its blobs on disk.
fn cost_notice(region: &Region) -> Option<String> {
    let Region {
        name,
        blobs_held,
        bytes_held,
        ..
    } = region;
    // Each blob adds one request for its size and one for its final partial chunk.
    let requests = bytes_held / READ_CHUNK_SIZE + 2 * blobs_held;
    region.in_bucket.then(|| {
        format!(
            "{name} uses object storage: the check will read {} from its bucket in up to {requests} requests\n",
            output::bytes(*bytes_held)
        )
    })
}

/// Prints the object storage reads that the scrub needs, if any, and asks for confirmation on a
/// terminal.
async fn confirm_cost(args: &Run, client: &Client) -> Result<(), Failure> {
    let status = client.send(GetStatus {}).await?.status;
    let is_selected = |region: &&Region| {
        let selected = args.region.as_ref();
        selected.is_none_or(|selected| selected.as_str() == region.name)
    };
    let notices: String = status
        .regions
        .iter()
        .filter(is_selected)
        .filter_map(cost_notice)
        .collect();
    if notices.is_empty() {
        return Ok(());
    }
    output::eprint(&notices);
    if args.yes || !std::io::stdin().is_terminal() {
        return Ok(());
    }
    output::eprint("Continue? [y/N] ");
    let answer = input::read_line("the answer")?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::refused(
            "integrity check canceled",
            "use `--region` to check a single region; blobs pulled from a bucket are always verified",
        )),
    }
}

async fn scrub(args: Run, client: &Client, format: Format) -> Result<(), Failure> {
    confirm_cost(&args, client).await?;
    let region = args.region.as_ref();
    let initial = client
        .send(start_request(region, args.mib_per_second))
        .await?;
    warn_of_stopped_loops(client).await;
    let poll = async |deadline| Ok(client.poll(report_request(region), deadline).await?.regions);
    let regions = passes::wait(initial.regions, args.timeout, poll).await?;
    let report = ScrubReport { regions };
    format.show(&report, render)?;
    check_result(&report)
}

impl Pass for RegionScrub {
    const COMMAND: &str = "scrub run";
    const TIMEOUT_HINT: &str =
        "the check continues in the background; follow its progress with `roadstead scrub report`";
    /// Long enough for a node to restart, after which its scrub resumes.
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

    passes::node_fields!();

    fn stage(&mut self, initial: &RegionScrub) -> Stage {
        let last_completed = self.last.as_ref().map_or(0, |last| last.number);
        if last_completed >= initial.awaited {
            return match self.waiting {
                0 => Stage::Done,
                replicas => Stage::Repairing(replicas),
            };
        }
        let running = self.running.as_ref();
        let running = running.filter(|pass| pass.number >= initial.awaited);
        Stage::Reading(running.map_or(0, |pass| pass.percent))
    }
}

fn check_responses(report: &ScrubReport) -> Result<(), Failure> {
    let unresponsive = report
        .regions
        .iter()
        .filter(|region| region.error.is_some());
    let unresponsive: Vec<&str> = unresponsive.map(|region| region.name.as_str()).collect();
    ensure_all_responded(&unresponsive)
}

/// Fails unless every region responded and no blob is lost, unreadable or awaiting repair.
pub fn check_result(report: &ScrubReport) -> Result<(), Failure> {
    check_responses(report)?;
    let sum = |count: fn(&RegionScrub) -> u64| report.regions.iter().map(count).sum::<u64>();
    // Several regions can report the same blob, so the sum is not a number of blobs.
    if sum(|region| region.lost) > 0 {
        return Err(Failure::other(
            "no region has an intact replica of the blobs listed above",
            "import the affected images from another source; quarantined files are kept",
        ));
    }
    let waiting = sum(|region| region.waiting);
    if waiting > 0 {
        return Err(Failure::other(
            format!("{waiting} corrupt or missing replica(s) not repaired yet"),
            "run `roadstead status` to see what blocks replication, and `roadstead scrub report` to follow the repair",
        ));
    }
    let unreadable = sum(|region| region.last.as_ref().map_or(0, |last| last.unread));
    match unreadable {
        0 => Ok(()),
        n => Err(Failure::other(
            format!("failed to read {n} file(s)"),
            "see the region's log for the files and the cause, and check its disk",
        )),
    }
}
