//! The arguments of `roadstead import`, and a single run that copies images from a registry,
//! directory, bucket, archive or sync list into the cluster.
//!
//! A sync list is a skopeo, regsync or zot configuration file that names the images to copy.
//! `Counts` holds the counters and per-image results that a running transfer updates.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::cli::output;
use crate::cli::transfer::location::{Location, is_sync_list, parse_source, registry};
use crate::cli::transfer::options::TransferOptions;
use crate::client::{Client, Failure, Progress};
use crate::net::probe;
use crate::net::remote::{Login, Remote};
use crate::transfer::{
    Counts, ImagePath, ImageSelector, NameFilter, Source, SyncPass, Target, Transfer,
    TransferError, read_list,
};
use crate::util::http_client::{self, SystemRoots};
use crate::util::request_failure::RequestFailure;

const TLS_PROBE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// Source registry, repository, directory, bucket, archive or sync list.
    ///
    /// Accepts a registry address, a single repository such as docker.io/library/nginx, a registry's storage directory or
    /// bucket, an OCI layout, a `docker save` archive, or a skopeo sync, regsync or zot sync list (.yml or .json).
    #[arg(required = true)]
    source: Option<String>,
    /// Prefix to add to the imported repository names [default: none]
    prefix: Option<String>,
    /// Also import this many previous images of each tag, for `roadstead tag rollback`.
    ///
    /// The source must be a registry's storage directory or bucket.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    history: usize,
    /// Use reflinks or hard links instead of copying files, to save disk space.
    ///
    /// Requires `--data-dir`. The source must be a directory on the same volume as the data directory.
    #[arg(long)]
    link: bool,
    #[command(flatten)]
    pub(super) options: TransferOptions,
}

/// Converts an error from opening a source into a usage error.
fn check_source(source: Result<Source, TransferError>) -> Result<Source, Failure> {
    let next_step = "see `roadstead import --help` for the supported sources";
    source.map_err(|error| Failure::refused(error.to_string(), next_step))
}

/// Returns whether `address` completes an HTTPS request. Fails if its certificate is not trusted.
async fn supports_tls(address: &str, ca: &str) -> anyhow::Result<bool> {
    let http = http_client::external(ca.trim(), SystemRoots::Kept)?;
    let http = http.timeout(TLS_PROBE_TIMEOUT).build()?;
    let root_cause = |error: reqwest::Error| anyhow::Error::new(error).root_cause().to_string();
    let Err(failure) = probe::connect(http.get(format!("{address}/v2/")), root_cause).await else {
        return Ok(true);
    };
    let cause = failure.request_failure();
    if cause.is_some_and(RequestFailure::is_invalid_certificate) {
        anyhow::bail!("cannot verify {address}: {failure}");
    }
    Ok(false)
}

/// Connects to a registry named in the sync list `file`. Credentials in the list take precedence
/// over those from the command line.
async fn connect(
    options: &TransferOptions,
    file: &Path,
    entry: &SyncPass,
) -> Result<Remote, Failure> {
    let refused = |reason: String| {
        Failure::refused(
            format!("{}: line {}: {reason}", file.display(), entry.line),
            "certificates are always verified; set the registry's CA in the list or with `--registry-cacert`",
        )
    };
    let ca = format!("{}\n{}", entry.ca, options.ca()?);
    let (mut address, _) = registry(&entry.registry)?;
    // A loopback host without a scheme defaults to HTTP, but the other tools use TLS for it.
    if let Some(host) = address.strip_prefix("http://")
        && (entry.prefers_tls || !entry.registry.contains("://"))
    {
        let secure = format!("https://{host}");
        if supports_tls(&secure, &ca)
            .await
            .map_err(|error| refused(format!("{error:#}")))?
        {
            address = secure;
        }
    }
    let login = match entry.login.clone() {
        Some((user, password)) => Some(Login::Password { user, password }),
        None => options.credentials_for(&address)?,
    };
    let remote =
        Remote::new(&address, login, ca.trim()).map_err(|error| refused(error.to_string()))?;
    Ok(remote.with_token_hosts(&options.token_host))
}

impl ImportArgs {
    pub(super) fn source_location(&self) -> Result<Location, Failure> {
        parse_source(self.source.as_deref().unwrap_or_default())
    }

    pub fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default().trim_matches('/')
    }

    /// Returns the name under which `roadstead transfers` lists this import.
    pub fn name(&self) -> Result<String, Failure> {
        Ok(format!("import {}", self.source_location()?))
    }

    /// Validates `--link`. The node creates the links itself, so the source must be a directory and
    /// the node must be on this machine.
    pub fn check_link(&self, uses_local_socket: bool) -> Result<(), Failure> {
        let is_directory = matches!(self.source_location()?, Location::Path(path) if path.is_dir());
        if !self.link || is_directory && uses_local_socket {
            Ok(())
        } else {
            Err(Failure::refused(
                "`--link` requires a source directory and the `--data-dir` of a node on this machine",
                "for example: roadstead import /var/lib/registry --link --data-dir /var/lib/roadstead",
            ))
        }
    }

    /// Opens the sources, each with its image selection. Only a sync list yields more than one.
    async fn sources(&self) -> Result<Vec<(Source, ImageSelector)>, Failure> {
        let mut selection = self.options.selection(self.prefix())?;
        let source = match self.source_location()? {
            Location::Path(path) if is_sync_list(&path) => {
                if self.options.repositories.is_some() {
                    return Err(Failure::refused(
                        "`--repositories` cannot be used with a sync list",
                        "name the repositories in the list, or filter them with `--only`",
                    ));
                }
                let next_step = "see `roadstead import --help` for the supported sync list formats";
                let entries = read_list(&path, self.prefix());
                let entries =
                    entries.map_err(|error| Failure::refused(error.to_string(), next_step))?;
                // Warn about the keys in the list that have no effect.
                for key in entries.iter().flat_map(|entry| &entry.unread) {
                    output::eprint(&format!("{}: {key}\n", path.display()));
                }
                let mut sources = Vec::new();
                for entry in entries
                    .into_iter()
                    .filter(|entry| !entry.choice.rules.is_empty())
                {
                    let source =
                        Source::registry(vec![connect(&self.options, &path, &entry).await?]);
                    selection.rules = entry.choice.rules;
                    sources.push((source.with_aliases(entry.aliases), selection.clone()));
                }
                return Ok(sources);
            }
            Location::Path(path) => check_source(Source::path(&path).await)?,
            Location::Bucket(address) => check_source(Source::bucket(&address).await)?,
            Location::Registry(address, name) => {
                let source = Source::registry(vec![self.options.connect_remote(&address)?]);
                if name.is_empty() {
                    source
                } else {
                    let next_step = "use the form HOST/NAME, HOST/NAME:TAG or HOST/NAME@DIGEST";
                    let image = name
                        .parse::<ImagePath>()
                        .map_err(|reason| Failure::refused(reason, next_step))?;
                    selection.rules[0].repositories =
                        NameFilter::exactly([image.repository.clone()]);
                    selection.rules[0].tags = NameFilter::exactly(image.stored_as());
                    source.with_aliases(image.aliases())
                }
            }
        };
        Ok(vec![(source, selection)])
    }

    /// Runs the import once, and records its results in `counts`. With `compare_only`, nothing is
    /// copied.
    pub async fn run_once(
        &self,
        client: &Client,
        counts: &Arc<Counts>,
        compare_only: bool,
    ) -> Result<(), Failure> {
        let mut progress = Progress::new(if compare_only { "compare" } else { "import" });
        for (source, selection) in self.sources().await? {
            let target = Target::registry(client.registries()?);
            let transfer = Transfer::new(source, target, selection, counts.clone())
                .only_comparing(compare_only)
                .with_history(self.history)
                .linking(self.link)
                .on_admin_socket(client.uses_admin_socket());
            self.options.copy(transfer, counts, &mut progress).await?;
        }
        self.options.report_unmatched(counts);
        Ok(())
    }
}
