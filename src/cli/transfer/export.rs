//! `roadstead export`: copies images from the cluster to a registry, a directory or an archive.
//!
//! `Counts` holds the counters and per-image results that a running transfer updates. A difference
//! is an image that does not match between source and target after the run.

use std::path::Path;
use std::sync::Arc;

use crate::cli::output::Format;
use crate::cli::transfer::location::{Location, is_archive, parse_location};
use crate::cli::transfer::options::TransferOptions;
use crate::client::{Client, Failure, Progress};
use crate::transfer::{Counts, Source, Target, Transfer, pack};
use crate::util::tasks::blocking;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    roadstead export partner.example.com/from-us --only 'team/*'\n  \
    roadstead export ./images --only team/app:v1\n  \
    roadstead export images.tar --label stage=release")]
pub struct Export {
    /// Target registry (HOST or HOST/PREFIX), directory or .tar archive
    target: String,
    #[command(flatten)]
    pub(super) options: TransferOptions,
}

pub async fn export(args: Export, client: Client, format: Format) -> Result<(), Failure> {
    let name = format!("export {}", parse_location(&args.target)?);
    let pass = async |counts: &Arc<Counts>| args.run_once(&client, counts).await;
    args.options
        .run_on_schedule(&client, &name, format, pass)
        .await
}

impl Export {
    /// Runs the export once, and records its results in `counts`.
    pub(super) async fn run_once(
        &self,
        client: &Client,
        counts: &Arc<Counts>,
    ) -> Result<(), Failure> {
        let (target, prefix) = match parse_location(&self.target)? {
            Location::Path(path) if is_archive(&path) => {
                return self.export_archive(client, counts, &path).await;
            }
            Location::Path(path) => (Target::directory(&path), String::new()),
            Location::Bucket(address) => {
                let message = format!("{address}: exporting to a bucket is not supported");
                return Err(Failure::refused(
                    message,
                    "export to a directory, then copy the directory to the bucket",
                ));
            }
            Location::Registry(address, prefix) => {
                // Requesting push access creates the repository on Quay, which a dry run must not
                // do.
                let remote = self
                    .options
                    .connect_remote(&address)?
                    .for_push(!self.options.dry_run);
                (Target::registry(vec![remote]), prefix)
            }
        };
        self.copy(client, counts, target, &prefix).await
    }

    async fn copy(
        &self,
        client: &Client,
        counts: &Arc<Counts>,
        target: Target,
        prefix: &str,
    ) -> Result<(), Failure> {
        let (source, options) = (Source::registry(client.registries()?), &self.options);
        let transfer = Transfer::new(source, target, options.selection(prefix)?, counts.clone());
        let transfer = transfer.only_comparing(options.dry_run);
        options
            .copy(transfer, counts, &mut Progress::new("export"))
            .await?;
        options.report_unmatched(counts);
        Ok(())
    }

    /// Exports to OCI layouts in a temporary directory next to `file`, then packs them into the
    /// archive. The archive is written only if the export found no errors or differences.
    async fn export_archive(
        &self,
        client: &Client,
        counts: &Arc<Counts>,
        file: &Path,
    ) -> Result<(), Failure> {
        if file.exists() && !self.options.overwrite {
            let message = format!("{} already exists", file.display());
            return Err(Failure::refused(
                message,
                "choose another file name, or pass `--overwrite`",
            ));
        }
        let staging_dir = file.with_extension(format!("parts-{:08x}", rand::random::<u32>()));
        let mut result = self
            .copy(client, counts, Target::directory(&staging_dir), "")
            .await;
        if result.is_ok() && counts.differences().is_empty() {
            if counts.completed() == 0 {
                if let Some((image, reason)) = counts.skip_reasons().pop_first() {
                    return Err(Failure::other(
                        format!(
                            "{} was not written: every selected image was skipped ({image}: {reason})",
                            file.display()
                        ),
                        "pull all platforms, wait until `roadstead image where` shows a complete copy, and export again",
                    ));
                }
                let message = format!(
                    "{} was not written: no images were selected",
                    file.display()
                );
                return Err(Failure::other(
                    message,
                    "check the filters and your account's pull permissions",
                ));
            }
            let (dir, to) = (staging_dir.clone(), file.to_owned());
            let packed = blocking(move || pack(&dir, &to)).await;
            result = packed.map_err(|error| Failure::file("write", file, &error));
        }
        // The directory does not exist if nothing was copied.
        let _ = std::fs::remove_dir_all(staging_dir);
        result
    }
}
