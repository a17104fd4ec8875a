//! Pins an image to regions by replicating its blobs to them ahead of time. Unlike the copies that
//! a pull caches, these replicas are never evicted.
//!
//! Every region is validated before replication starts, so an invalid request changes nothing. The
//! push permission is enough: a pin uses no more of a region's storage than a push to it would, and
//! the account that pushes an image usually also deploys it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, MAX_IMAGE_PARTS, Route, authorize, invalid_image,
    node_statuses, resolve, route, too_large, unavailable,
};
use crate::api::admin::images::complete::ensure_complete;
use crate::api::endpoints::PinImage;
use crate::api::types::{Pin, Pinned, PinnedRegion};
use crate::audit::Outcome;
use crate::model::access::Effect;
use crate::model::oci::{Digest, ImageName};
use crate::model::proto::peer::v1 as peer;
use crate::model::topology::{NodeId, RegionName};
use crate::state::query::NodeInfo;

pub fn routes() -> Vec<Route> {
    vec![route::<PinImage, _>(pin)]
}

const HINT: &str = "nothing was replicated; check the regions with `roadstead status`";
const MAX_REGIONS: usize = 64;
/// The number of blobs that fit in one peer request.
const BLOBS_PER_REQUEST: usize = 8000;
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

async fn pin(
    State(api): State<Api>,
    caller: Caller,
    Body(request): Body<Pin>,
) -> ApiResult<Pinned> {
    let name: ImageName = request.image.parse().map_err(invalid_image)?;
    let effects = &[Effect::Replicate];
    authorize(&api, &caller, &name.repository, "image-pin", &name, effects)?;
    let event = |outcome| caller.event("image-pin", &name, outcome);
    let mut requested_regions = BTreeSet::new();
    for region in &request.regions {
        requested_regions.insert(region.parse::<RegionName>().map_err(invalid_image)?);
    }
    if !(1..=MAX_REGIONS).contains(&requested_regions.len()) {
        return Err(invalid_image(format!(
            "specify between 1 and {MAX_REGIONS} regions"
        )));
    }
    let (digest, _) = resolve(&api, &name).await?;
    let allowed = api.metadata.view().regions(&name.repository)?;
    if let Some(disallowed) = requested_regions.iter().find(|region| !allowed.has(region)) {
        let message = format!(
            "the policy regions={allowed} does not allow storing blobs of {} in region {disallowed}",
            name.repository
        );
        return Err(ApiError::conflict(message, HINT));
    }
    let nodes = select_targets(&api, &requested_regions).await?;
    ensure_complete(&api, &name, &digest).await?;
    // A partitioned region can serve a signed image only if it has the signature too.
    let registry = api.registry.as_ref();
    let repository = registry.and_then(|registry| registry.for_peer("local", &name.repository));
    let signature = match repository {
        Some(repository) => repository.signature_blob(&digest).await,
        None => Ok(None),
    };
    let signature = signature.map_err(|error| unavailable(&error.to_string()))?;
    let (repository, root) = (name.repository.clone(), digest.clone());
    let walked = api.walk(move |view| {
        let mut remaining = MAX_IMAGE_PARTS;
        let Some(mut image) = view.image(&repository, &root, &mut remaining)? else {
            return Ok(None);
        };
        image.blobs.extend(signature);
        let mut missing = Vec::new();
        for region in requested_regions {
            let blobs = view.blobs_without_replica_in(&image, &region)?;
            missing.push((region, blobs));
        }
        Ok(Some(missing))
    });
    let missing = walked.await?.ok_or_else(|| too_large(&name))?;
    let mut regions = Vec::new();
    for (region, blobs) in missing {
        if let Err(reason) = start_replication(&api, nodes[&region], &blobs).await {
            let started = regions
                .iter()
                .map(|started: &PinnedRegion| started.name.as_str());
            let started = match started.collect::<Vec<_>>().join(", ") {
                none if none.is_empty() => "none".to_owned(),
                names => names,
            };
            let reason = format!(
                "failed to start replication to region {region}: {reason}; regions already started: {started}"
            );
            caller.audit(event(Outcome::Failed).with_detail(&reason));
            return Err(unavailable(&reason));
        }
        regions.push(PinnedRegion {
            name: region.to_string(),
            blobs: blobs.len() as u64,
            bytes: blobs.iter().map(|(_, size)| size).sum(),
        });
    }
    caller.audit(event(Outcome::Done).with_detail(request.regions.join(" ")));
    Ok(Json(Pinned {
        repository: name.repository.to_string(),
        reference: name.reference.to_string(),
        digest: digest.to_string(),
        regions,
    }))
}

/// Selects a node in each region to receive the replicas. Fails if a region has no suitable node.
async fn select_targets(
    api: &Api,
    requested_regions: &BTreeSet<RegionName>,
) -> Result<BTreeMap<RegionName, NodeId>, ApiError> {
    let nodes = api.metadata.view().nodes()?;
    let ids: Vec<NodeId> = nodes
        .iter()
        .filter(|node| requested_regions.contains(&node.region))
        .map(|node| node.id)
        .collect();
    let statuses = node_statuses(api, &ids).await?;
    let mut targets = BTreeMap::new();
    for region in requested_regions {
        let region_nodes: Vec<&NodeInfo> = nodes.iter().filter(|n| n.region == *region).collect();
        let found = select_node(&region_nodes, |id| statuses.contains_key(&id))
            .map_err(|reason| ApiError::conflict(format!("region {region} {reason}"), HINT))?;
        targets.insert(region.clone(), found);
    }
    Ok(targets)
}

/// Selects one of a region's nodes. The error completes the sentence "region NAME …".
fn select_node(
    region_nodes: &[&NodeInfo],
    is_reachable: impl Fn(NodeId) -> bool,
) -> Result<NodeId, &'static str> {
    if region_nodes.is_empty() {
        return Err("does not exist");
    }
    let mut data_nodes = region_nodes.iter().filter(|n| n.keeps_blobs()).peekable();
    if data_nodes.peek().is_none() {
        return Err("is a witness and does not store blobs");
    }
    // A draining node is about to leave the cluster. `removing` is 0 until its removal starts.
    let mut not_leaving = data_nodes
        .filter(|node| !node.draining && node.removing == 0)
        .peekable();
    if not_leaving.peek().is_none() {
        return Err("is remote, draining or being removed, and accepts no new replicas");
    }
    let mut reachable = not_leaving.filter(|node| is_reachable(node.id)).peekable();
    if reachable.peek().is_none() {
        return Err("cannot be reached");
    }
    // `listed`: the node has checked its blob files against the metadata since it started.
    let listed = reachable.find(|node| node.listed);
    listed
        .map(|node| node.id)
        .ok_or("has just started and is still listing its blobs")
}

/// Queues `blobs`, given as digests and sizes, for replication to `node`.
async fn start_replication(api: &Api, node: NodeId, blobs: &[(Digest, u64)]) -> Result<(), String> {
    for batch in blobs.chunks(BLOBS_PER_REQUEST) {
        if let Some(registry) = api.local_registry(node) {
            let queued = registry.repairer().prefetch(batch.to_vec());
            queued.map_err(|error| error.to_string())?;
            continue;
        }
        let to_proto = |(digest, size): &(Digest, u64)| peer::BlobToBring {
            digest: digest.to_string(),
            size: *size,
        };
        let request = peer::BringRequest {
            blobs: batch.iter().map(to_proto).collect(),
        };
        let queued = api.peers.bring(node, request, PEER_TIMEOUT).await;
        queued.map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::Role;

    #[test]
    fn rejects_region_that_cannot_store_replicas() {
        let node = |role, draining, listed| NodeInfo {
            draining,
            listed,
            ..NodeInfo::new(NodeId(1), "r1".parse().unwrap(), "", role)
        };
        let chosen = |node: NodeInfo, is_reachable| select_node(&[&node], |_| is_reachable);
        let unknown = select_node(&[], |_| true);
        assert!(unknown.unwrap_err().contains("not exist"));
        for (node, is_reachable, reason) in [
            (node(Role::Witness, false, true), true, "witness"),
            (node(Role::Voter, true, true), true, "draining"),
            (node(Role::Voter, false, true), false, "reached"),
            (node(Role::Voter, false, false), true, "just started"),
        ] {
            assert!(chosen(node, is_reachable).unwrap_err().contains(reason));
        }
        assert_eq!(
            chosen(node(Role::Learner, false, true), true),
            Ok(NodeId(1))
        );
    }
}
