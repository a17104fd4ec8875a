//! Probes the failover paths for `in-use report`, and renders them for `in-use list`.

use futures_util::future::join_all;
use reqwest::Method;

use crate::agent::paths::{STEP_TIMEOUT, probe};
use crate::api::types::{PathReport, Report};
use crate::cli::kubernetes::node_setup::NodeFacts;
use crate::cli::output;
use crate::client::{Client, Credential, Failure};
use crate::model::consumer::ProbePlan;
use crate::model::units::approximate_duration;
use crate::util::terminal::escape_line;

/// Probes every server of `prober`, and sends the results through `receiver`. The `hosts` among them
/// are shared names. Without a plan, this withdraws the earlier results.
pub async fn check(
    prober: &Client,
    hosts: &[String],
    plan: Option<&ProbePlan>,
    nodes: Option<&NodeFacts>,
    receiver: &Client,
    path: &str,
) -> Result<(), Failure> {
    let remotes = prober.registries()?;
    let pairs = prober.servers().iter().zip(&remotes);
    let mut probes =
        join_all(pairs.filter_map(|(address, remote)| Some(probe(address, remote, plan?)))).await;
    for probe in &mut probes {
        probe.shared |= hosts.contains(&probe.address);
        if probe.error.is_none() {
            probe.error = nodes.and_then(|it| it.connection_error(&probe.address));
        }
        if let Some(error) = &probe.error {
            eprintln!(
                "warning: cannot pull from {}: {}",
                probe.address,
                escape_line(error)
            );
        }
    }
    let nodes = nodes.map(|it| it.setup.clone());
    receiver
        .send::<PathReport>(Method::PUT, path, &PathReport { probes, nodes })
        .await
        .map(drop)
}

/// Sorts the servers that do not respond to the end, because a report would wait minutes for each.
pub async fn responsive_first(client: &Client) -> Vec<&String> {
    let anonymous = client.clone().with_credential(Credential::None);
    let hangs = async |server| {
        let request = anonymous
            .request(Method::GET, &format!("{server}/healthz"))
            .timeout(STEP_TIMEOUT);
        (request.send().await.is_err(), server)
    };
    let mut servers = join_all(client.servers().iter().map(hangs)).await;
    servers.sort_by_key(|(hangs, _)| *hangs);
    servers.into_iter().map(|(_, server)| server).collect()
}

/// Renders the table of clusters by regions, and the failed probes.
pub fn render(reports: &[Report]) -> String {
    let clusters = Vec::from_iter(
        reports
            .iter()
            .filter_map(|report| Some((&report.name, report.paths.as_ref()?))),
    );
    let Some((_, first)) = clusters.first() else {
        return String::new();
    };
    let mut table = output::Columns::of(&clusters).column("CLUSTER", |(name, _)| name);
    for region in first.regions.keys() {
        table = table.optional(region, |(_, paths)| paths.regions.get(region));
    }
    let mut text = format!(
        "\n{}",
        table
            .column("FALLBACK", |(_, paths)| paths.fallback.label())
            .render()
    );
    for (name, paths) in &clusters {
        if let Some(login) = paths
            .node_login
            .as_ref()
            .filter(|it| it.lifetime_seconds > 0)
        {
            text += &format!(
                "{name}: the nodes log in to the mirror with tokens that last {}\n",
                approximate_duration(login.lifetime_seconds)
            );
        }
        for warning in &paths.warnings {
            text += &format!("warning: {name}: {}\n", escape_line(warning));
        }
        for probe in &paths.probes {
            if let Some(error) = &probe.error {
                text += &format!(
                    "warning: {name} cannot pull from {}: {}\n",
                    escape_line(&probe.address),
                    escape_line(error)
                );
            }
        }
    }
    text
}
