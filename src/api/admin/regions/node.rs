//! Finds a region's active node, and counts the unfinished pushes that block the region's removal.
//!
//! The active node votes and stores the region's blobs. Any other nodes are its standbys, which
//! also serve clients and can take over from it.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;

use crate::api::admin::call::{Api, ApiError, active_node, gather};
use crate::api::admin::regions::tolerance::ArbiterSetup;
use crate::model::policy::Prefix;
use crate::model::proto::peer::v1::VouchedRequest;
use crate::state::View;
use crate::state::query::NodeInfo;

pub const HINT: &str = "check the regions and pending changes with `roadstead region list`";
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects the nodes' reports of the arbiter. Calls no node if this one knows of no arbiter.
pub async fn arbiter_setup(api: &Api) -> io::Result<ArbiterSetup> {
    if api.metadata.arbiter_status().is_none() {
        return Ok(ArbiterSetup::default());
    }
    Ok(ArbiterSetup::of(&gather(api, true).await?))
}

/// Returns whether an operator has set `on-unmet` for all repositories, to either value.
pub fn has_on_unmet(api: &Api) -> io::Result<bool> {
    let policy = api.metadata.view().policy(&Prefix::All)?;
    Ok(policy.accept_unmet.from.is_some())
}

pub fn unknown_region(region: &str) -> ApiError {
    ApiError::unknown(
        format!("region {region:?} is not a member of the cluster"),
        HINT,
    )
}

/// Returns the region's active node, or fails with 404 if the region is not a member.
pub fn member_node(api: &Api, region: &str) -> Result<NodeInfo, ApiError> {
    let is_awaited = api
        .metadata
        .view()
        .awaited_nodes()?
        .iter()
        .any(|it| it.region.as_str() == region);
    active_node(api, region)?.ok_or_else(|| match is_awaited {
        true => ApiError::unknown(
            format!("region {region:?} is not a member until its node has joined"),
            "start its node; if its disk is destroyed and it gets no new one, give up with `roadstead region cancel-add`",
        ),
        false => unknown_region(region),
    })
}

/// Counts the links (uploaded blobs that no manifest references yet) and the uploads that exist
/// only in the region of the active `node`. Returns `None` if that node does not respond.
pub async fn unfinished_pushes(api: &Api, node: &NodeInfo) -> Option<(u64, u64)> {
    let (links, mut uploads) = unfinished_pushes_on(api, node).await?;
    let view = api.metadata.view();
    // Standbys accept uploads until the grace period of the region's drain ends.
    if view.log_time_ms().ok()? < node.drained_at_ms.saturating_add(node.grace_ms) {
        // A standby acknowledges only blobs that another node has, so only its uploads matter.
        let mut standbys = view.nodes().ok()?;
        standbys.retain(|other| other.region == node.region && other.id != node.id);
        let requests = standbys.iter().map(|node| unfinished_pushes_on(api, node));
        let responses = join_all(requests).await.into_iter().flatten();
        uploads += responses.map(|(_, uploads)| uploads).sum::<u64>();
    }
    Some((links, uploads))
}

/// Returns the numbers of local links and uploads on one node, or `None` if it does not respond.
async fn unfinished_pushes_on(api: &Api, node: &NodeInfo) -> Option<(u64, u64)> {
    if !node.target_role().serves_registry() {
        return Some((0, 0));
    }
    if let Some(registry) = api.local_registry(node.id) {
        let counts = registry.drain().uncommitted().await.ok()?;
        return Some((counts.links, counts.uploads));
    }
    // `vouched` is the peer call that returns the same two counts.
    let request = api.peers.vouched(node.id, VouchedRequest {}, PEER_TIMEOUT);
    let response = request.await.ok()?;
    Some((response.links, response.uploads))
}

/// Describes the running drill if it targets `region`, which then only appears to have failed.
pub(super) fn describe_drill(view: &View, region: &str) -> io::Result<Option<String>> {
    let running = view.maintenance()?.map(|(record, _)| record);
    // Only drill IDs start with `d-`.
    let drill = running.filter(|it| it.region == region && it.id.starts_with("d-"));
    Ok(drill.map(|it| {
        format!(
            "region {region} is in the drill {} ({}, started by {}), so it may not have failed",
            it.id, it.what, it.actor
        )
    }))
}
