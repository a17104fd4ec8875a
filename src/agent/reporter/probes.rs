//! Tests through which of the registry's addresses the cluster can pull.

use futures_util::future::join_all;
use reqwest::Method;

use crate::agent::paths::{STEP_TIMEOUT, probe};
use crate::agent::reporter::node_setup::NodeFacts;
use crate::api::types::PathReport;
use crate::client::{Client, Credential, Failure};
use crate::model::consumer::ProbePlan;
use crate::util::terminal::escape_line;

/// Probes every server of `prober`. The `hosts` among them are shared names. Without a plan, the
/// result has no probes, which withdraws the earlier ones.
pub async fn check(
    prober: &Client,
    hosts: &[String],
    plan: Option<&ProbePlan>,
    nodes: Option<&NodeFacts>,
) -> Result<PathReport, Failure> {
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
    Ok(PathReport { probes, nodes })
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
