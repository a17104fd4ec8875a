//! `roadstead backup restore`: restores a backup into an empty data directory.
//!
//! The restored node becomes the first node of a new lineage (cluster history).
//!
//! A generation is one point-in-time backup: a metadata snapshot and the blobs that it references.
//! A backup location can hold several.

use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::cli::backup::location::Location;
use crate::cli::backup::report::{failure, location_failure, render_digests, render_images};
use crate::cli::output;
use crate::cli::output::{Failure, Format, Progress, error_chain};
use crate::model::topology::RegionName;
use crate::node;
use crate::node::backup;
use crate::node::backup::Restored;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    location: Location,
    /// Restore this generation from `backup list` instead of the newest
    #[arg(long, value_name = "ID")]
    generation: Option<String>,
    /// Set the region of the restored node
    #[arg(long)]
    region: RegionName,
    /// Set the address that other regions use to reach the restored node
    #[arg(long, value_name = "HOST:PORT")]
    peer_advertise: String,
}

#[derive(Serialize)]
struct Report {
    generation: String,
    /// False if the generation was created with `--no-blobs`.
    with_blobs: bool,
    #[serde(flatten)]
    restored: Restored,
}

pub async fn run(args: Args, data_dir: Option<PathBuf>, format: Format) -> Result<(), Failure> {
    let Some(data_dir) = data_dir else {
        return Err(Failure::refused(
            "no data directory specified",
            "specify an empty directory with `--data-dir DIR`",
        ));
    };
    if args.peer_advertise.rsplit_once(':').is_none() {
        return Err(Failure::refused(
            format!("invalid address {:?}", args.peer_advertise),
            "pass `--peer-advertise HOST:PORT` with the address that other regions use to reach the node",
        ));
    }
    let store = args.location.open()?;
    let generation = backup::select_generation(&store, args.generation.as_deref()).await;
    let generation = generation.map_err(location_failure)?;
    backup::refuse_backup_as_data_dir(&data_dir).map_err(location_failure)?;
    let mut progress = Progress::new("backup restore");
    let options = backup::Restore {
        backup: args.location.location.as_ref(),
        data_dir: &data_dir,
        region: args.region,
        peer: args.peer_advertise,
    };
    let restored = backup::restore_generation(&store, &generation, options, |blobs, bytes| {
        progress.update(&format!("{blobs} blobs ({})", output::bytes(bytes)));
    });
    let restored = with_data_dir(&data_dir, restored).await;
    progress.finish();
    let report = Report {
        restored: restored?,
        with_blobs: generation
            .manifest
            .is_ok_and(|manifest| manifest.with_blobs),
        generation: generation.id,
    };
    let data_dir_text = data_dir.display().to_string();
    format.show(&report, |report| render(report, &data_dir_text))
}

/// Runs `work` while no node can use the data directory. Afterward, even if it failed, gives the
/// files that it created as root to the directory's owner.
pub async fn with_data_dir<T>(
    data_dir: &Path,
    work: impl Future<Output = Result<T, backup::Error>>,
) -> Result<T, Failure> {
    let _lock = node::lock_data_dir(data_dir)
        .map_err(|error| Failure::refused(error_chain(&error), error.next_step()))?;
    let result = work.await.map_err(|error| failure(&error));
    let given = backup::give_to_owner(data_dir);
    let value = result?;
    given.map_err(|error| {
        Failure::file("change the owner of the new files in", data_dir, &error).with_next_step(
            "the command is otherwise complete; use `chown -R` before you start the node",
        )
    })?;
    Ok(value)
}

fn render(report: &Report, data_dir: &str) -> String {
    let restored = &report.restored;
    let taken = output::time(restored.taken_at_ms);
    let mut text = format!(
        "restored to {data_dir} as node {} in region {}, the first node of lineage {}\ngeneration {} at log index {}, taken {taken} UTC\nblobs  {} ({})\n",
        restored.node,
        restored.region,
        restored.lineage,
        report.generation,
        restored.index,
        restored.blobs,
        output::bytes(restored.bytes),
    );
    text += &render_digests("skipped corrupt blob", &restored.bad);
    let list = &restored.images;
    if !report.with_blobs && list.incomplete > 0 {
        text += &format!(
            "this backup contains only metadata (`--no-blobs`), so {} image(s) need the blobs of an old region\nthe full list is in {}\n",
            list.incomplete, list.list
        );
        text += "to adopt them, stop the old cluster, set `blobs.store` to that region's bucket prefix (or move its blob directory here), and start once with `--adopt-blobs`\n";
        text += "if no old blobs survive, restore a generation that `roadstead backup list` shows as `complete`, with `--generation ID`\n";
    } else {
        text += &render_images(list);
        if list.incomplete > 0 {
            text +=
                "another generation may contain the missing blobs; see `roadstead backup list`\n";
        }
        text += "the blobs are on local disk; to use a bucket, set `blobs.store` to a new, empty prefix, and the node uploads them after it starts\n";
    }
    text + &format!(
        "next: roadstead serve --region {} --data-dir {data_dir} …, then `roadstead region add` for each additional region\ngarbage collection is paused until you run `roadstead gc resume`\nwebhooks, and replication rules other than overwriting exports, run as soon as the node starts\n",
        restored.region
    )
}
