//! Looks up cluster nodes and collects their status reports.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::error::ApiError;
use crate::cluster::node_status::{node_status, status_extras};
use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::net::peers::extension::StatusExtras;
use crate::state::query::{NodeInfo, Serving};

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The status that each node reported. Nodes that did not respond in time are absent.
pub type NodeStatuses = BTreeMap<NodeId, NodeStatusResponse>;

/// Requests the status of the other `nodes` concurrently, and adds this node's own.
pub async fn node_statuses(api: &Api, nodes: &[NodeId]) -> io::Result<NodeStatuses> {
    Ok(statuses_and_extras(api, nodes).await?.0)
}

/// Like [`node_statuses`], and also returns the bucket or storage account of each node that has one.
pub(crate) async fn statuses_and_extras(
    api: &Api,
    nodes: &[NodeId],
) -> io::Result<(NodeStatuses, BTreeMap<NodeId, StatusExtras>)> {
    let local_id = api.peers.identity().node();
    let others = nodes.iter().filter(|id| **id != local_id);
    let others = others
        .map(|&id| async move { (id, api.peers.status_and_extras(id, STATUS_TIMEOUT).await) });
    let (mut statuses, mut extras) = (NodeStatuses::new(), BTreeMap::new());
    for (id, response) in join_all(others).await {
        match response {
            Ok((status, own)) => {
                statuses.insert(id, status);
                extras.insert(id, own);
            }
            Err(error) => tracing::debug!(%error, "failed to get a node's status"),
        }
    }
    let local_status = node_status(&api.metadata, api.registry.as_ref(), &api.repair)?;
    statuses.insert(local_id, local_status);
    extras.insert(
        local_id,
        status_extras(&api.metadata, api.registry.as_ref()),
    );
    Ok((statuses, extras))
}

/// Returns the nodes whose replicas can be pulled: those in a region where some node responds, is not
/// shutting down, and can read its storage. A standby serves the bucket of its region's active node.
pub(crate) fn serving(nodes: &[NodeInfo], statuses: &NodeStatuses) -> Serving {
    let can_read = |status: &NodeStatusResponse| {
        let storage = status
            .health
            .as_ref()
            .and_then(|health| health.storage.as_ref());
        let reads = status
            .object_storage
            .as_ref()
            .and_then(|bucket| bucket.read.as_ref());
        !status.is_stopping
            && storage.is_none_or(|storage| storage.stalled_blob_volume.is_empty())
            && reads.is_none_or(|reads| !reads.failing)
    };
    Serving::new(nodes, |region| {
        let mut in_region = nodes.iter().filter(|node| node.region == *region);
        in_region.any(|node| statuses.get(&node.id).is_some_and(can_read))
    })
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
