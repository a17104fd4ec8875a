//! The options that `import` and `export` share (image selection, bandwidth, schedule and
//! credentials), and the loop that runs a transfer with them.
//!
//! `Counts` holds the counters and per-image results that a running transfer updates.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use crate::cli::connection::{RemoteRegistryArgs, docker_config};
use crate::cli::output::Format;
use crate::cli::transfer::location::parse_repository_list;
use crate::cli::transfer::report::{Report, render, transfer_failure, update_progress};
use crate::cli::transfer::schedule::Schedule;
use crate::cli::transfer::status::StatusReporter;
use crate::cli::{input, output};
use crate::client::{Client, Failure, Progress};
use crate::net::remote::{Login, Remote};
use crate::transfer::parse_exclusions;
use crate::transfer::{
    AttributeFilter, Counts, ImageSelector, NameFilter, Rule, Transfer, parse_filters, parse_label,
    parse_platform,
};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The comma-separated filters of one flag. The alias makes clap treat them as a single value.
type Filters = Vec<Rule>;

#[derive(Debug, clap::Args)]
pub(super) struct TransferOptions {
    /// Copy only matching images, for example 'team/*' or 'team/app:v*'.
    ///
    /// A repository or tag pattern that starts with ^ is a regular expression.
    #[arg(long, value_parser = parse_filters, value_name = "PATTERN")]
    only: Vec<Filters>,
    /// Exclude matching images, for example '*:dev-*'
    #[arg(long, value_parser = parse_exclusions, value_name = "PATTERN")]
    except: Vec<Filters>,
    /// Copy only images with this label or annotation, for example stage=release.
    ///
    /// If you repeat this option, an image must have all the labels.
    #[arg(long, value_parser = parse_label, value_name = "KEY[=PATTERN]")]
    label: Vec<(String, String)>,
    /// Copy only images that support one of these platforms (comma-separated), for example linux/arm64.
    ///
    /// A selected image is copied with all its platforms.
    #[arg(long, value_delimiter = ',', value_parser = parse_platform, value_name = "OS/ARCH")]
    platform: Vec<String>,
    /// Strip this many leading path components from repository names.
    ///
    /// With 1, team/app becomes app. With `all`, only the last component is kept.
    #[arg(long, value_parser = parse_flatten, value_name = "COUNT")]
    flatten: Option<usize>,
    /// Read repository names from this file, one per line, instead of from the registry's catalog
    #[arg(long, value_name = "FILE")]
    pub repositories: Option<PathBuf>,
    /// Limit bandwidth, in bytes per second, for example 50MB
    #[arg(long, value_parser = crate::model::units::size, value_name = "SIZE")]
    rate: Option<u64>,
    /// Overwrite tags that were changed at the target since the last sync
    #[arg(long)]
    pub overwrite: bool,
    /// Never update a tag that exists at the target, even if it changed at the source
    #[arg(long, conflicts_with = "overwrite")]
    pub only_new: bool,
    /// List missing, outdated and conflicting tags without copying
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub schedule: Schedule,
    #[command(flatten)]
    login: RemoteRegistryArgs,
    /// Also send the credentials to token servers on these hosts in other domains (comma-separated)
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    pub token_host: Vec<String>,
    /// Set for generated filters, whose literal names need not exist.
    #[arg(skip)]
    pub allows_unmatched: bool,
}

/// Parses the `--flatten` count. `all` becomes `usize::MAX`.
pub(super) fn parse_flatten(text: &str) -> Result<usize, &'static str> {
    match text {
        "all" => Ok(usize::MAX),
        number => number.parse().map_err(|_| "expected a number or `all`"),
    }
}

impl TransferOptions {
    /// Returns whether the transfer covers every image, with no filter and no flattening of names.
    pub fn selects_everything(&self) -> bool {
        self.only.is_empty()
            && self.except.is_empty()
            && self.platform.is_empty()
            && self.label.is_empty()
            && self.flatten.is_none()
            && self.repositories.is_none()
    }

    /// Reports the literal names in `--only` that were not found at any source.
    pub fn report_unmatched(&self, counts: &Counts) {
        if !self.allows_unmatched {
            counts.report_unmatched(&self.only.concat());
        }
    }

    /// Returns the credentials for the remote registry at `address`: those from the flags or, if
    /// no user is given, those from the Docker configuration.
    pub fn credentials_for(&self, address: &str) -> Result<Option<Login>, Failure> {
        Ok(match (&self.login.registry_user, self.login.password()?) {
            (Some(user), Some(password)) => Some(Login::Password {
                user: user.clone(),
                password,
            }),
            (Some(_), None) => None,
            (None, _) => docker_config::load(address).to_login(),
        })
    }

    /// Returns the PEM of `--registry-cacert`, or an empty string.
    pub fn ca(&self) -> Result<String, Failure> {
        self.login.ca_for_connection()
    }

    /// Creates a client for the remote registry at `address`.
    pub fn connect_remote(&self, address: &str) -> Result<Remote, Failure> {
        let login = self.credentials_for(address)?;
        let ca = self.ca()?;
        let remote =
            Remote::new(address, login, &ca).map(|it| it.with_token_hosts(&self.token_host));
        remote.map_err(|error| Failure::refused(error.to_string(), "check `--registry-cacert`"))
    }

    /// Builds the image selection for one source. `prefix` is prepended to the repository names at
    /// the target.
    pub fn selection(&self, prefix: &str) -> Result<ImageSelector, Failure> {
        let repositories = match &self.repositories {
            None => Vec::new(),
            Some(file) => {
                let repositories = parse_repository_list(&input::read_file(file)?);
                if repositories.is_empty() {
                    let message = format!("{} contains no repository names", file.display());
                    return Err(Failure::refused(
                        message,
                        "list one repository per line, for example team/app",
                    ));
                }
                repositories
            }
        };
        Ok(ImageSelector {
            rules: vec![Rule {
                repositories: NameFilter::exactly(repositories),
                prefix: prefix.trim_matches('/').to_owned(),
                ..Rule::default()
            }],
            only: self.only.concat(),
            except: self.except.concat(),
            traits: AttributeFilter {
                labels: self.label.clone(),
                platforms: self.platform.clone(),
            },
            flatten: self.flatten.unwrap_or(0),
        })
    }

    /// Runs `transfer` with the overwrite and bandwidth options, and shows its progress.
    pub async fn copy(
        &self,
        transfer: Transfer,
        counts: &Arc<Counts>,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let transfer = transfer
            .overwriting(self.overwrite)
            .only_adding(self.only_new)
            .with_rate_limit(self.rate.unwrap_or(0));
        let mut ticker = tokio::time::interval(PROGRESS_INTERVAL);
        let mut run = std::pin::pin!(transfer.run());
        let result = loop {
            tokio::select! {
                result = &mut run => break result,
                _ = ticker.tick() => update_progress(progress, counts),
            }
        };
        progress.finish();
        result.map_err(|error| transfer_failure(&error, counts))
    }

    /// Runs `copy` once or on the schedule, and prints a report after each run. On a schedule, a
    /// failed run is reported and does not stop later runs.
    pub async fn run_on_schedule(
        &self,
        client: &Client,
        name: &str,
        format: Format,
        copy: impl AsyncFn(&Arc<Counts>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut next = self.schedule.first_run();
        while let Some(at) = next {
            self.schedule.wait(name, at).await;
            let result = self.run(client, name, &copy).await.and_then(|counts| {
                let report = Report::from_counts(&counts, self.dry_run);
                format.show(&report, render)?;
                report.outcome()
            });
            match result {
                Err(failure) if self.schedule.repeats() => {
                    let _exit_code = output::report(&failure, format);
                }
                result => result?,
            }
            next = self.schedule.next_run_after(Timestamp::now());
        }
        Ok(())
    }

    /// Runs `copy` once. Unless this is a dry run, reports its status to the cluster as `name`.
    pub async fn run(
        &self,
        client: &Client,
        name: &str,
        copy: impl AsyncFnOnce(&Arc<Counts>) -> Result<(), Failure>,
    ) -> Result<Arc<Counts>, Failure> {
        let counts = Arc::new(Counts::default());
        if self.dry_run {
            copy(&counts).await?
        } else {
            let reporter = StatusReporter::new(client, name, &self.schedule);
            reporter.report_during(&counts, copy(&counts)).await?;
        }
        Ok(counts)
    }
}
