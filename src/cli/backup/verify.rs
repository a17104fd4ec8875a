//! `roadstead backup verify`: checks one generation against its digests.
//!
//! A generation is one point-in-time backup: a metadata snapshot and the blobs that it references.
//! In the result, `named` counts the referenced blobs, `good` counts the intact ones, and `bad`
//! lists the corrupt ones.

use serde::Serialize;

use crate::cli::backup::location::Location;
use crate::cli::backup::report::{location_failure, render_digests};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Failure, Progress};
use crate::node::backup;
use crate::node::backup::Verified;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    location: Location,
    /// Verify this generation from `backup list` instead of the newest
    #[arg(long, value_name = "ID")]
    generation: Option<String>,
}

#[derive(Serialize)]
struct Report<'a> {
    generation: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    secrets_key: Option<&'a String>,
    #[serde(flatten)]
    found: &'a Verified,
}

pub async fn run(args: Args, format: Format) -> Result<(), Failure> {
    let store = args.location.open()?;
    let generation = backup::select_generation(&store, args.generation.as_deref()).await;
    let generation = generation.map_err(location_failure)?;
    let mut progress = Progress::new("backup verify");
    let verified = backup::verify_generation(&store, &generation, |partial| {
        progress.update(&format!("{} blobs read", partial.named.blobs));
    });
    let verified = verified.await;
    progress.finish();
    let (found, corruption_recorded) = verified.map_err(location_failure)?;
    let report = Report {
        generation: &generation.id,
        secrets_key: generation.secrets_key(),
        found: &found,
    };
    format.show(&report, render)?;
    let next_step = if corruption_recorded {
        "back up to the same location again, without `--no-blobs`, to replace the blobs that the cluster still has"
    } else {
        "the location is not writable, so delete the corrupt blobs from its blobs/ directory, then back up to it again"
    };
    let is_lost = |blob: &String| {
        generation.lacks_only_lost()
            && generation
                .manifest
                .as_ref()
                .is_ok_and(|it| it.missing.binary_search(blob).is_ok())
    };
    match found.bad.len() + found.missing.iter().filter(|it| !is_lost(it)).count() {
        0 => Ok(()),
        count => Err(Failure::other(
            format!("the backup has {count} missing or corrupt blob(s)"),
            next_step,
        )),
    }
}

fn render(report: &Report<'_>) -> String {
    let verified = report.found;
    let mut text = format!(
        "generation {}\nmetadata is intact (log index {})\nreferenced blobs  {} ({})\nintact blobs      {} ({})\n",
        report.generation,
        verified.index,
        verified.named.blobs,
        output::bytes(verified.named.bytes),
        verified.good.blobs,
        output::bytes(verified.good.bytes),
    );
    text.extend(
        report
            .secrets_key
            .map(|key| format!("a restore needs the secrets key {key}\n")),
    );
    for (label, digests) in [("missing", &verified.missing), ("corrupt", &verified.bad)] {
        text += &render_digests(label, digests);
    }
    text + &render_digests("incomplete cached image", &verified.incomplete)
}
