//! Gathers the inputs of the cluster status from the local state and from the other nodes.

use std::io;
use std::time::Duration;

use crate::api::admin::call::{Api, node_statuses};
use crate::api::admin::status::inputs::StatusInputs;
use crate::api::admin::status::object_storage;
use crate::api::admin::status::round_trips::RoundTrips;
use crate::api::types::{StateHash, Status};
use crate::consensus::RaftStatus;
use crate::model::policy::Prefix;
use crate::model::topology::NodeId;
use crate::state::query::NodeInfo;

const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The reported number of under-replicated pushes is capped at this value.
const MAX_UNDER_REPLICATED_PUSHES: usize = 1000;

/// Returns the full cluster status, for callers with `*:admin`.
pub async fn status(api: &Api) -> io::Result<Status> {
    Ok(gather(api).await?.evaluate())
}

/// Returns the status without upstream errors, which name other teams' registries and repositories,
/// without the messages of object stores, which name cloud accounts and roles, without paths, and
/// without the savings of deltas, which reveal how similar the layers of other teams are.
pub(crate) async fn redacted_status(api: &Api) -> io::Result<Status> {
    let mut inputs = gather(api).await?;
    inputs.shows_paths = false;
    for status in inputs.statuses.values_mut() {
        object_storage::redact(status);
        status.savings = None;
        if !status.upstream_troubles.is_empty() {
            status.upstream_troubles = vec!["an upstream registry is failing".to_owned()];
        }
    }
    Ok(inputs.evaluate())
}

async fn gather(api: &Api) -> io::Result<StatusInputs> {
    // Include recent writes through other regions, such as a policy change.
    api.metadata.refresh().await;
    let view = api.metadata.view();
    let nodes = with_raft_members(&api.metadata.status(), view.nodes()?);
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    // A node that has just started should not report a missing leader before it can hear from one.
    let leader_contact = api.metadata.probe_leader(LEADER_TIMEOUT);
    let (statuses, _) = tokio::join!(node_statuses(api, &ids), leader_contact);
    let (statuses, raft) = (statuses?, api.metadata.status());
    let (index, hash) = view.state_hash()?;
    let required_ack_regions = if view.policy(&Prefix::All)?.accept_unmet.value {
        1
    } else {
        view.needed_under(&Prefix::All)?
    };
    Ok(StatusInputs {
        local_id: api.peers.identity().node(),
        cluster: view.cluster()?,
        state_hash: StateHash {
            index,
            hash: hex::encode(hash),
        },
        placements: view.placements()?,
        under_replicated: view.under_replicated()?,
        placement_rules: view.copy_rules()?,
        under_replicated_pushes: view
            .under_replicated_pushes(None, MAX_UNDER_REPLICATED_PUSHES)?
            .len() as u64,
        required_ack_regions,
        round_trips: RoundTrips::from_statuses(&statuses),
        profile: api.profile,
        preferred_leader: view.preferred_region()?.map(|region| region.to_string()),
        gc_pause: view.collection_pause()?,
        last_backups: view.last_backups()?,
        maintenance: view.maintenance()?.map(|(maintenance, _)| maintenance),
        clock_offsets_ms: api.peers.clocks_ahead(),
        peer_address: api.peers.identity().peer_address().to_owned(),
        shows_paths: true,
        raft,
        nodes,
        statuses,
    })
}

/// Adds the Raft members that have no node record in the local state yet.
fn with_raft_members(raft: &RaftStatus, mut nodes: Vec<NodeInfo>) -> Vec<NodeInfo> {
    for (id, node) in &raft.members {
        if nodes.iter().any(|known| known.id == *id) {
            continue;
        }
        let (region, role) = (node.region.clone(), node.role);
        nodes.push(NodeInfo::new(*id, region, &node.peer, role));
    }
    nodes
}
