//! `roadstead import finish`: completes a migration from another registry.
//!
//! The command copies the remaining images, then reads both sides again and compares them. The
//! upstream that points to the old registry is removed only if that verification succeeds.
//!
//! During a migration, the old registry can be an open upstream: this cluster fetches missing
//! images from it on demand, and also accepts pushes to the same repositories. The `proof` maps
//! each verified tag to its digest. `Counts` holds the counters and per-image results that a
//! running transfer updates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::api::endpoints::{DeleteUpstream, ListUpstreams};
use crate::cli::output::Format;
use crate::cli::transfer::import::ImportArgs;
use crate::cli::transfer::location::Location;
use crate::cli::transfer::report::{Report, render, transfer_failure};
use crate::client::{Client, Failure};
use crate::model::oci::Digest;
use crate::net::remote::Login;
use crate::transfer::{Counts, Source, Target, Transfer};
use crate::util::durability::sync_parent;

/// The number of local-only tags shown in table output. JSON output lists all of them.
const MAX_LISTED_TAGS: usize = 5;

#[derive(Debug, clap::Args)]
#[command(mut_arg("every", |every| every.hide(true)), mut_arg("cron", |cron| cron.hide(true)))]
#[command(mut_arg("only_new", |only_new| only_new.hide(true)))]
pub(super) struct Finish {
    #[command(flatten)]
    pub import_args: ImportArgs,
    /// Write each tag and its digest to this file if verification succeeds
    #[arg(long, value_name = "FILE")]
    proof: Option<PathBuf>,
}

/// The JSON output of `import finish`.
#[derive(serde::Serialize)]
struct Finished {
    #[serde(flatten)]
    report: Report,
    /// Whether every selected tag was verified to have the same digest as at the source.
    is_proven: bool,
    /// Tags of the same repositories that the source does not have.
    only_here: Vec<String>,
    /// The open upstreams that were removed, so that cache misses no longer go to the source.
    removed: Vec<String>,
    /// The open upstreams that could not be removed safely.
    still_open: Vec<String>,
}

impl Finish {
    pub async fn run(&self, client: &Client, format: Format) -> Result<(), Failure> {
        let (import_args, options) = (&self.import_args, &self.import_args.options);
        if options.schedule.repeats() {
            return Err(Failure::refused(
                "`import finish` cannot run on a schedule",
                "remove `--every` or `--cron`",
            ));
        }
        if options.only_new {
            return Err(Failure::refused(
                "`import finish` must verify every tag, so it cannot skip tags that differ",
                "remove `--only-new`",
            ));
        }
        let mut counts = Arc::<Counts>::default();
        if !options.dry_run {
            let pass =
                async |counts: &Arc<Counts>| import_args.run_once(client, counts, false).await;
            counts = options.run(client, &import_args.name()?, pass).await?;
        }
        // Skip the comparison if the copy failed. Its counts hold the causes, which a comparison
        // would not report.
        let should_compare = counts.differences().is_empty();
        if should_compare {
            counts = Arc::new(Counts::with_proof());
            import_args.run_once(client, &counts, true).await?;
        }
        let proof = counts.take_proof();
        if counts.differences().is_empty() {
            self.complete_dependents(client, &counts, &proof).await?;
        }
        let report = Report::from_counts(&counts, should_compare);
        let verification = match report.images + report.different {
            0 => Err(Failure::other(
                "verification failed: no images were found at the source",
                "check the source address and `--registry-user`",
            )),
            _ => report.ensure_no_differences(),
        };
        let mut finished = Finished {
            report,
            is_proven: verification.is_ok(),
            only_here: Vec::new(),
            removed: Vec::new(),
            still_open: Vec::new(),
        };
        if finished.is_proven {
            self.conclude(client, &proof, &mut finished).await?;
        }
        format.show(&finished, Finished::render)?;
        verification
    }

    /// Completes the images that were partly cached from the source and are not in `proof`, since
    /// they cannot be completed once the upstream is removed. Does nothing unless this run covers a
    /// whole registry.
    async fn complete_dependents(
        &self,
        client: &Client,
        counts: &Arc<Counts>,
        proof: &BTreeMap<String, Digest>,
    ) -> Result<(), Failure> {
        let (options, prefix) = (&self.import_args.options, self.import_args.prefix());
        let source = match self.import_args.source_location()? {
            Location::Registry(address, name)
                if name.is_empty() && options.selects_everything() =>
            {
                Source::registry(vec![options.connect_remote(&address)?])
            }
            _ => return Ok(()),
        };
        let target = Target::registry(client.registries()?);
        let transfer = Transfer::new(source, target, options.selection(prefix)?, counts.clone())
            .only_comparing(options.dry_run);
        let completed = transfer.complete_dependents(prefix, proof).await;
        completed.map_err(|error| transfer_failure(&error, counts))
    }

    /// Concludes a successful verification: writes the `--proof` file, lists the local-only tags,
    /// and removes each open upstream whose content was fully verified.
    async fn conclude(
        &self,
        client: &Client,
        proof: &BTreeMap<String, Digest>,
        finished: &mut Finished,
    ) -> Result<(), Failure> {
        let (source, options) = (
            self.import_args.source_location()?,
            &self.import_args.options,
        );
        if let Some(file) = &self.proof {
            write_proof(file, proof).map_err(|error| Failure::file("write", file, &error))?;
        }
        finished.only_here = local_only_tags(client, proof).await?;
        let upstreams = match client.send(ListUpstreams {}).await {
            // An account that may push but not list upstreams can still run the verification.
            Err(failure) if failure.is_refused() => Vec::new(),
            response => response?.upstreams,
        };
        for upstream in upstreams.into_iter().filter(|upstream| upstream.open) {
            let is_fully_imported = options.selects_everything()
                && upstream.prefix == self.import_args.prefix()
                && source == Location::Registry(upstream.address.clone(), String::new());
            // The upstream's account may see repositories that were never compared.
            let is_same_account =
                match (&upstream.user, options.credentials_for(&upstream.address)?) {
                    (Some(upstream_user), Some(Login::Password { user, .. })) => {
                        *upstream_user == user
                    }
                    (upstream_user, _) => upstream_user.is_none(),
                };
            if is_fully_imported && is_same_account && !options.dry_run {
                let name = upstream.name;
                let removed = client.send(DeleteUpstream { name }).await?;
                finished.removed.push(removed.value.name);
            } else {
                finished.still_open.push(upstream.name);
            }
        }
        Ok(())
    }
}

/// Writes one `IMAGE DIGEST` line per verified tag, and syncs the file to disk.
fn write_proof(path: &Path, proof: &BTreeMap<String, Digest>) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for (image, digest) in proof {
        writeln!(file, "{image} {digest}")?;
    }
    file.into_inner()?.sync_all()?;
    sync_parent(path)
}

/// Returns the tags of the verified repositories that exist in the cluster but not in `proof`.
/// Falls back to the next server if one fails.
async fn local_only_tags(
    client: &Client,
    proof: &BTreeMap<String, Digest>,
) -> Result<Vec<String>, Failure> {
    let repositories: BTreeSet<&str> = proof
        .keys()
        .filter_map(|image| image.split(':').next())
        .collect();
    let (mut regions, mut local_only) = (client.registries()?, Vec::new());
    for repository in repositories {
        let tags = loop {
            match regions[0].tags(repository).await {
                Err(_) if regions.len() > 1 => drop(regions.remove(0)),
                tags => {
                    break tags.map_err(|error| {
                        Failure::failed("list the tags in this cluster", &error)
                    })?;
                }
            }
        };
        let images = tags.iter().map(|tag| format!("{repository}:{tag}"));
        local_only.extend(images.filter(|image| !proof.contains_key(image)));
    }
    Ok(local_only)
}

impl Finished {
    fn render(&self) -> String {
        let mut text = render(&self.report);
        if self.is_proven && self.report.skipped > 0 {
            text += "verified: except for skipped tags, every selected tag is complete in this cluster and has the same digest as at the source\n";
        } else if self.is_proven {
            text += "verified: every selected tag is complete in this cluster and has the same digest as at the source\n";
        }
        if !self.only_here.is_empty() {
            let (listed, more) = self
                .only_here
                .split_at(MAX_LISTED_TAGS.min(self.only_here.len()));
            text += &format!("only in this cluster: {}", listed.join(", "));
            text += &match more.len() {
                0 => "\n".to_owned(),
                more => format!(", and {more} more\n"),
            };
        }
        for name in &self.removed {
            text += &format!("removed upstream {name}: images are no longer fetched from it\n");
        }
        for name in &self.still_open {
            text += &format!(
                "upstream {name} stays open; to close it safely, run `roadstead import finish` with its address, prefix and user, and without filters\n"
            );
        }
        text
    }
}
