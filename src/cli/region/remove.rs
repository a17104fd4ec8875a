//! `roadstead region drain` and `region remove`.
//!
//! A removal first prints its effect on failure tolerance and any data that would be lost. It then
//! drains the region and waits until the region has left the cluster.
//!
//! Draining a region recreates its replicas in other regions, and stops it from accepting pushes
//! after a grace period. In the server's `Removal` plan, `waits_for` lists the conditions that
//! still block the removal.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::endpoints::{
    DrainRegion, GetRisk, ListRegions, PreviewRemoval, RemoveRegion, ResumeRegion, RiskQuery,
};
use crate::api::types::{
    Drain, DrainRequest, RegionChanged, Regions, Removal, RemovalPreviewQuery, RemovalQuery, Risk,
    State,
};
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::region::tolerance::render_tolerance;
use crate::cli::stopped_loops::warn_of_stopped_loops;
use crate::client::{Client, Failure, Progress, retry_transient};
use crate::model::topology::RegionName;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Behind a load balancer, a node with stale metadata can miss a new drain for a moment.
const MAX_NOT_DRAINING: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Region name
    region: RegionName,
    /// Remove the region even if data is lost or a Kubernetes cluster is cut off; lists the losses first
    #[arg(long)]
    force: bool,
    /// Keep accepting pushes for up to this long; ignored with `--force` or if the region is unreachable
    #[arg(long, value_parser = output::duration, default_value = "10m", value_name = "TIME")]
    grace: Duration,
    /// Stop waiting after this time; a drain or removal that has started continues in the background
    #[arg(long, value_parser = output::duration, default_value = "24h", value_name = "TIME")]
    timeout: Duration,
    /// Show what would change, without removing the region
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt that a terminal gets
    #[arg(long)]
    yes: bool,
}

/// The JSON output of `region remove`.
#[derive(serde::Serialize)]
struct Removed<'a> {
    region: &'a str,
    removed: bool,
    /// The tags that a forced removal makes unpullable, as `repository:tag`.
    lost_tags: &'a [String],
    #[serde(flatten)]
    plan: &'a Removal,
}

/// Starts draining `region`, which keeps accepting pushes for `grace`.
pub async fn drain(
    client: &Client,
    region: &RegionName,
    grace: Duration,
) -> Result<RegionChanged, Failure> {
    let name = region.to_string();
    let body = DrainRequest {
        grace_seconds: Some(grace.as_secs()),
        dry_run: false,
    };
    client.send(DrainRegion { name, body }).await
}

pub(super) async fn plan(
    client: &Client,
    region: &RegionName,
    force: bool,
) -> Result<Removal, Failure> {
    let name = region.to_string();
    let query = RemovalPreviewQuery { force };
    client.send(PreviewRemoval { name, query }).await
}

/// Lists the tags that can be pulled only if `region` stays.
pub(super) async fn lost_tags(
    client: &Client,
    region: &RegionName,
) -> Result<Vec<String>, Failure> {
    let query = RiskQuery {
        lose: Some(region.to_string()),
    };
    // The server responds with 404 for a region that is neither a member nor awaited.
    Ok(match client.find(GetRisk { query }).await? {
        Some(Risk::One(loss)) => loss.unpullable_tags,
        _ => Vec::new(),
    })
}

/// Carries out the plan of a forced removal.
pub(super) async fn force(
    client: &Client,
    region: &RegionName,
    plan: &Removal,
) -> Result<(), Failure> {
    let args = Args {
        region: region.clone(),
        force: true,
        grace: Duration::ZERO,
        timeout: Duration::from_secs(3600),
        dry_run: false,
        yes: true,
    };
    drain_and_remove(&args, client, plan, &Cell::new(false)).await
}

/// Drains the region, removes it, and waits until it has left the cluster.
pub async fn run(args: Args, client: &Client, format: Format) -> Result<(), Failure> {
    let (region, before) = (&args.region, plan(client, &args.region, args.force).await?);
    if let Some(reason) = &before.refused {
        let next_step = "nothing was changed; resolve the cause, or check `roadstead status` for failed regions, broken links and a lost quorum";
        return Err(Failure::refused(reason.clone(), next_step));
    }
    let lost_tags = &if args.force {
        lost_tags(client, region).await?
    } else {
        Vec::new()
    };
    if format == Format::Table {
        output::print(&render_plan(region, &before, args.force, lost_tags))?;
    }
    if args.dry_run {
        return show_result(region, &before, lost_tags, false, format);
    }
    let question = format!("Remove {region}? Its nodes can never return.");
    if output::is_interactive() && !output::confirm(client.cluster(), &question, args.yes)? {
        return Ok(());
    }
    let is_requested = Cell::new(before.member.removing);
    let result = tokio::select! {
        result = drain_and_remove(&args, client, &before, &is_requested) => result,
        _ = tokio::signal::ctrl_c() => Err(Failure::other("the command was interrupted", "")),
    };
    let Err(failure) = result else {
        return show_result(region, &before, lost_tags, true, format);
    };
    if failure.is_refused() && before.member.drain.is_none() {
        let name = region.to_string();
        if client.send(ResumeRegion { name }).await.is_ok() {
            let next_step = format!("the drain was canceled, so {region} is in service as before");
            return Err(failure.with_next_step(next_step));
        }
    }
    Err(failure.with_next_step(if is_requested.get() {
        format!(
            "the removal may have started, and then finishes by itself and cannot be canceled; \
             check with `roadstead region list` against another region, and if {region} is only \
             draining, run this command again or `roadstead region resume {region}`"
        )
    } else {
        format!(
            "{region} is still a member, and a drain that has started continues; run this command \
             again to finish the removal, or undo it with `roadstead region resume {region}`"
        )
    }))
}

/// Carries out the plan `before`. Sets `is_requested` while the removal may have started.
async fn drain_and_remove(
    args: &Args,
    client: &Client,
    before: &Removal,
    is_requested: &Cell<bool>,
) -> Result<(), Failure> {
    let (region, deadline) = (&args.region, Instant::now() + args.timeout);
    if before.member.drain.is_none() {
        let is_reachable = before.member.region.state != State::Unreachable;
        let grace = if is_reachable && !args.force {
            args.grace
        } else {
            Duration::ZERO
        };
        if let Err(failure) = drain(client, region, grace).await {
            // The drain may have started although its response was lost.
            let read = || plan(client, region, args.force);
            if failure.is_refused()
                || failure.is_transient()
                || retry_transient(deadline, read)
                    .await?
                    .member
                    .drain
                    .is_none()
            {
                return Err(failure);
            }
        }
    }
    let mut last_rejection: Option<Failure> = None;
    loop {
        if !args.force {
            wait_for_drain(client, region, deadline).await?;
        }
        is_requested.set(true);
        let request = RemoveRegion {
            name: region.to_string(),
            query: RemovalQuery { force: args.force },
        };
        let Err(failure) = client.poll(request, deadline).await else {
            break;
        };
        // The removal may have succeeded although its response was lost.
        if !failure.is_transient() && is_removed(client, region, deadline).await? {
            break;
        }
        is_requested.set(!failure.is_refused());
        // Another region may have failed or restarted since the drain finished, so that this
        // region's replicas are needed again. Retry unless the same rejection occurs twice.
        let is_new_rejection = failure.is_refused() && last_rejection.as_ref() != Some(&failure);
        if args.force || !is_new_rejection || Instant::now() > deadline {
            return Err(failure);
        }
        last_rejection = Some(failure);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut progress = Progress::new(&format!("removing {region}"));
    while !is_removed(client, region, deadline).await? {
        if Instant::now() > deadline {
            return Err(timed_out(region, "it is still a member of the cluster"));
        }
        progress.update("updating the cluster membership");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    progress.finish();
    Ok(())
}

fn timed_out(region: &RegionName, reason: &str) -> Failure {
    Failure::other(
        format!(
            "timed out waiting for {region}: {reason}; the drain or removal continues in the background"
        ),
        format!(
            "check progress with `roadstead region show {region}`; run the same command again to resume"
        ),
    )
}

async fn is_removed(
    client: &Client,
    region: &RegionName,
    deadline: Instant,
) -> Result<bool, Failure> {
    let members = client.poll(ListRegions {}, deadline).await?;
    Ok(is_absent(&members, region))
}

/// Returns whether `members` shows that `region` has left. An empty list proves nothing, because it
/// comes from a node that has not joined the cluster.
fn is_absent(members: &Regions, region: &RegionName) -> bool {
    let mut names = members.regions.iter().map(|member| &member.region.name);
    !members.regions.is_empty() && names.all(|name| name != region.as_str())
}

/// Waits up to 24 hours for the drain of `region` to finish.
pub async fn wait_until_drained(client: &Client, region: &RegionName) -> Result<(), Failure> {
    const DRAIN_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
    tokio::select! {
        result = wait_for_drain(client, region, Instant::now() + DRAIN_TIMEOUT) => result,
        _ = tokio::signal::ctrl_c() => Err(Failure::other(
            format!("the command was interrupted, but the drain of {region} continues"),
            format!("run it again to wait, or undo the drain with `roadstead region resume {region}`"),
        )),
    }
}

/// Polls until nothing blocks the removal of `region`, and shows the drain's progress. Fails if the
/// drain is canceled or `deadline` passes.
async fn wait_for_drain(
    client: &Client,
    region: &RegionName,
    deadline: Instant,
) -> Result<(), Failure> {
    warn_of_stopped_loops(client).await;
    let mut progress = Progress::new(&format!("draining {region}"));
    let mut seen_draining = Instant::now();
    loop {
        let plan = retry_transient(deadline, || plan(client, region, false)).await?;
        if plan.waits_for.is_empty() {
            progress.finish();
            return Ok(());
        }
        if let Some(drain) = &plan.member.drain {
            progress.update_with_eta(
                drain.bytes_left,
                &describe_remaining(drain, &plan.waits_for),
            );
            seen_draining = Instant::now();
        } else if seen_draining.elapsed() > MAX_NOT_DRAINING {
            progress.finish();
            return Err(Failure::other(
                format!("the drain of {region} was canceled"),
                "run the same command again to start a new drain",
            ));
        }
        if Instant::now() > deadline {
            progress.finish();
            return Err(timed_out(region, &plan.waits_for.join("; ")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Describes the remaining blobs or, if there are none, the other conditions that block removal.
fn describe_remaining(drain: &Drain, waits_for: &[String]) -> String {
    match drain.blobs_left {
        0 => waits_for.join("; "),
        _ => format!(
            "{} blob(s), {}",
            drain.blobs_left,
            output::bytes(drain.bytes_left)
        ),
    }
}

fn render_plan(region: &RegionName, plan: &Removal, force: bool, lost_tags: &[String]) -> String {
    let mut text = format!(
        "{region} will be permanently removed from the cluster\n{}",
        render_tolerance(&plan.tolerance)
    );
    if plan.member.region.state == State::Unreachable {
        text += &format!(
            "{region} is unreachable. If its node comes back, the cluster will reject it. Its files are not deleted, \
             and a new node on them reuses the intact blobs\n"
        );
    }
    if plan.lost_blobs > 0 {
        let verb = if force {
            "will be lost"
        } else {
            "stored only in this region will be copied to other regions first"
        };
        text += &format!(
            "{} blob(s) ({}) {verb}\n",
            plan.lost_blobs,
            output::bytes(plan.lost_bytes)
        );
    }
    if !lost_tags.is_empty() {
        text += &format!(
            "tags that will no longer be pullable:\n  {}\n",
            lost_tags.join("\n  ")
        );
    }
    text
}

fn show_result(
    region: &RegionName,
    plan: &Removal,
    lost_tags: &[String],
    removed: bool,
    format: Format,
) -> Result<(), Failure> {
    let result = Removed {
        region: region.as_str(),
        removed,
        lost_tags,
        plan,
    };
    format.show(&result, |_| {
        if removed {
            format!(
                "\n{region} was removed. Its node shuts down automatically and cannot be \
                 restarted. To reuse the name: `roadstead region add {region} --role ROLE`\n"
            )
        } else {
            "\nnothing was changed\nthis preview relies on the metadata; to check the blob files, \
             run `roadstead verify --blobs`\n"
                .to_owned()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::RegionMember;

    #[test]
    fn an_empty_member_list_does_not_prove_a_removal() {
        let member = |region| RegionMember {
            region,
            leads: false,
            becomes: None,
            drain: None,
            removing: false,
        };
        let regions = crate::api::admin::sample_status().regions.into_iter();
        let mut members = Regions {
            regions: regions.map(member).collect(),
            ..Default::default()
        };
        let r3 = "r3".parse().unwrap();
        assert!(!is_absent(&members, &r3));
        members.regions.pop();
        assert!(is_absent(&members, &r3));
        members.regions.clear();
        assert!(!is_absent(&members, &r3));
    }
}
