//! `roadstead backup restore`: restores a backup into an empty data directory.
//!
//! The restored node becomes the first node of a new lineage (cluster history).
//!
//! A generation is one point-in-time backup: a metadata snapshot and the blobs that it references.
//! A backup location can hold several.

use std::path::{Path, PathBuf};

use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use crate::blobs::Backend;
use crate::cli::backup::location::Location;
use crate::cli::backup::report::{
    failure, location_failure, render_digests, render_images, render_precautions,
};
use crate::cli::output::Format;
use crate::cli::{config, output};
use crate::client::{Failure, Progress, error_chain};
use crate::model::topology::RegionName;
use crate::net::certs::{FileError, write_private};
use crate::node;
use crate::node::Keyring;
use crate::node::backup;
use crate::node::backup::{Keys, Restored};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    location: Location,
    /// Restore this generation from `backup list` instead of the newest
    #[arg(long, value_name = "ID")]
    generation: Option<String>,
    /// Take the data directory, region, peer address, key file and blob directory from this node configuration
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set the region of the restored node
    #[arg(long, required_unless_present = "config")]
    region: Option<RegionName>,
    /// Set the address that other regions use to reach the restored node
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "config")]
    peer_advertise: Option<String>,
    /// Read the key of an encrypted backup from this file, which the node needs as secrets.key_file
    #[arg(long, value_name = "FILE", env = "ROADSTEAD_SECRETS__KEY_FILE")]
    key_file: Option<PathBuf>,
    /// Restore an encrypted backup whose key is lost: discard its secrets, and list those to enter again.
    /// Has no effect if `--key-file` has the key
    #[arg(long)]
    without_key: bool,
}

#[derive(Serialize)]
struct Report {
    generation: String,
    /// False if the generation was created with `--no-blobs`.
    with_blobs: bool,
    /// The ID of the key that the restored node needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    secrets_key: Option<String>,
    /// Where the key file was copied for the restored node.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_copy: Option<PathBuf>,
    /// With `--without-key`, the credentials that must be entered again.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost_credentials: Option<Vec<String>>,
    #[serde(flatten)]
    restored: Restored,
}

pub async fn run(
    mut args: Args,
    mut data_dir: Option<PathBuf>,
    format: Format,
) -> Result<(), Failure> {
    let (mut blob_dir, mut key_copy) = (None, None);
    if let Some(path) = &args.config {
        let config = config::read(path)?;
        if !config.role.stores_blobs() {
            return Err(Failure::refused(
                format!("a {} stores no blobs", config.role),
                "restore on the server of a voter",
            ));
        }
        // A node without a configured key file looks for the key in its data directory.
        let is_for_own_dir = data_dir.as_ref().is_none_or(|dir| *dir == config.data_dir);
        if config.secrets_key_file.is_none() && is_for_own_dir {
            key_copy = Some(config.default_key_file());
        }
        let listen = Some(config.peer_listen)
            .filter(|it| !it.ip().is_unspecified())
            .map(|it| it.to_string());
        args.peer_advertise = args.peer_advertise.or(config.peer_advertise).or(listen);
        args.region = args.region.or(config.region);
        args.key_file = args.key_file.or(config.secrets_key_file);
        data_dir.get_or_insert(config.data_dir);
        if let Some(Backend::Directory(dir)) = config.store {
            blob_dir = Some(dir);
        }
    }
    let (Some(region), Some(peer)) = (args.region, args.peer_advertise) else {
        return Err(Failure::refused(
            "the configuration lacks node.region or peer.advertise",
            "pass `--region` and `--peer-advertise`",
        ));
    };
    let Some(data_dir) = data_dir else {
        return Err(Failure::refused(
            "no data directory specified",
            "specify an empty directory with `--data-dir DIR`",
        ));
    };
    if peer.rsplit_once(':').is_none() {
        return Err(Failure::refused(
            format!("invalid address {peer:?}"),
            "pass `--peer-advertise HOST:PORT` with the address that other regions use to reach the node",
        ));
    }
    let store = args.location.open()?;
    let generation = backup::select_generation(&store, args.generation.as_deref()).await;
    let generation = generation.map_err(location_failure)?;
    backup::refuse_backup_as_data_dir(&data_dir).map_err(location_failure)?;
    let keys = match Keyring::open(args.key_file.as_deref()) {
        // Otherwise, an option that was left in a script would discard the secrets needlessly.
        Ok(keyring)
            if !args.without_key
                || generation
                    .secrets_key()
                    .is_some_and(|id| keyring.require(id).is_ok()) =>
        {
            Keys::Available(keyring)
        }
        Err(error) if !args.without_key => {
            return Err(Failure::refused(error.to_string(), "correct `--key-file`"));
        }
        _ => Keys::Lost,
    };
    let is_key_lost = matches!(keys, Keys::Lost);
    let key_copy = key_copy.filter(|_| !is_key_lost && generation.secrets_key().is_some());
    let mut progress = Progress::new("backup restore");
    let options = backup::Restore {
        data_dir: &data_dir,
        region,
        peer,
    };
    let restored = backup::restore(&store, &generation, options, keys, |blobs, bytes| {
        progress.update(&format!("{blobs} blobs ({})", output::bytes(bytes)));
    });
    let restored = with_data_dir(&data_dir, async {
        if let Some(dir) = &blob_dir {
            backup::use_blob_dir(&data_dir, dir)?;
        }
        let restored = restored.await?;
        if let Some((from, to)) = args.key_file.as_ref().zip(key_copy.as_ref()) {
            let key = std::fs::read(from).map_err(|source| FileError::Read {
                path: from.clone(),
                source,
            })?;
            write_private(to, &key)?;
        }
        Ok(restored)
    })
    .await;
    progress.finish();
    let (restored, lost) = restored?;
    let report = Report {
        restored,
        key_copy,
        secrets_key: generation.secrets_key().cloned().filter(|_| !is_key_lost),
        lost_credentials: is_key_lost.then_some(lost),
        with_blobs: generation
            .manifest
            .is_ok_and(|manifest| manifest.with_blobs),
        generation: generation.id,
    };
    let data_dir_text = data_dir.display().to_string();
    format.show(&report, |report| render(report, &data_dir_text))
}

/// Runs `work`, or drops it on a signal to stop, so that its temporary files can be deleted.
pub async fn unless_interrupted<T>(
    work: impl Future<Output = Result<T, backup::Error>>,
) -> Result<T, Failure> {
    let listen = |kind| signal(kind).map_err(|error| Failure::failed("listen for signals", &error));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        result = Box::pin(work) => return result.map_err(|error| failure(&error)),
    }
    Err(Failure::other(
        "the command was interrupted",
        "run it again; a restore first needs an empty data directory",
    ))
}

/// Runs `work` while no node can use the data directory. Afterward, even if it failed, deletes its
/// temporary copies of the metadata, and gives the files that it created as root to the directory's
/// owner.
pub async fn with_data_dir<T>(
    data_dir: &Path,
    work: impl Future<Output = Result<T, backup::Error>>,
) -> Result<T, Failure> {
    let _lock = node::lock_data_dir(data_dir)
        .map_err(|error| Failure::refused(error_chain(&error), error.next_step()))?;
    let result = unless_interrupted(work).await;
    let deleted = backup::delete_leftovers(data_dir);
    let given = backup::give_to_owner(data_dir);
    let value = result?;
    deleted.map_err(|error| {
        Failure::file("delete the temporary files in", data_dir, &error)
            .with_next_step("the command is otherwise complete; delete the `*.part` directories")
    })?;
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
        text += "to adopt them, stop the old cluster, set `blobs.store` to that region's bucket prefix (or move its blob directory here), and start once with `adopt_blobs = true` under [node] (`--adopt-blobs`)\n";
        text += "if no old blobs survive, restore a generation that `roadstead backup list` shows as `complete`, with `--generation ID`\n";
    } else {
        text += &render_images(list);
        if list.incomplete > 0 {
            text +=
                "another generation may contain the missing blobs; see `roadstead backup list`\n";
        }
        text += "the blobs are on local disk; to use a bucket, set `blobs.store` to a new, empty prefix, and the node uploads them after it starts\n";
    }
    text += "warning: the backup knows of no later revocation, so secrets, passwords and grants that were revoked since are valid again, including the one in cluster.admin_token_file; revoke them again, and repeat any later `roadstead image block`\n";
    if let Some(path) = &report.key_copy {
        text += &format!("the key file was copied to {}\n", path.display());
    } else if let Some(key) = &report.secrets_key {
        text += &format!("set secrets.key_file on every node to a file with key {key}\n");
    }
    if let Some(lost) = &report.lost_credentials {
        text += "the secrets were discarded: the node creates new signing keys, so users must log in again\n";
        text.extend(
            lost.iter()
                .map(|credential| format!("enter again: {credential}\n")),
        );
        text += "replication rules with a password are paused, and upstreams are used without a login\n";
        text += "the cluster is no longer encrypted; run `roadstead secrets encrypt` with a new key before you enter credentials\n";
    }
    text + &format!(
        "next: start the node of {}, then start the other regions with empty data directories; without cluster.regions, run `roadstead region add` for each\n{}",
        restored.region,
        render_precautions(&restored.precautions)
    )
}
