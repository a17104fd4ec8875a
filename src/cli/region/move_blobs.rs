//! `roadstead region move-blobs`: moves a region's blobs into a bucket or back to its disk.
//!
//! The command succeeds only when the region's active node itself reports that the destination has
//! the blobs.
//!
//! The active node is the one that serves the region, as opposed to a standby. Its `scrub` status
//! reports integrity checks: `waiting` counts damaged replicas that await repair, and `lost` counts
//! blobs with no intact replica.

use std::time::Duration;

use tokio::time::Instant;

use crate::api::endpoints::{GetRegion, MoveBlobs};
use crate::api::types::{MovingBlobs, Region, State, StoreQuery, StoreRequest};
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::stopped_loops::warn_of_stopped_loops;
use crate::client::{Client, Failure, Progress};
use crate::model::topology::RegionName;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The command fails if the move is blocked, or its node is unreachable, for this long without any
/// progress.
const MAX_STALL: Duration = Duration::from_secs(5 * 60);
const DISK: &str = "disk";

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Region name
    region: RegionName,
    /// Object storage URL (s3://BUCKET/PREFIX, gs://… or az://…), or `disk`
    #[arg(value_name = "DESTINATION")]
    to: String,
    /// Finish a move to disk even if blobs are missing from the bucket or corrupt
    #[arg(long)]
    force: bool,
    /// Stop waiting after this time; the move continues in the background
    #[arg(long, value_parser = output::duration, default_value = "24h", value_name = "TIME")]
    timeout: Duration,
}

/// The JSON output of `region move-blobs`.
#[derive(serde::Serialize)]
struct Moved<'a> {
    region: &'a str,
    to: &'a str,
    /// True only after a move to disk that is known to have left no needed blob behind.
    can_empty_bucket: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage<'a> {
    /// The active node is unreachable or still starting.
    Unknown,
    Moving(&'a MovingBlobs),
    Finished,
    /// The move was canceled, or replaced by one in the other direction.
    Canceled,
}

/// Derives the stage of a move in the given direction from the region's status.
fn stage(region: &Region, to_disk: bool) -> Stage<'_> {
    // A node reports `scrub` once its blob store is open.
    if region.active_node_state() == State::Unreachable || region.scrub.is_none() {
        return Stage::Unknown;
    }
    let Some(is_on_disk) = region.blobs_on_disk else {
        return Stage::Unknown;
    };
    match &region.moving {
        Some(moving) if moving.to_disk == to_disk => Stage::Moving(moving),
        None if is_on_disk == to_disk => Stage::Finished,
        _ => Stage::Canceled,
    }
}

/// Returns whether the region is known to have every needed blob on disk.
fn can_empty_bucket(region: &Region) -> bool {
    let scrub = region.scrub.as_ref();
    region.blobs_on_disk == Some(true) && scrub.is_some_and(|state| state.waiting + state.lost == 0)
}

/// Describes the blobs that remain to be moved, and why the move is blocked, if it is.
pub fn describe_remaining(moving: &MovingBlobs) -> String {
    let MovingBlobs {
        blobs_left,
        bytes_left,
        obstacle,
        ..
    } = moving;
    let blocked = obstacle
        .as_ref()
        .map_or(String::new(), |reason| format!("; blocked: {reason}"));
    format!(
        "{blobs_left} blob(s) ({}) remaining{blocked}",
        output::bytes(*bytes_left)
    )
}

pub async fn run(args: Args, client: &Client, format: Format) -> Result<(), Failure> {
    let request = MoveBlobs {
        name: args.region.to_string(),
        query: StoreQuery { force: args.force },
        body: StoreRequest {
            to: args.to.clone(),
        },
    };
    client.send(request).await?;
    let mut progress = Progress::new(&format!("moving blobs in {}", args.region));
    let region = wait(&args, client, &mut progress).await;
    progress.finish();
    let moved = Moved {
        can_empty_bucket: can_empty_bucket(&region?) && !args.force,
        region: args.region.as_str(),
        to: &args.to,
    };
    format.show(&moved, render)
}

/// Polls until the move has finished, and returns the region's final status.
async fn wait(args: &Args, client: &Client, progress: &mut Progress) -> Result<Region, Failure> {
    warn_of_stopped_loops(client).await;
    let (name, to_disk) = (&args.region, args.to == DISK);
    let deadline = Instant::now() + args.timeout;
    let (mut last_progress, mut fewest_left) = (Instant::now(), u64::MAX);
    loop {
        let request = GetRegion {
            name: name.to_string(),
        };
        let region = client.poll(request, deadline).await?.region;
        let state = match stage(&region, to_disk) {
            Stage::Finished => return Ok(region),
            Stage::Canceled => {
                return Err(Failure::other(
                    format!("the move of {name}'s blobs to {} was canceled", args.to),
                    "the blobs stay where they were; run the command again to start a new move",
                ));
            }
            Stage::Unknown => {
                let state = "its node is not responding";
                progress.update(state);
                state.to_owned()
            }
            Stage::Moving(moving) => {
                if moving.obstacle.is_none() || moving.blobs_left < fewest_left {
                    (last_progress, fewest_left) = (Instant::now(), moving.blobs_left);
                }
                progress.update_with_eta(moving.bytes_left, &describe_remaining(moving));
                describe_remaining(moving)
            }
        };
        if Instant::now() > deadline || last_progress.elapsed() > MAX_STALL {
            let source = if to_disk { "BUCKET_URL" } else { DISK };
            return Err(Failure::other(
                format!("timed out waiting for {name} to move its blobs: {state}"),
                format!(
                    "the move continues in the background, so keep the bucket; run this command again to wait, or cancel with `roadstead region move-blobs {name} {source}`"
                ),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn render(moved: &Moved) -> String {
    let unset = "Remove blobs.store from the node's configuration before its next restart.";
    let next_step = match (moved.to, moved.can_empty_bucket) {
        (DISK, true) => format!("{unset} You can then empty the bucket under this region's prefix, except for any other region's prefix inside it."),
        (DISK, false) => format!(
            "{unset} Some blobs may be missing: keep the bucket until `roadstead scrub run --region {}` and `roadstead verify --blobs` succeed.",
            moved.region
        ),
        _ => "The node's disk is now used as a cache. Set blobs.store in the node's configuration to match the new location.".to_owned(),
    };
    format!(
        "moved the blobs of {} to {}\n{next_step}\n",
        moved.region, moved.to
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::ScrubState;

    fn on_disk() -> Region {
        let mut region = crate::api::admin::sample_status().regions.remove(0);
        region.blobs_on_disk = Some(true);
        region.scrub = Some(ScrubState {
            percent: None,
            last_complete_ms: None,
            waiting: 0,
            lost: 0,
        });
        region
    }

    #[test]
    fn move_finishes_only_when_active_node_reports_it() {
        assert_eq!(stage(&on_disk(), true), Stage::Finished);
        assert_eq!(stage(&on_disk(), false), Stage::Canceled);
        let mut unreachable = on_disk();
        unreachable.nodes[0].state = State::Unreachable;
        assert_eq!(stage(&unreachable, true), Stage::Unknown);
        let mut starting = on_disk();
        (starting.scrub, starting.blobs_on_disk) = (None, None);
        assert_eq!(stage(&starting, true), Stage::Unknown);
        let mut canceled = on_disk();
        canceled.blobs_on_disk = Some(false);
        assert_eq!(stage(&canceled, true), Stage::Canceled);
    }

    #[test]
    fn keeps_bucket_after_loss() {
        assert!(can_empty_bucket(&on_disk()));
        let mut damaged = on_disk();
        damaged.scrub.as_mut().unwrap().lost = 1;
        assert!(!can_empty_bucket(&damaged));
    }
}
