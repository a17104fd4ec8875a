//! Formats the progress and the final report of an import or export.
//!
//! `Counts` holds the counters and per-image results that a running transfer updates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::cli::output;
use crate::client::{Failure, Progress};
use crate::net::remote::RemoteError;
use crate::transfer::{Counts, Difference, TransferError};
use crate::util::terminal::escape_line;

/// The number of differences and skipped images shown in table output. JSON output has more.
const MAX_LISTED: usize = 20;

/// Reads one of the counters in [`Counts`].
pub(super) fn count(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Converts an error that aborted a transfer into a failure with a suitable next step.
pub(super) fn transfer_failure(error: &TransferError, counts: &Counts) -> Failure {
    if let TransferError::Remote(RemoteError::Tls(..)) = error {
        let next_step = "for a private CA, pass its certificate with `--registry-cacert FILE`; for a registry without TLS, use http://";
        return Failure::other(error.to_string(), next_step);
    }
    if error.is_invalid_proxy() {
        return Failure::other(error.to_string(), "correct or unset the variable");
    }
    if let TransferError::IndexNotWritten(..) = error {
        let next_step = "check the free space and the permissions of the directory, then run the same command again";
        return Failure::other(error.to_string(), next_step);
    }
    let synced = counts.completed();
    if error.is_outage() {
        Failure::other(
            format!("{error}; images synced so far: {synced}"),
            "run the same command again later to resume",
        )
    } else {
        Failure::other(
            error.to_string(),
            "check the login; if the registry has no catalog, specify one repository as HOST/NAME, or list several in a file with `--repositories`",
        )
    }
}

/// Updates the progress line. An estimate of the time left appears once all images are listed.
pub(super) fn update_progress(progress: &mut Progress, counts: &Counts) {
    let done = counts.completed() + count(&counts.different) + count(&counts.skipped);
    let (found, bytes) = (count(&counts.found), output::bytes(count(&counts.bytes)));
    if let Some(error) = counts.retry_reason() {
        progress.update(&format!("{done} of {found} images, retrying: {error}"));
    } else if counts.are_all_found.load(Ordering::Relaxed) {
        let message = format!("{done} of {found} images, {bytes}");
        progress.update_with_eta(found.saturating_sub(done), &message);
    } else {
        progress.update(&format!("{done} of at least {found} images, {bytes}"));
    }
}

/// The result of one transfer run. This is also the command's JSON output.
#[derive(Debug, serde::Serialize)]
pub struct Report {
    is_dry_run: bool,
    repositories: u64,
    pub images: u64,
    /// The number of images that were already up to date.
    same: u64,
    copied: u64,
    bytes: u64,
    /// The part of `bytes` that was linked instead of copied, and so uses no additional disk space.
    linked: u64,
    /// The number of images that still differ between the source and the target.
    pub different: u64,
    /// The first 1,000 differences.
    differences: Vec<Difference>,
    /// The number of tags that were not overwritten because they changed at the target.
    conflicts: u64,
    pub skipped: u64,
    /// The first 1,000 skipped images, each with the reason.
    skipped_images: BTreeMap<String, String>,
    /// The first 1,000 images that list platforms which the source lacks, each with those platforms.
    absent_platforms: BTreeMap<String, BTreeSet<String>>,
}

impl Report {
    pub fn from_counts(counts: &Counts, is_dry_run: bool) -> Report {
        Report {
            is_dry_run,
            repositories: count(&counts.repositories),
            images: count(&counts.found),
            same: count(&counts.same),
            copied: count(&counts.copied),
            bytes: count(&counts.bytes),
            linked: count(&counts.linked),
            different: count(&counts.different),
            differences: counts.differences(),
            conflicts: count(&counts.conflicts),
            skipped: count(&counts.skipped),
            skipped_images: counts.skip_reasons(),
            absent_platforms: counts.absent_platforms(),
        }
    }

    /// Returns the command's result. Differences are a failure, except in a dry run.
    pub fn outcome(&self) -> Result<(), Failure> {
        if self.is_dry_run {
            Ok(())
        } else {
            self.ensure_no_differences()
        }
    }

    /// Fails if any image differs between the source and the target.
    pub fn ensure_no_differences(&self) -> Result<(), Failure> {
        match self.different {
            0 => Ok(()),
            different => Err(Failure::other(
                format!("found {different} difference(s) between the source and the target"),
                if self.conflicts > 0 {
                    "fix any errors and run the command again; `--overwrite` replaces the tags that conflict"
                } else {
                    "fix the errors and run the command again; only missing content is copied"
                },
            )),
        }
    }
}

pub fn render(report: &Report) -> String {
    let Report {
        repositories,
        images,
        same,
        copied,
        different,
        ..
    } = report;
    let mut text = format!("{images} image(s) in {repositories} repo(s): {same} up to date");
    if !report.is_dry_run {
        let linked = match report.linked {
            0 => String::new(),
            linked => format!(", {} linked", output::bytes(linked)),
        };
        let bytes = output::bytes(report.bytes);
        text.push_str(&format!(", {copied} copied ({bytes}{linked})"));
    }
    if report.skipped > 0 {
        text.push_str(&format!(", {} skipped", report.skipped));
    }
    text.push_str(&format!(", {different} different\n"));
    for (image, reason) in report.skipped_images.iter().take(MAX_LISTED) {
        text.push_str(&escape_line(&format!("skipped {image}: {reason}")));
        text.push('\n');
    }
    for (image, platforms) in report.absent_platforms.iter().take(MAX_LISTED) {
        let platforms = Vec::from_iter(platforms.iter().map(String::as_str)).join(", ");
        let warning = format!("warning: {image} lacks {platforms}, which the source does not have");
        text.push_str(&escape_line(&warning));
        text.push('\n');
    }
    if *repositories == 0 {
        text.push_str(
            "no repositories were found: check the filters and credentials; a registry lists only \
             the repositories that you can access\n",
        );
    } else if *images == 0 {
        text.push_str("no image was selected: check the filters\n");
    }
    if !report.differences.is_empty() {
        let short = |digest: &String| digest.chars().take(19).collect::<String>();
        let listed = report.differences.len().min(MAX_LISTED);
        text.push('\n');
        text += &output::Columns::of(&report.differences[..listed])
            .column("IMAGE", |difference| &difference.image)
            .optional("SOURCE", |difference| difference.source.as_ref().map(short))
            .optional("TARGET", |difference| difference.target.as_ref().map(short))
            .column("REASON", |difference| &difference.why)
            .render();
    }
    if report.skipped.max(*different) > MAX_LISTED as u64
        || report.absent_platforms.len() > MAX_LISTED
    {
        text.push_str("… use `-o json` to list more\n");
    }
    if report.conflicts > 0 {
        text.push_str(&format!(
            "\nConflicts: {}. These tags may have been moved at the target since the last sync, \
             so they were kept.\nSync in the other direction, or replace them with \
             `--overwrite --only REPOSITORY:TAG`.\n",
            report.conflicts
        ));
    }
    text
}
