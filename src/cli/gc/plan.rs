//! `roadstead gc plan`: shows which blobs each region would delete, and why it keeps the others.
//!
//! In a region's report, `things` lists the unreferenced blobs, `goes` totals those that would be
//! deleted, and `stays` totals those that are kept, by reason (`why`). `obstacle` is the reason why
//! garbage collection is blocked.

use crate::api::endpoints::{GcPlanQuery, PlanGc, PlanGcNow};
use crate::api::types::{GarbageCount, GarbagePlan, GarbageReport, GarbageThing, RegionGarbage};
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::passes::ensure_all_responded;
use crate::client::{Client, FILE_SCAN_TIMEOUT, Failure};
use crate::model::topology::RegionName;

/// The number of blobs requested per page with `--list`.
const PAGE_SIZE: u32 = 1000;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only this region
    #[arg(long)]
    region: Option<RegionName>,
    /// List individual blobs in addition to the totals
    #[arg(long)]
    list: bool,
}

pub async fn run(args: Args, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(FILE_SCAN_TIMEOUT);
    let query = GcPlanQuery {
        region: args.region.as_ref().map(RegionName::to_string),
        after: None,
        limit: Some(if args.list { PAGE_SIZE } else { 0 }),
    };
    let mut report = client.send(PlanGc { query }).await?;
    if args.list {
        for region in &mut report.plan.regions {
            fetch_remaining_pages(&client, region).await?;
        }
    }
    format.show(&report, |report| {
        render_volumes(report) + &render(&report.plan, args.list)
    })?;
    let unresponsive = report
        .plan
        .regions
        .iter()
        .filter(|region| region.error.is_some());
    let unresponsive: Vec<&str> = unresponsive.map(|region| region.name.as_str()).collect();
    ensure_all_responded(&unresponsive)
}

/// Shows what `gc run --now` would delete, and asks for confirmation.
pub async fn confirm_now(client: Client, yes: bool, format: Format) -> Result<bool, Failure> {
    let plan = client
        .clone()
        .with_timeout(FILE_SCAN_TIMEOUT)
        .send(PlanGcNow {})
        .await?;
    let preview = render_garbage(&plan, false).trim_end().to_owned()
        + "\n\n\
        warning: this is irreversible. Only the grace period protects a running backup, so let backups finish first.\n\
        Metadata-only backups and the undo of a recovery may need these blobs too. Unfinished pushes may have to upload layers again.\n\
        Images in the recycle bin keep their blobs until `roadstead recycle-bin empty REPO`.\n";
    if format == Format::Table {
        output::print(&preview)?;
    } else if !yes {
        return Err(Failure::refused(
            preview,
            "with `-o json`, confirm with `--yes`",
        ));
    }
    output::confirm(client.cluster(), "Delete these blobs now?", yes)
}

fn render_volumes(report: &GarbageReport) -> String {
    let (mut volumes, mut uploads) = (Vec::new(), Vec::new());
    for region in &report.plan.regions {
        let Some(it) = report.volumes.get(&region.node) else {
            volumes.push(vec![region.name.clone(), "not reported".to_owned()]);
            continue;
        };
        let parts = [
            it.total,
            it.blobs,
            it.incoming,
            it.quarantine,
            it.other,
            it.reserved,
            it.free,
        ];
        volumes.push(
            [region.name.clone()]
                .into_iter()
                .chain(parts.map(output::bytes))
                .collect(),
        );
        uploads.extend(it.uploads.iter().map(|upload| {
            let owner = upload.owner.clone();
            vec![
                region.name.clone(),
                owner.repository,
                owner.account,
                upload.count.to_string(),
                output::bytes(upload.bytes),
            ]
        }));
    }
    let header = [
        "REGION",
        "VOLUME",
        "BLOBS",
        "INCOMING",
        "QUARANTINE",
        "OTHER",
        "RESERVED",
        "FREE",
    ];
    let mut text = output::table(&header, volumes) + "\n";
    if !uploads.is_empty() {
        text += &(output::table(
            &[
                "REGION",
                "REPOSITORY",
                "ACCOUNT",
                "UNFINISHED UPLOADS",
                "BYTES",
            ],
            uploads,
        ) + "\n");
    }
    text
}

/// Fetches the remaining pages of a node's blob list and appends them to `region`.
async fn fetch_remaining_pages(client: &Client, region: &mut RegionGarbage) -> Result<(), Failure> {
    while region.more
        && let Some(last) = region.things.last()
    {
        let query = GcPlanQuery {
            region: Some(region.name.clone()),
            after: Some(last.digest.clone()),
            limit: Some(PAGE_SIZE),
        };
        let mut page = client.send(PlanGc { query }).await?.plan;
        let is_same_node = |next: &RegionGarbage| next.node == region.node;
        let next = page.regions.iter().position(is_same_node);
        let Some(next) = next.map(|index| page.regions.swap_remove(index)) else {
            break;
        };
        region.more = next.more;
        region.error = next.error;
        region.things.extend(next.things);
    }
    Ok(())
}

fn render_garbage(plan: &GarbagePlan, list_blobs: bool) -> String {
    let row = |region: &RegionGarbage| {
        let to_delete = region.goes.unwrap_or_default();
        let mut kept = GarbageCount::default();
        for count in &region.stays {
            kept.blobs += count.blobs;
            kept.bytes += count.bytes;
        }
        match &region.error {
            Some(_) => vec![region.name.clone(), "no response".to_owned()],
            None => vec![
                region.name.clone(),
                to_delete.blobs.to_string(),
                output::bytes(to_delete.bytes),
                kept.blobs.to_string(),
                output::bytes(kept.bytes),
            ],
        }
    };
    let header = ["REGION", "TO DELETE", "BYTES", "KEPT", "BYTES"];
    let mut text = output::table(&header, plan.regions.iter().map(row).collect());
    for region in &plan.regions {
        let name = &region.name;
        if let Some(error) = &region.error {
            text += &format!("\n{name}: {error}");
        }
        if let Some(obstacle) = &region.obstacle {
            text += &format!("\n{name}: garbage collection is blocked: {obstacle}");
        }
        for count in &region.stays {
            let reason = describe_keep_reason(&count.why, region.grace_seconds);
            let size = output::bytes(count.bytes);
            text += &format!("\n{name}: {} blob(s) ({size}) kept: {reason}", count.blobs);
        }
    }
    if list_blobs {
        let blobs = plan.regions.iter().flat_map(|region| {
            let row = |blob| blob_row(&region.name, blob);
            region.things.iter().map(row)
        });
        let header = ["REGION", "BLOB", "BYTES", "KEPT", "TIME LEFT", "LINKED BY"];
        text += &format!("\n\n{}", output::table(&header, blobs.collect()));
    }
    text
}

fn render(plan: &GarbagePlan, list_blobs: bool) -> String {
    let text = render_garbage(plan, list_blobs);
    match &plan.paused {
        Some(_) => text + "\ngarbage collection is paused; to resume: roadstead gc resume\n",
        None => {
            text + "\ngarbage collection runs automatically; to run it now: roadstead gc run\nto skip the grace period: roadstead gc run --now\n\
                deleted images keep their blobs while they are in the recycle bin: roadstead recycle-bin list\n"
        }
    }
}

fn blob_row(region: &str, blob: &GarbageThing) -> Vec<String> {
    let time_left = blob.seconds_left.map(output::approximate_duration);
    vec![
        region.to_owned(),
        blob.digest.clone(),
        output::bytes(blob.size),
        blob.stays.clone().unwrap_or_else(|| "no".to_owned()),
        output::or_dash(time_left),
        blob.repository.clone().unwrap_or_default(),
    ]
}

/// Explains the server's code for why a blob is kept. Unknown codes are returned unchanged.
fn describe_keep_reason(reason: &str, grace_seconds: Option<u64>) -> String {
    match reason {
        "grace" => {
            let grace = grace_seconds
                .map(output::approximate_duration)
                .unwrap_or_default();
            format!("added or last referenced less than {grace} ago")
        }
        "linked" => {
            "uploaded, mounted or requested by a client that may still reference them in a push"
                .to_owned()
        }
        "receipt" => {
            "reserved by this region for a push that may be in progress, for up to 15 minutes"
                .to_owned()
        }
        "in-use" => "currently being fetched or sent".to_owned(),
        reason => reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_reason_for_kept_blobs() {
        let plan: GarbagePlan = serde_json::from_value(serde_json::json!({
            "paused": null,
            "regions": [
                {"name": "r1", "node": "n", "error": null, "obstacle": null, "grace_seconds": 86400,
                 "goes": {"blobs": 2, "bytes": 3072}, "more": false,
                 "stays": [{"why": "grace", "blobs": 1, "bytes": 512}],
                 "things": [{"digest": "sha256:ab", "size": 512, "stays": "grace", "seconds_left": 7200,
                             "repository": null}]},
                {"name": "r2", "node": "m", "error": "out of reach", "obstacle": null,
                 "grace_seconds": null, "goes": null, "stays": [], "things": [], "more": false},
            ],
        }))
        .unwrap();
        let text = render(&plan, true);
        for expected in [
            "r1      2            3.0 KiB  1     512 B\n",
            "r2      no response",
            "r1: 1 blob(s) (512 B) kept: added or last referenced less than 24 h ago",
            "r1      sha256:ab  512 B  grace  2 h",
            "r2: out of reach",
        ] {
            assert!(text.contains(expected), "{expected} is not in:\n{text}");
        }
    }
}
