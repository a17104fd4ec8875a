//! `roadstead in-use`: reports the images that a Kubernetes cluster uses, and lists the reports.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::Method;

use crate::agent::api_server::{ApiServer, parse_resource};
use crate::agent::listing::Listing;
use crate::agent::listing_file;
use crate::api::types::{
    MAX_REPORT_REFERENCES, NewReport, Report, ReportChange, Reports, RunningReport,
};
use crate::cli::connection::{Connection, normalize_server_url};
use crate::cli::kubernetes::node_setup::NodeArgs;
use crate::cli::kubernetes::{coverage, paths};
use crate::cli::output::Format;
use crate::cli::{input, output};
use crate::client::{Client, Credential, Failure};
use crate::model::node_survey::Files;
use crate::model::running::MAX_RUNNING_IMAGES;
use crate::model::topology::RegionName;
use crate::model::validation::check_report_name;
use crate::util::input_file;
use crate::util::terminal::escape_line;

const PATH: &str = "/api/v1/in-use";
const MAX_FILE_MIB: u64 = 1024;
/// A new report takes one log entry for every few hundred images.
const WRITE_TIMEOUT: Duration = Duration::from_secs(240);
const MAX_IGNORED_LINES: usize = 20;
const UNCHANGED: &str = "the previous report is unchanged";

fn report_name(text: &str) -> Result<String, String> {
    check_report_name(text).map(|()| text.to_owned())
}

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Report the images that one Kubernetes cluster uses
    ///
    /// Replaces the previous report of this name. Inside a Pod, lists all Pods and workloads through the
    /// Kubernetes API. Requires the report permission, and protects only images that you may pull.
    /// Also tests a pull through each `--server`, to verify the cluster's failover path.
    #[command(
        after_help = "Examples:\n  roadstead in-use report prod --warm r1,r2\n  roadstead in-use report prod -f images.txt"
    )]
    Report(Box<ReportArgs>),
    /// List the reports, the regions that each cluster reaches, and the reported images that are missing or blocked
    #[command(after_help = "Examples:\n  roadstead in-use list\n  roadstead in-use list prod")]
    List {
        /// Report name [default: all reports]
        #[arg(value_parser = report_name)]
        name: Option<String>,
    },
    /// Remove a report, which ends the protection of its images
    #[command(
        visible_alias = "delete",
        after_help = "Examples:\n  roadstead in-use remove prod"
    )]
    Remove {
        /// Report name
        #[arg(value_parser = report_name)]
        name: String,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct ReportArgs {
    /// Name of the Kubernetes cluster
    #[arg(value_parser = report_name)]
    name: String,
    /// Read the output of `kubectl get … -o json`, or one image reference per line, from this file (- for stdin)
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Inside a Pod, also list these resources, such as tekton.dev/v1/tasks (comma-separated)
    #[arg(long, env = "ROADSTEAD_REPORT_RESOURCES", value_delimiter = ',', value_parser = parse_resource, value_name = "RESOURCE", conflicts_with = "file")]
    resource: Vec<String>,
    /// Replicate the reported images to these regions (comma-separated)
    #[arg(long, value_delimiter = ',', value_name = "REGION")]
    warm: Vec<RegionName>,
    /// Also test a pull through these load-balanced names, with the same credentials (comma-separated)
    #[arg(
        long,
        env = "ROADSTEAD_SHARED_HOSTS",
        value_delimiter = ',',
        value_name = "HOST"
    )]
    host: Vec<String>,
    #[command(flatten)]
    nodes: NodeArgs,
    /// Raise an alert if no report follows within this time
    #[arg(long, value_parser = output::duration, default_value = "1h", value_name = "TIME")]
    overdue_after: Duration,
    /// Keep protecting an image for this long after it has left the listing [default: 24h]
    #[arg(long, env = "ROADSTEAD_REPORT_GRACE", value_parser = output::duration, value_name = "TIME")]
    grace: Option<Duration>,
    /// Accept a file that protects less than half as many references as the previous report
    #[arg(long, requires = "file")]
    allow_shrink: bool,
    /// Log in with the service account token in this file
    #[arg(long, value_name = "FILE")]
    oidc_token_file: Option<PathBuf>,
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    let client = connection.clone().open()?;
    match command {
        Command::Report(args) => {
            format.show(&report(*args, client, &connection).await?, render_change)
        }
        Command::List { name } => {
            format.show(&list(&client, name.as_deref()).await?, render_reports)
        }
        Command::Remove { name, yes } => {
            let found: Reports = client.get(&format!("{PATH}?name={name}")).await?;
            if format == Format::Table && !found.reports.is_empty() {
                output::print(&render_table(&found.reports))?;
            }
            if !output::confirm(
                client.cluster(),
                "Remove this report, so that retention can delete its images?",
                yes,
            )? {
                return Ok(());
            }
            let path = format!("{PATH}/{name}");
            let change: ReportChange = client
                .with_timeout(WRITE_TIMEOUT)
                .call(Method::DELETE, &path)
                .await?;
            format.show(&change, |change| {
                format!(
                    "{name}: removed; {} reference(s) are no longer protected, and automatic \
                     deletions resume in an hour\n",
                    change.removed
                )
            })
        }
    }
}

fn read_listing(path: &Path) -> Result<Listing, Failure> {
    let text = input_file::decoded(input::open_file_or_stdin(path, MAX_FILE_MIB)?, MAX_FILE_MIB);
    listing_file::read(std::io::BufReader::new(text)).map_err(|reason| {
        Failure::refused(
            format!("cannot report {}: {reason}", path.display()),
            format!(
                "{UNCHANGED}; pass the output of `kubectl get … -o json`, or one image reference \
                 per line"
            ),
        )
    })
}

async fn list_cluster(extra: &[String]) -> Result<(Listing, Option<ApiServer>), Failure> {
    let failure = |message: String| Failure::other(message, UNCHANGED);
    let Some(server) = ApiServer::in_cluster().map_err(failure)? else {
        return Err(Failure::refused(
            "cannot list the images, because this command is not running in a Kubernetes Pod",
            "pass the output of `kubectl get … -o json` with `-f FILE`",
        ));
    };
    Ok((server.list(extra).await.map_err(failure)?, Some(server)))
}

/// `room` is the number of uncertain references that fit into the report.
fn warn_about_omissions(listing: &Listing, room: usize) {
    let kinds = listing.ignored_kinds().join(", ");
    if !kinds.is_empty() {
        eprintln!(
            "no images were found in these kinds: {}",
            escape_line(&kinds)
        );
    }
    for gap in &listing.gaps {
        eprintln!(
            "warning: {}; the report releases no image, and becomes overdue",
            escape_line(gap)
        );
    }
    if listing.possible_images.len() > room {
        eprintln!(
            "warning: the report is full, so some image IDs and references outside containers were left out; split the listing"
        );
    }
}

async fn report(
    args: ReportArgs,
    mut client: Client,
    connection: &Connection,
) -> Result<ReportChange, Failure> {
    let hosts = args.host.iter().map(|host| normalize_server_url(host));
    let hosts: Vec<String> = hosts.collect::<Result<_, _>>()?;
    let (listing, kubernetes) = match &args.file {
        Some(path) => (read_listing(path)?, None),
        None => list_cluster(&args.resource).await?,
    };
    let count = listing.images.len();
    if count > MAX_REPORT_REFERENCES {
        return Err(Failure::refused(
            format!("the listing has {count} references, but the limit is {MAX_REPORT_REFERENCES}"),
            format!("{UNCHANGED}; split the listing into several reports"),
        ));
    }
    if let Some(path) = &args.oidc_token_file {
        client = client.with_credential(Credential::User {
            name: crate::auth::CI_USERNAME.to_owned(),
            password: input::read_file(path)?.trim().into(),
        });
    }
    let room = MAX_REPORT_REFERENCES - count;
    warn_about_omissions(&listing, room);
    let query = if listing.gaps.is_empty() {
        ""
    } else {
        "?partial=true"
    };
    let nodes = args
        .nodes
        .describe(kubernetes.as_ref(), (&client, connection), &hosts, &listing)
        .await;
    let files = |named: &BTreeSet<String>| nodes.as_ref().map_or(Files::Read, |it| it.files(named));
    let mut idle = listing
        .containers
        .idle(&listing.idle_workloads, files(&BTreeSet::new()));
    idle.truncate(MAX_RUNNING_IMAGES);
    let running = RunningReport {
        images: listing.containers.running(&listing.images, files),
        idle,
        addresses: [client.servers(), &hosts].concat(),
    };
    let report = NewReport {
        images: listing.images,
        possible_images: listing
            .possible_images
            .into_iter()
            .chain(listing.guesses)
            .take(room)
            .collect(),
        warm_regions: args.warm.iter().map(RegionName::to_string).collect(),
        overdue_after_seconds: Some(args.overdue_after.as_secs()),
        grace_seconds: args.grace.map(|grace| grace.as_secs()),
        // A listing from the API is known to be complete.
        allow_shrink: args.allow_shrink || args.file.is_none(),
    };
    let (client, path) = (
        client.with_timeout(WRITE_TIMEOUT),
        format!("{PATH}/{}", args.name),
    );
    // A report can be repeated safely, so an unknown outcome or a partitioned region need not end it.
    let mut failure = Failure::no_server("no server is configured", "set `--server`");
    for server in paths::responsive_first(&client).await {
        let receiver = client.filter_servers(|other| other == server);
        let mut result: Result<ReportChange, Failure> = receiver
            .send(Method::PUT, &format!("{path}{query}"), &report)
            .await;
        if result.as_ref().is_ok_and(|change| change.accepts_running) {
            result = receiver
                .send::<ReportChange>(Method::PUT, &format!("{path}/running"), &running)
                .await
                .and(result);
        }
        let plan = result.as_mut().ok().and_then(|change| change.probe.take());
        // A node's socket is no path of a Kubernetes cluster.
        if connection.data_dir.is_none()
            && (plan.is_some() || result.as_ref().is_ok_and(|change| change.accepts_running))
        {
            let check = async {
                let prober = client
                    .clone()
                    .with_aliases(&hosts)
                    .with_http(connection.runtime_http()?);
                paths::check(
                    &prober,
                    &hosts,
                    plan.as_ref(),
                    nodes.as_ref(),
                    &receiver,
                    &format!("{path}/paths"),
                )
                .await
            };
            if let Err(failure) = check.await {
                eprintln!(
                    "warning: failed to record the failover paths: {}",
                    escape_line(failure.message())
                );
            }
        }
        match result {
            Ok(change) => return Ok(change),
            // The address may belong to another registry, or a network rule may apply only to it.
            Err(latest) if !failure.is_refused() => failure = latest,
            Err(_) => {}
        }
    }
    Err(failure)
}

pub(in crate::cli) async fn list(client: &Client, name: Option<&str>) -> Result<Reports, Failure> {
    let path = format!(
        "{PATH}?{}",
        name.map_or(String::new(), |name| format!("name={name}&"))
    );
    let mut all: Reports = client.get(&path).await?;
    while let Some(last) = all.last.take() {
        let page: Reports = client.get(&format!("{path}last={last}")).await?;
        all.problems.extend(page.problems);
        all.staleness_ms = all.staleness_ms.max(page.staleness_ms);
        all.last = page.last;
    }
    Ok(all)
}

fn render_change(change: &ReportChange) -> String {
    let ReportChange {
        name,
        references,
        added,
        removed,
        ignored,
        in_grace,
        ignored_images,
        ..
    } = change;
    let mut text = format!(
        "{name}: {references} reference(s) protected ({added} added, {removed} removed), {in_grace} more in their grace period; {ignored} ignored (other registries, or no permission)\n"
    );
    for image in ignored_images.iter().take(MAX_IGNORED_LINES) {
        text += &format!("ignored: {}\n", escape_line(image));
    }
    if ignored_images.len() > MAX_IGNORED_LINES {
        text += "`-o json` lists all ignored references\n";
    }
    text
}

fn render_table(reports: &[Report]) -> String {
    output::Columns::of(reports)
        .column("NAME", |report| &report.name)
        .column(
            "STATE",
            |report| if report.overdue { "OVERDUE" } else { "current" },
        )
        .optional("LAST REPORT", |report| {
            report.reported_at_ms.map(output::time)
        })
        .column("PROTECTED", |report| report.references)
        .optional("NOT PERMITTED", |report| report.denied)
        .optional("WARM", |report| {
            Some(report.warm_regions.join(",")).filter(|names| !names.is_empty())
        })
        .column("REPORTER", |report| &report.reporter)
        .render()
}

fn render_reports(all: &Reports) -> String {
    let mut text = match all.reports.as_slice() {
        [] if !all.problems.is_empty() => String::new(),
        [] => {
            "no reports that you may view; to send one: roadstead in-use report NAME\n".to_owned()
        }
        reports => render_table(reports) + &paths::render(reports) + &coverage::render(reports),
    };
    if all.reports.iter().any(|report| report.overdue) {
        text += "\nwarning: an overdue report still protects its images, and suspends the automatic deletion of newer ones; check the cluster's reporter\n";
    }
    if all.reports.iter().any(|report| report.denied > Some(0)) {
        text += "\nwarning: a reporter lacks the pull or report permission for some images, so new ones there are not protected\n";
    }
    if !all.problems.is_empty() {
        let table = output::Columns::of(&all.problems)
            .column("IMAGE", |row| &row.image)
            .column("USED IN", |row| {
                Vec::from_iter(row.clusters.clone()).join(",")
            })
            .column("PROBLEM", |row| &row.problem)
            .column("DETAIL", |row| &row.detail);
        text += &format!("\n{}", table.render());
    } else if !all.reports.is_empty() {
        text += "\nno reported image is missing or blocked\n";
    }
    text + &output::staleness_warning(all.staleness_ms)
}
