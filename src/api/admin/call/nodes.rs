//! Looks up cluster nodes and collects their status reports.

use std::io;
use std::time::Duration;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::error::ApiError;
use crate::api::types::RegistryAddresses;
pub use crate::health::NodeStatuses;
use crate::health::{self, PeerReports, StatusInputs};
use crate::model::proto::peer::v1 as peer;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::state::query::NodeInfo;

/// Requests the status of the other `nodes` concurrently, and adds this node's own.
pub async fn node_statuses(api: &Api, nodes: &[NodeId]) -> io::Result<NodeStatuses> {
    let (sources, mut none) = (api.health_sources(), PeerReports::default());
    Ok(sources.statuses_and_extras(nodes, &mut none).await?.0)
}

/// Compares the blob files of `node` with its holder records.
pub(crate) async fn compare_files(
    api: &Api,
    node: NodeId,
    timeout: Duration,
) -> Result<peer::CompareResponse, String> {
    if let Some(registry) = api.local_registry(node) {
        let comparison = tokio::time::timeout(timeout, registry.inventory().compare()).await;
        let comparison = comparison.map_err(|_| "the listing of its files timed out".to_owned())?;
        return comparison.map_err(|error| error.to_string());
    }
    let request = peer::CompareRequest {};
    let comparison = api.peers.compare(node, request, timeout).await;
    comparison.map_err(|error| error.to_string())
}

/// Returns the nodes that store blobs, sorted by region. With `only`, returns that region's nodes,
/// and fails if there are none.
pub fn data_nodes(api: &Api, only: Option<&RegionName>) -> Result<Vec<NodeInfo>, ApiError> {
    let mut nodes = api.metadata.view().nodes()?;
    nodes.retain(|node| node.keeps_blobs() && only.is_none_or(|only| node.region == *only));
    nodes.sort_by(|a, b| (&a.region, a.id).cmp(&(&b.region, b.id)));
    match only.filter(|_| nodes.is_empty()) {
        None => Ok(nodes),
        Some(only) => Err(ApiError::unknown(
            format!("region {only} does not exist or does not store blobs"),
            "list the regions with `roadstead status`",
        )),
    }
}

/// Returns the region's active node, which votes or stores blobs, or else one of its standbys,
/// the nodes that can take over from it.
pub fn active_node(api: &Api, region: &str) -> io::Result<Option<NodeInfo>> {
    let nodes = api.metadata.view().nodes()?.into_iter();
    let in_region = nodes.filter(|node| node.region.as_str() == region);
    Ok(in_region.min_by_key(|node| node.target_role() == Role::Standby))
}

/// Asks the regions that serve clients for their URLs.
pub(crate) async fn registry_addresses(api: &Api) -> Result<RegistryAddresses, ApiError> {
    let (nodes, mut found) = (data_nodes(api, None)?, RegistryAddresses::default());
    let statuses = node_statuses(api, &Vec::from_iter(nodes.iter().map(|node| node.id))).await?;
    for node in nodes {
        match statuses.get(&node.id) {
            Some(status) => {
                let own = found.regions.entry(node.region.to_string()).or_default();
                own.extend(status.registry_urls.iter().cloned());
                found.urls.extend(status.registry_urls.iter().cloned());
            }
            None => found.unreachable.push(node.region.to_string()),
        }
    }
    Ok(found)
}

/// Collects the inputs of the status, which are redacted unless they are for a caller with `*:admin`.
pub(crate) async fn gather(api: &Api, is_for_admin: bool) -> io::Result<StatusInputs> {
    health::gather(&api.health_sources(), is_for_admin).await
}
