//! Builds a report from a listing, and sends it to the first server that accepts it.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::agent::connector::Connector;
use crate::agent::kubernetes::listing::Listing;
use crate::agent::reporter::node_setup::{NodeDeclarations, NodeFacts};
use crate::agent::reporter::probes;
use crate::agent::reporter::source::Source;
use crate::api::endpoints::{PutReport, PutReportPaths, PutRunningImages};
use crate::api::types::{
    MAX_REPORT_REFERENCES, NewReport, NewReportQuery, ReportChange, RunningReport,
};
use crate::client::{Client, Failure};
use crate::model::consumer::ProbePlan;
use crate::model::node_survey::Files;
use crate::model::running::MAX_RUNNING_IMAGES;
use crate::model::topology::RegionName;
use crate::util::terminal::escape_line;

/// A new or removed report takes one log entry for every few hundred images.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(240);

pub struct Reporter<'a> {
    /// The name of the Kubernetes cluster.
    pub name: String,
    pub client: Client,
    pub connector: &'a dyn Connector,
    /// The URLs of the registry's load-balanced names.
    pub hosts: Vec<String>,
    /// Whether the client's servers are addresses from which the cluster could pull.
    pub tests_paths: bool,
    pub nodes: NodeDeclarations,
    pub warm_regions: Vec<RegionName>,
    pub overdue_after: Duration,
    pub grace: Option<Duration>,
    /// Accepts a file that protects less than half as many references as the previous report.
    pub allow_shrink: bool,
}

/// Everything that one run sends to a server.
struct Findings {
    report: NewReport,
    /// Whether the listing lacks some kinds.
    is_partial: bool,
    running: RunningReport,
    nodes: Option<NodeFacts>,
}

impl Reporter<'_> {
    /// Replaces the cluster's report.
    pub async fn run(&self, source: Source) -> Result<ReportChange, Failure> {
        let findings = self.collect(source).await;
        let client = self.client.clone().with_timeout(WRITE_TIMEOUT);
        // A report can be repeated safely, so an unknown outcome or a partitioned region need not end it.
        let mut failure = Failure::no_server("no server is configured", "set `--server`");
        for server in probes::responsive_first(&client).await {
            let receiver = client.filter_servers(|other| other == server);
            match self.send(&receiver, &findings).await {
                Ok(change) => return Ok(change),
                // The address may belong to another registry, or a network rule may apply only to it.
                Err(latest) if !failure.is_refused() => failure = latest,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    async fn collect(&self, source: Source) -> Findings {
        let Source {
            listing,
            kubernetes,
        } = source;
        let room = MAX_REPORT_REFERENCES - listing.images.len();
        warn_about_omissions(&listing, room);
        let is_partial = !listing.gaps.is_empty();
        let nodes = self
            .nodes
            .describe(
                kubernetes.as_ref(),
                &self.client,
                self.connector,
                &self.hosts,
                &listing,
            )
            .await;
        let files = |named: &BTreeSet<String>| {
            nodes
                .as_ref()
                .map_or(Files::Read, |nodes| nodes.files(named))
        };
        let mut idle = listing
            .containers
            .idle(&listing.idle_workloads, files(&BTreeSet::new()));
        idle.truncate(MAX_RUNNING_IMAGES);
        let servers: &[String] = if self.tests_paths {
            self.client.servers()
        } else {
            &[]
        };
        let running = RunningReport {
            images: listing.containers.running(&listing.images, files),
            idle,
            addresses: [servers, &self.hosts].concat(),
        };
        let report = NewReport {
            images: listing.images,
            possible_images: listing
                .possible_images
                .into_iter()
                .chain(listing.guesses)
                .take(room)
                .collect(),
            warm_regions: self
                .warm_regions
                .iter()
                .map(RegionName::to_string)
                .collect(),
            overdue_after_seconds: Some(self.overdue_after.as_secs()),
            grace_seconds: self.grace.map(|grace| grace.as_secs()),
            // A listing from the API is known to be complete.
            allow_shrink: self.allow_shrink || kubernetes.is_some(),
        };
        Findings {
            report,
            is_partial,
            running,
            nodes,
        }
    }

    /// Sends the findings to one server. A failure to record the paths is only a warning.
    async fn send(&self, receiver: &Client, findings: &Findings) -> Result<ReportChange, Failure> {
        let request = PutReport {
            name: self.name.clone(),
            query: NewReportQuery {
                partial: findings.is_partial.then_some(true),
            },
            body: findings.report.clone(),
        };
        let mut change = receiver.send(request).await?;
        if change.accepts_running {
            let request = PutRunningImages {
                name: self.name.clone(),
                body: findings.running.clone(),
            };
            receiver.send(request).await?;
        }
        let plan = change.probe.take();
        if self.tests_paths
            && (plan.is_some() || change.accepts_running)
            && let Err(failure) = self
                .send_paths(receiver, plan.as_ref(), findings.nodes.as_ref())
                .await
        {
            eprintln!(
                "warning: failed to record the failover paths: {}",
                escape_line(failure.message())
            );
        }
        Ok(change)
    }

    async fn send_paths(
        &self,
        receiver: &Client,
        plan: Option<&ProbePlan>,
        nodes: Option<&NodeFacts>,
    ) -> Result<(), Failure> {
        let prober = self
            .client
            .clone()
            .with_aliases(&self.hosts)
            .with_http(self.connector.runtime_http()?);
        let request = PutReportPaths {
            name: self.name.clone(),
            body: probes::check(&prober, &self.hosts, plan, nodes).await?,
        };
        receiver.send(request).await.map(drop)
    }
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
