//! `roadstead in-use`: reports the images that a Kubernetes cluster uses, and lists the reports.

use std::io::BufReader;
use std::path::PathBuf;
use std::time::Duration;

use crate::agent::kubernetes::api_server::parse_resource;
use crate::agent::reporter::{NodeDeclarations, Reporter, Source, WRITE_TIMEOUT};
use crate::api::endpoints::{DeleteReport, ListReports};
use crate::api::types::{Report, ReportChange, Reports, ReportsQuery};
use crate::cli::connection::{Connection, normalize_server_url};
use crate::cli::kubernetes::{coverage, paths};
use crate::cli::output::Format;
use crate::cli::{input, output};
use crate::client::{Client, Credential, Failure};
use crate::model::topology::RegionName;
use crate::model::validation::check_report_name;
use crate::util::input_file;
use crate::util::terminal::escape_line;

const MAX_FILE_MIB: u64 = 1024;
const MAX_IGNORED_LINES: usize = 20;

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

#[derive(Debug, clap::Args)]
struct NodeArgs {
    /// Declare whether the nodes fail over to every `--server`. Without this, the fallback is unknown
    #[arg(long, env = "ROADSTEAD_NODE_FAILOVER", value_name = "BOOL")]
    node_failover: Option<bool>,
    /// Declare that the nodes also try every `--server` for images of these registries (comma-separated)
    #[arg(
        long,
        env = "ROADSTEAD_NODE_MIRRORS",
        value_delimiter = ',',
        value_name = "HOST",
        requires = "node_failover"
    )]
    mirror: Vec<String>,
    /// Declare that this command connects from the same address as the nodes, so that network rules can be judged by it
    #[arg(long, env = "ROADSTEAD_NODE_NETWORK", requires = "node_failover")]
    node_network: bool,
    /// Inside a Pod, check the refreshed pull secret of these namespaces (comma-separated)
    #[arg(
        long,
        env = "ROADSTEAD_PULL_SECRETS",
        value_delimiter = ',',
        value_name = "NAME",
        requires = "node_failover",
        conflicts_with = "file"
    )]
    pull_secrets: Vec<String>,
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
            let found = client.send(page_request(Some(&name), None)).await?;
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
            let request = DeleteReport { name: name.clone() };
            let change = client.with_timeout(WRITE_TIMEOUT).send(request).await?;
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

async fn report(
    args: ReportArgs,
    mut client: Client,
    connection: &Connection,
) -> Result<ReportChange, Failure> {
    if connection.data_dir.is_some()
        && (args.nodes.node_failover == Some(true) || args.nodes.node_network)
    {
        return Err(Failure::refused(
            "cannot determine the addresses that the nodes use from `--data-dir`",
            "connect with `--server URL,URL` instead",
        ));
    }
    let hosts = args.host.iter().map(|host| normalize_server_url(host));
    let hosts: Vec<String> = hosts.collect::<Result<_, _>>()?;
    let source = match &args.file {
        Some(path) => {
            let file = input::open_file_or_stdin(path, MAX_FILE_MIB)?;
            Source::file(
                path,
                BufReader::new(input_file::decoded(file, MAX_FILE_MIB)),
            )?
        }
        None => Source::cluster(&args.resource).await?,
    };
    if let Some(path) = &args.oidc_token_file {
        client = client.with_credential(Credential::User {
            name: crate::auth::CI_USERNAME.to_owned(),
            password: input::read_file(path)?.trim().into(),
        });
    }
    let reporter = Reporter {
        name: args.name,
        client,
        connector: connection,
        hosts,
        // A node's socket is no path of a Kubernetes cluster.
        tests_paths: connection.data_dir.is_none(),
        nodes: NodeDeclarations {
            fails_over: args.nodes.node_failover,
            mirrors: args.nodes.mirror,
            shares_network: args.nodes.node_network,
            pull_secrets: args.nodes.pull_secrets,
        },
        warm_regions: args.warm,
        overdue_after: args.overdue_after,
        grace: args.grace,
        allow_shrink: args.allow_shrink,
    };
    reporter.run(source).await
}

fn page_request(name: Option<&str>, last: Option<String>) -> ListReports {
    let name = name.map(str::to_owned);
    ListReports {
        query: ReportsQuery { name, last },
    }
}

pub(in crate::cli) async fn list(client: &Client, name: Option<&str>) -> Result<Reports, Failure> {
    let mut all = client.send(page_request(name, None)).await?;
    while let Some(last) = all.last.take() {
        let page = client.send(page_request(name, Some(last))).await?;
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
