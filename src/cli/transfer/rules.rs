//! `roadstead replication`: manages the imports and exports that the cluster runs on a schedule.

use std::path::Path;
use std::time::Duration;

use secrecy::ExposeSecret;

use crate::api::endpoints::{
    DeleteReplicationRule, GetReplicationRule, ListReplicationRules, PutReplicationRule,
    RunReplicationRule,
};
use crate::api::types::{
    ReplicationDirection, ReplicationRule, ReplicationRuleRequest, ReplicationRules,
};
use crate::cli::accounts::path_segment;
use crate::cli::connection::RemoteRegistryArgs;
use crate::cli::output::Format;
use crate::cli::transfer::location::parse_repository_list;
use crate::cli::transfer::options::parse_flatten;
use crate::cli::transfer::status::{now_ms, rule_state};
use crate::cli::{input, output};
use crate::client::{Client, Failure};
use crate::model::units;
use crate::util::terminal::escape_line;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add a rule that imports from or exports to a remote registry
    ///
    /// A rule without `--every` or `--cron` runs only when you start it with `roadstead replication run`.
    #[command(after_help = "Examples:\n  \
        roadstead replication add vendor import vendor.example.com --prefix vendor --every 1h\n  \
        roadstead replication add partner export partner.example.com/from-us --only 'team/*' --cron '30 2 * * *'")]
    Add {
        /// Rule name
        name: String,
        /// Whether to import from or export to the remote registry
        #[arg(value_parser = ["import", "export"])]
        direction: String,
        /// Remote registry: HOST or HOST/REPOSITORY for an import, HOST or HOST/PREFIX for an export
        remote: String,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Change a replication rule
    ///
    /// Omitted options keep their values, and a list option such as `--only` replaces the stored list. To
    /// clear an option, pass '', or use `--every 0s`, `--rate 0B` or `--flatten 0`. Changing a rule
    /// restarts a run that is in progress.
    #[command(after_help = "Examples:\n  \
        roadstead replication set vendor --every 15m\n  \
        roadstead replication set vendor --paused")]
    Set {
        /// Rule name
        name: String,
        /// Set the remote registry. Changing its scheme, host or port removes the stored credentials
        #[arg(long, value_name = "ADDRESS")]
        remote: Option<String>,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// List rules with their schedule and state
    List,
    /// Show a rule's settings and the result of its last run
    Show {
        /// Rule name
        name: String,
    },
    /// Run a rule now, even if it is paused. If the rule is already running, queue another run
    Run {
        /// Rule name
        name: String,
    },
    /// Delete a rule and cancel any run in progress. Copied images are kept
    Remove {
        /// Rule name
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct Settings {
    /// Run immediately, then repeat with this interval between runs, for example 15m
    #[arg(long, value_parser = parse_interval, value_name = "TIME", conflicts_with = "cron")]
    every: Option<u64>,
    /// Run on this cron schedule (UTC), for example '30 2 * * *'
    #[arg(long, value_name = "SCHEDULE")]
    cron: Option<String>,
    /// Prefer this region for runs; fail over if it is down [default: the least busy data region]
    #[arg(long)]
    region: Option<String>,
    /// Pause the schedule and cancel any run in progress; `--paused=false` resumes the schedule
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    paused: Option<bool>,
    /// Add this prefix to the imported repository names
    #[arg(long)]
    prefix: Option<String>,
    /// Copy only matching images, for example 'team/*' or 'team/app:v*'
    #[arg(long, value_name = "PATTERN")]
    only: Option<Vec<String>>,
    /// Exclude matching images, for example '*:dev-*'
    #[arg(long, value_name = "PATTERN")]
    except: Option<Vec<String>>,
    /// Copy only images with this label or annotation, for example stage=release
    #[arg(long, value_name = "KEY[=PATTERN]")]
    label: Option<Vec<String>>,
    /// Copy only images that support one of these platforms (comma-separated), for example linux/arm64
    #[arg(long, value_delimiter = ',', value_name = "OS/ARCH")]
    platform: Option<Vec<String>>,
    /// Strip this many leading path components from repository names; `all` keeps only the last one
    #[arg(long, value_parser = parse_flatten, value_name = "COUNT")]
    flatten: Option<usize>,
    /// Read repository names from this file, one per line, instead of from the source's catalog. The file
    /// is read once, and the names are stored in the rule
    #[arg(long, value_name = "FILE")]
    repositories: Option<String>,
    /// Limit bandwidth, in bytes per second, for example 50MB
    #[arg(long, value_parser = units::size, value_name = "SIZE")]
    rate: Option<u64>,
    /// Overwrite tags that were changed at the target since the last sync
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    overwrite: Option<bool>,
    /// Never update a tag that exists at the target, even if it changed at the source
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    only_new: Option<bool>,
    #[command(flatten)]
    login: RemoteRegistryArgs,
}

/// Parses a duration into seconds. Rounds up, because 0 clears the schedule.
fn parse_interval(text: &str) -> Result<u64, String> {
    let seconds = |time: Duration| time.as_secs() + u64::from(time.subsec_nanos() > 0);
    units::duration(text).map(seconds)
}

/// Returns the names in the `--repositories` file. An empty path clears the list.
fn read_repositories(path: &str) -> Result<Vec<String>, Failure> {
    if path.is_empty() {
        return Ok(Vec::new());
    }
    let names = parse_repository_list(&input::read_file(Path::new(path))?);
    // A file that is empty by accident must not select every repository.
    if names.is_empty() {
        return Err(Failure::refused(
            "the `--repositories` file contains no repository names",
            "list one repository per line, or pass `--repositories ''` to select all repositories",
        ));
    }
    Ok(names)
}

impl Settings {
    /// Builds the API request, reading the password and the files that the options name.
    fn request(self, remote: Option<String>) -> Result<ReplicationRuleRequest, Failure> {
        let repositories = self.repositories.as_deref().map(read_repositories);
        let repositories = repositories.transpose()?;
        let password = self.login.password()?;
        let flatten = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Ok(ReplicationRuleRequest {
            direction: None,
            remote,
            prefix: self.prefix,
            only: self.only,
            except: self.except,
            labels: self.label,
            platforms: self.platform,
            repositories,
            flatten: self.flatten.map(flatten),
            bytes_per_second: self.rate,
            overwrite: self.overwrite,
            only_new: self.only_new,
            every_seconds: self.every,
            cron: self.cron,
            region: self.region,
            paused: self.paused,
            password: password.map(|password| password.expose_secret().to_owned()),
            ca: self.login.ca()?,
            user: self.login.registry_user,
        })
    }
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let rule = match command {
        Command::Add {
            name,
            direction,
            remote,
            settings,
        } => {
            let name = path_segment(&name)?;
            let lookup = GetReplicationRule { name: name.clone() };
            if client.find(lookup).await?.is_some() {
                return Err(Failure::refused(
                    format!("replication rule {name} already exists"),
                    format!("change it with `roadstead replication set {name}`"),
                ));
            }
            let mut request = settings.request(Some(remote))?;
            // An unset shell variable must not select more images.
            let filters = [
                &request.only,
                &request.except,
                &request.labels,
                &request.platforms,
            ];
            if filters
                .into_iter()
                .flatten()
                .flatten()
                .any(String::is_empty)
            {
                return Err(Failure::refused(
                    "an `--only`, `--except`, `--label` or `--platform` pattern is empty",
                    "give the option a value, or omit it",
                ));
            }
            request.direction = Some(match direction.as_str() {
                "export" => ReplicationDirection::Export,
                _ => ReplicationDirection::Import,
            });
            client
                .send(PutReplicationRule {
                    name,
                    body: request,
                })
                .await?
        }
        Command::Set {
            name,
            remote,
            settings,
        } => {
            let name = path_segment(&name)?;
            let lookup = GetReplicationRule { name: name.clone() };
            let old = client.send(lookup).await?;
            let body = settings.request(remote)?;
            let new = client.send(PutReplicationRule { name, body }).await?;
            let settings = [
                "remote",
                "user",
                "prefix",
                "only",
                "except",
                "labels",
                "platforms",
                "cron",
                "region",
            ];
            format.note_replaced(&old, &new, &settings);
            new
        }
        Command::Show { name } => {
            let name = path_segment(&name)?;
            client.send(GetReplicationRule { name }).await?
        }
        Command::List => {
            let rules = client.send(ListReplicationRules {}).await?;
            return format.show(&rules, render_list);
        }
        Command::Run { name } => {
            let request = RunReplicationRule {
                name: path_segment(&name)?,
            };
            let changed = client.send(request).await?;
            return format.show(&changed, |_| {
                format!("requested a run; follow it with `roadstead replication show {name}`\n")
            });
        }
        Command::Remove { name } => {
            let request = DeleteReplicationRule {
                name: path_segment(&name)?,
            };
            let changed = client.send(request).await?;
            return format.show(&changed, |_| format!("removed replication rule {name}\n"));
        }
    };
    format.show(&rule, render_rule)
}

fn describe(rule: &ReplicationRule) -> String {
    match rule.direction {
        ReplicationDirection::Import => format!("import from {}", rule.remote),
        ReplicationDirection::Export => format!("export to {}", rule.remote),
    }
}

fn schedule(rule: &ReplicationRule) -> String {
    let schedule = match (rule.every_seconds, &rule.cron) {
        (Some(seconds), _) => format!("every {}", output::approximate_duration(seconds)),
        (None, Some(cron)) => cron.clone(),
        (None, None) => "on request".to_owned(),
    };
    if rule.paused {
        format!("paused ({schedule})")
    } else {
        schedule
    }
}

fn state(rule: &ReplicationRule) -> String {
    rule_state(&rule.status, now_ms())
}

fn render_list(list: &ReplicationRules) -> String {
    if list.rules.is_empty() {
        return "no replication rules; add one with `roadstead replication add`\n".to_owned();
    }
    output::Columns::of(&list.rules)
        .column("NAME", |rule| &rule.name)
        .column("TRANSFER", describe)
        .column("SCHEDULE", schedule)
        .unless_empty("REGION", |rule| rule.region.as_deref().unwrap_or_default())
        .optional("LAST SUCCESS", |rule| {
            rule.status.last_success_ms.map(output::time)
        })
        .column("STATE", state)
        .render()
}

fn render_rule(rule: &ReplicationRule) -> String {
    let list = |items: &[String]| (!items.is_empty()).then(|| items.join(", "));
    let flag = |is_set: bool| is_set.then(|| "yes".to_owned());
    let (status, report) = (&rule.status, &rule.status.report);
    let prefix = (!rule.prefix.is_empty()).then(|| rule.prefix.clone());
    let flatten = match rule.flatten {
        0 => None,
        u32::MAX => Some("all".to_owned()),
        count => Some(count.to_string()),
    };
    let rate = rule.bytes_per_second.map(output::bytes);
    // The state of a failed rule shows the error instead of the next run.
    let retry_ms = status.next_run_ms.filter(|_| status.has_failed);
    let rest = if report.is_running || report.error.is_some() {
        "skipped or not reached"
    } else {
        "skipped"
    };
    let images = format!(
        "{} up to date, {} copied ({}), {} different, {} {rest}",
        report.same,
        report.copied,
        output::bytes(report.bytes),
        report.different,
        report
            .images
            .saturating_sub(report.same + report.copied + report.different)
    );
    let has_succeeded = status.last_success_ms == Some(status.at_ms);
    let none_selected = "none selected; check the filters and credentials";
    let images = match report.images {
        0 => has_succeeded.then(|| none_selected.to_owned()),
        _ => Some(images),
    };
    let fields = [
        ("rule", Some(rule.name.clone())),
        ("transfer", Some(describe(rule))),
        ("user", rule.user.clone()),
        ("custom CA", flag(rule.ca.is_some())),
        ("prefix", prefix),
        ("repositories", list(&rule.repositories)),
        ("only", list(&rule.only)),
        ("except", list(&rule.except)),
        ("labels", list(&rule.labels)),
        ("platforms", list(&rule.platforms)),
        ("flatten", flatten),
        ("rate", rate.map(|rate| format!("{rate}/s"))),
        ("overwrite", flag(rule.overwrite)),
        ("only new", flag(rule.only_new)),
        ("schedule", Some(schedule(rule))),
        ("region", rule.region.clone()),
        ("state", Some(state(rule))),
        ("next run", retry_ms.map(output::time)),
        ("last success", status.last_success_ms.map(output::time)),
        ("images", images),
    ];
    let mut text = String::new();
    for (label, value) in fields {
        if let Some(value) = value {
            text += &format!("{label:<14}{}\n", escape_line(&value));
        }
    }
    for difference in &report.differences {
        let line = format!("{}: {}", difference.image, difference.why);
        text += &format!("  {}\n", escape_line(&line));
    }
    text
}
