//! Finds out which region each address of the command leads to, and which addresses are shared names.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};

use crate::api::types::RegionList;
use crate::cli::connection::Client;
use crate::cli::drill::probe::Server;
use crate::cli::drill::{probe, shared_name};
use crate::cli::output::Failure;

/// Returns the shared names, and then the regional URLs, among the servers that respond.
pub async fn find_servers(client: &Client) -> Result<(Vec<Server>, Vec<Server>), Failure> {
    let servers = find_regions(client).await?;
    let list: RegionList = client.get("/api/v1/regions").await?;
    let node_count = |name: &str| {
        let member = list
            .regions
            .iter()
            .find(|member| member.region.name == name);
        member.map_or(0, |member| member.region.nodes.len())
    };
    let (shared, regional) = shared_name::split(servers.clone(), &list.registry_urls, node_count);
    // Without regional URLs, the drill is also controlled and measured through the shared names.
    Ok(if regional.is_empty() {
        (shared, servers)
    } else {
        (shared, regional)
    })
}

/// Returns the servers that respond, with the region of each. Refuses a server without a valid login,
/// whose probes would look like an outage.
///
/// Other servers are not probed. The preflight checks report whether their regions are up.
async fn find_regions(client: &Client) -> Result<Vec<Server>, Failure> {
    let requests = client.servers().iter().map(|url| async move {
        let request = client.request(Method::GET, &format!("{url}/v2/"));
        let response = request.timeout(Duration::from_secs(10)).send().await.ok()?;
        let server = Server {
            url: url.clone(),
            region: probe::region_of(&response)?,
        };
        if response.status() == StatusCode::UNAUTHORIZED {
            return Some(Err(Failure::refused(
                format!("the drill cannot probe {url}, because you have no valid login there"),
                "run `roadstead login` with the same `--server` addresses",
            )));
        }
        Some(Ok(server))
    });
    let responses = join_all(requests).await.into_iter().flatten();
    let servers: Vec<Server> = responses.collect::<Result<_, _>>()?;
    if servers.is_empty() {
        Err(Failure::no_server(
            format!("no registry responded at {}", client.servers().join(", ")),
            "specify the regions' registries with `--server URL,URL`",
        ))
    } else {
        Ok(servers)
    }
}
