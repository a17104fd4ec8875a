//! `roadstead backup create`: adds a generation, reports it to the cluster, and prunes old ones.
//!
//! A generation is one point-in-time backup: a metadata snapshot and the blobs that it references.
//! Pruning deletes old generations and the blobs that only they reference. A lineage is one history
//! of a cluster; each restore or recovery starts a new one.

use std::cell::RefCell;
use std::num::NonZeroUsize;
use std::time::Duration;

use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use crate::api::endpoints::{GetBackupState, RecordBackup};
use crate::api::types::BackupReport;
use crate::cli::backup::download;
use crate::cli::backup::location::Location;
use crate::cli::backup::report::{location_failure, render_digests};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure, Progress};
use crate::model::oci::Digest;
use crate::node::backup;
use crate::node::backup::{Manifest, Pruned, Store, Writer};
use crate::util::clock::Clock;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    location: Location,
    /// Back up only the metadata, and list the omitted blobs in the backup's blobs.list file
    #[arg(long, visible_alias = "metadata-only")]
    no_blobs: bool,
    /// After a successful backup, keep the newest N generations and delete older ones and unreferenced blobs.
    ///
    /// Incomplete and metadata-only generations never displace the newest N complete ones. Without this option,
    /// nothing is pruned.
    #[arg(long, value_name = "N", value_parser = parse_generation_count)]
    keep: Option<NonZeroUsize>,
}

fn parse_generation_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse()
        .map_err(|_| "must be 1 or more; omit `--keep` to keep all generations")
}

/// The report of `backup create`.
#[derive(Serialize)]
struct CreateReport {
    generation: String,
    #[serde(flatten)]
    manifest: Manifest,
    /// Whether the cluster recorded this backup as its last successful one.
    recorded: bool,
    pruned: Option<Pruned>,
    warnings: Vec<String>,
}

pub async fn run(args: Args, client: Client, format: Format) -> Result<(), Failure> {
    let store = args.location.open()?;
    let state = client.send(GetBackupState {}).await?;
    let stores = state.blob_stores.into_iter();
    let regions: Vec<_> = stores.map(|store| (store.region, store.url)).collect();
    // The backup location must not overlap the storage of any region's blobs.
    let overlap_check = backup::refuse_blob_stores(&store, &regions).await;
    overlap_check.map_err(location_failure)?;

    let listen = |kind| signal(kind).map_err(|error| Failure::failed("listen for signals", &error));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let writer = Writer::open(&store).await.map_err(location_failure)?;
    let interrupted = || Failure::other("the backup was interrupted", download::RETRY_HINT);
    let work = Box::pin(create(&args, &client, &store, &writer, format));
    let result = tokio::select! {
        // `hold` renews this writer's lock on the backup location while the work runs.
        result = writer.hold(work) => result,
        _ = interrupt.recv() => Err(interrupted()),
        _ = terminate.recv() => Err(interrupted()),
    };
    writer.close().await;
    result
}

/// Writes one generation, then records it and prunes old ones unless it lacks blobs that a region has.
async fn create(
    args: &Args,
    client: &Client,
    store: &Store,
    writer: &Writer<'_>,
    format: Format,
) -> Result<(), Failure> {
    let mut progress = Progress::new("backup create");
    let unlocked =
        writer.wait_for_pruning(|| progress.update("waiting for another backup's pruning"));
    unlocked.await.map_err(location_failure)?;
    let started = Clock::System.now();
    let mut draft = download::snapshot(client, writer).await?;
    // The number of missing blobs that are not lost.
    let mut unavailable = 0;
    if !args.no_blobs {
        let lost = RefCell::default();
        let total = draft.manifest.blobs.blobs;
        let copied = writer.copy_blobs(
            &draft,
            async |digest: &Digest| download::blob(client, writer, digest, &lost).await,
            location_failure,
            |done| progress.update(&format!("{done} of {total} blobs")),
        );
        let missing = copied.await?;
        unavailable = missing
            .iter()
            .filter(|it| !lost.borrow().contains(*it))
            .count();
        draft.manifest.lacks_only_lost = !missing.is_empty() && unavailable == 0;
        draft.manifest.missing = missing;
        draft.manifest.with_blobs = true;
    }
    progress.finish();
    let mut created = CreateReport {
        generation: writer.commit(&draft).await.map_err(location_failure)?,
        manifest: draft.manifest.clone(),
        recorded: false,
        pruned: None,
        warnings: Vec::new(),
    };
    if store.directory().is_none() {
        let exposed = if draft.manifest.secrets_key.is_some() {
            "images"
        } else {
            "signing keys"
        };
        created.warnings.push(format!(
            "anyone who can read {store} gets the cluster's {exposed} and password hashes; \
             restrict access to the bucket"
        ));
    }
    if draft.manifest.lacks_only_lost {
        let warning = "the missing blobs are lost, or were only cached; \
                       `roadstead risk` lists the affected images and the next step";
        created.warnings.push(warning.to_owned());
    }
    let result = match unavailable {
        0 => {
            let elapsed = Clock::System.now().saturating_sub(started);
            record_backup(client, elapsed, &mut created).await;
            prune(writer, args.keep, &mut created).await
        }
        missing => Err(Failure::other(
            format!(
                "failed to back up {missing} blob(s) that no reachable region could provide; images that reference them are incomplete"
            ),
            "bring back the regions that `roadstead status` reports as down or awaited, then back up to the same location again; only the missing blobs are downloaded",
        )),
    };
    let incomplete = render_digests("incomplete cached image", &draft.incomplete_images);
    format.show(&created, |report| render(report, store, args) + &incomplete)?;
    result
}

/// Reports the backup to the cluster. The backup is usable even if this fails.
async fn record_backup(client: &Client, elapsed: Duration, created: &mut CreateReport) {
    let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    let body = BackupReport {
        age_ms: elapsed_ms.saturating_add(created.manifest.staleness_ms.unwrap_or_default()),
        with_blobs: created.manifest.with_blobs,
    };
    match client.send(RecordBackup { body }).await {
        Ok(_) => created.recorded = true,
        Err(failure) => created.warnings.push(format!(
            "the cluster did not record this backup for `status` and metrics: {}",
            failure.body().error.message
        )),
    }
}

/// Prunes all but the newest `keep` generations, and adds the result to `created`.
async fn prune(
    writer: &Writer<'_>,
    keep: Option<NonZeroUsize>,
    created: &mut CreateReport,
) -> Result<(), Failure> {
    let Some(keep) = keep else {
        return Ok(());
    };
    // An isolated region's snapshot can be older than the generations that it would displace.
    if created.manifest.staleness_ms.is_some() {
        let skipped = "pruning was skipped, because this backup may be stale";
        created.warnings.push(skipped.to_owned());
        return Ok(());
    }
    let pruned = writer.prune(keep, &created.manifest.lineage).await;
    created.pruned = pruned.map_err(|error| {
        Failure::other(
            format!(
                "the backup succeeded, but pruning failed: {}",
                crate::client::error_chain(&error)
            ),
            "fix the cause, or delete the directory of an unreadable generation; the next backup \
             with `--keep` prunes again",
        )
    })?;
    match created.pruned.as_ref().map(|pruned| pruned.other_lineages) {
        Some(0) => {}
        Some(count) => created.warnings.push(format!(
            "`--keep` does not prune the {count} generation(s) of other lineages; delete their \
             directories when you no longer need them"
        )),
        None => created.warnings.push(
            "pruning was skipped, because another backup is running or was killed in the last 5 \
             minutes"
                .to_owned(),
        ),
    }
    Ok(())
}

fn render(created: &CreateReport, store: &Store, args: &Args) -> String {
    let manifest = &created.manifest;
    let mut text = format!(
        "backup at log index {} written to {store}\ngeneration  {}\nmetadata    {}\nblobs       {} ({})\n",
        manifest.index,
        created.generation,
        output::bytes(manifest.metadata.bytes),
        manifest.blobs.blobs,
        output::bytes(manifest.blobs.bytes),
    );
    if let Some(pruned) = &created.pruned {
        text += &format!(
            "pruned      {} generation(s), {} blob(s) ({})\n",
            pruned.generations.len(),
            pruned.blobs.blobs,
            output::bytes(pruned.blobs.bytes),
        );
    }
    if !manifest.with_blobs {
        text += "blobs are not included: blobs.list records the path of each one under blobs/\n";
    }
    text += &output::staleness_warning(manifest.staleness_ms);
    text += &render_digests("missing", &manifest.missing);
    text += &match &manifest.secrets_key {
        Some(key) => format!(
            "the backup's secrets are encrypted with key {key}: keep that key, apart from the backup\n\
             a restore needs the node's secrets.key_file, or else the file secrets-key in its data directory\n"
        ),
        None => "the backup contains cluster secrets: protect it like a private key\n".to_owned(),
    };
    for warning in &created.warnings {
        text += &format!("warning: {warning}\n");
    }
    let location = args.location.arguments();
    text + &format!("to verify it: roadstead backup verify {location}\n")
}
