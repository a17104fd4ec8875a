//! Formats a scrub report as a table with one row per region, followed by per-region notes.
//!
//! A scrub is an integrity check. Each run of it, called a pass, re-reads all of a region's blobs.
//! Passes are numbered. A damaged replica is `waiting` until it is repaired (`healed`) or found to
//! be unneeded (`dropped`). A blob is `lost` if no region has an intact replica. `mended` counts
//! rebuilt checksums.

use crate::api::types::{LostBlob, RegionScrub, ScrubPass, ScrubReport};
use crate::cli::output;

pub fn render(report: &ScrubReport) -> String {
    let header = [
        "REGION",
        "STATUS",
        "READ",
        "CORRUPT",
        "MISSING",
        "REPAIRED",
        "DROPPED",
        "WAITING",
        "LOST",
        "LAST COMPLETED",
    ];
    let mut text = output::table(&header, report.regions.iter().map(row).collect());
    for region in &report.regions {
        for line in region_notes(region) {
            text += &format!("\n{}: {line}", region.name);
        }
    }
    let is_any_lost = report.regions.iter().any(|region| region.lost > 0);
    let is_any_running = report.regions.iter().any(|region| region.running.is_some());
    match (is_any_lost, is_any_running) {
        (true, _) => text + "\nto restore a lost blob: import its image from another source\n",
        (false, true) => text + "\n",
        (false, false) => text + "\nto run an integrity check now: roadstead scrub run\n",
    }
}

fn row(region: &RegionScrub) -> Vec<String> {
    if region.error.is_some() {
        return vec![region.name.clone(), "no response".to_owned()];
    }
    // Show the counts of the running pass, or of the last one if none is running.
    let pass = region.running.as_ref().or(region.last.as_ref());
    let status = match &region.running {
        Some(pass) => format!("{} %", pass.percent),
        None => "idle".to_owned(),
    };
    let count = |count: fn(&ScrubPass) -> u64| pass.map_or(0, count).to_string();
    let last = region.last.as_ref().and_then(|last| last.ended_ms);
    vec![
        region.name.clone(),
        status,
        output::or_dash(pass.map(amount_read)),
        count(|pass| pass.corrupt),
        count(|pass| pass.missing),
        count(|pass| pass.healed),
        count(|pass| pass.dropped),
        region.waiting.to_string(),
        region.lost.to_string(),
        last.map_or_else(|| "never".to_owned(), output::time),
    ]
}

/// Formats the files and bytes that a pass has read, with the totals while it is running.
fn amount_read(pass: &ScrubPass) -> String {
    let bytes_read = output::bytes(pass.bytes);
    match pass.ended_ms {
        Some(_) => format!("{} files, {bytes_read}", pass.files),
        None => format!(
            "{} of {} files, {bytes_read} of {}",
            pass.files,
            pass.files_all,
            output::bytes(pass.bytes_all)
        ),
    }
}

/// Returns the lines that are printed for a region below the table.
fn region_notes(region: &RegionScrub) -> Vec<String> {
    let mut lines: Vec<String> = region.error.iter().cloned().collect();
    if let Some(pass) = &region.running {
        let rate = match pass.bytes_per_second {
            0 => "no rate limit".to_owned(),
            rate => format!("limited to {}/s", output::bytes(rate)),
        };
        lines.push(format!(
            "running since {}, {rate}",
            output::time(pass.began_ms)
        ));
    }
    if let Some(pass) = region.running.as_ref().or(region.last.as_ref()) {
        if pass.mended > 0 {
            lines.push(format!(
                "rebuilt missing or damaged checksums for {} blob(s)",
                pass.mended
            ));
        }
        if pass.unread > 0 {
            lines.push(format!(
                "{} unreadable file(s) left in place; see the log for details",
                pass.unread
            ));
        }
    }
    if let Some(seconds) = region.next_in_seconds {
        lines.push(format!(
            "the next scheduled check starts in {}",
            output::approximate_duration(seconds)
        ));
    }
    if region.quarantine_files > 0 {
        lines.push(format!(
            "{} corrupt replica(s) ({}) in quarantine",
            region.quarantine_files,
            output::bytes(region.quarantine_bytes)
        ));
    }
    lines.extend(region.lost_blobs.iter().map(describe_lost_blob));
    if region.lost > region.lost_blobs.len() as u64 {
        let more = region.lost - region.lost_blobs.len() as u64;
        lines.push(format!("lost: {more} more blob(s)"));
    }
    lines
}

fn describe_lost_blob(blob: &LostBlob) -> String {
    let quarantine_note = if blob.quarantined {
        ", corrupt replica in quarantine"
    } else {
        ""
    };
    let more = if blob.more_images { ", …" } else { "" };
    format!(
        "lost: {} ({}{quarantine_note}), needed by {}{more}",
        blob.digest,
        output::bytes(blob.size),
        blob.images.join(", ")
    )
}
