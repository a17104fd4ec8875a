//! Starts, renews and ends a drill's fault on the nodes that simulate it.
//!
//! Invariant: if a node does not accept a link or disk fault, the fault is ended on every node.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::api::admin::call::{Api, ApiError, active_node};
use crate::api::admin::drills::running::HINT;
use crate::api::types::{Maintenance, Scenario};
use crate::cluster::simulated_faults::simulate_fault;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::simulate_fault_request::Fault;
use crate::model::proto::state::v1::Blank;
use crate::model::topology::Role;
use crate::net::peers::PeerError;
use crate::state::query::NodeInfo;
use crate::util::clock::milliseconds;

const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a call is retried. The call itself may have to cross the faulty link, and must still
/// arrive before the previous lease expires.
const RETRY_DURATION: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Simulates the drill's fault for `duration`. Zero ends the fault. Does nothing in scenarios that
/// act through the replicated state.
pub async fn set_fault(api: &Api, drill: &Maintenance, duration: Duration) -> Result<(), ApiError> {
    match Scenario::from_name(&drill.what) {
        Some(scenario) if scenario.partitions_region() => {
            set_partition(api, drill, scenario, duration).await
        }
        Some(scenario) if scenario.is_partial() => {
            let faults = node_faults(api, drill, scenario)?;
            let result = apply(api, &drill.id, &faults, duration).await;
            if result.is_err() && !duration.is_zero() {
                // On a node that misses this call too, the fault ends when its lease expires.
                let _ = apply(api, &drill.id, &faults, Duration::ZERO).await;
            }
            result.map_err(|reason| ApiError::conflict(reason, HINT))
        }
        _ => Ok(()),
    }
}

async fn set_partition(
    api: &Api,
    drill: &Maintenance,
    scenario: Scenario,
    duration: Duration,
) -> Result<(), ApiError> {
    let Some(node) = active_node(api, &drill.region)? else {
        return Ok(());
    };
    // The `cut_off` peer call makes the region's node isolate itself.
    let request = pb::CutOffRequest {
        drill: drill.id.clone(),
        for_ms: milliseconds(duration),
        clients: scenario == Scenario::RegionDown,
    };
    let result = api.peers.cut_off(node.id, request, PEER_TIMEOUT).await;
    result
        .map(drop)
        .map_err(|error| ApiError::conflict(error, HINT))
}

/// Returns every node of the drill's regions, including standbys, with the fault that it simulates.
fn node_faults(
    api: &Api,
    drill: &Maintenance,
    scenario: Scenario,
) -> io::Result<Vec<(NodeInfo, Fault)>> {
    let nodes = api.metadata.view().nodes()?;
    let nodes_in = |region: &str| -> Vec<&NodeInfo> {
        let in_region = nodes.iter().filter(|node| node.region.as_str() == region);
        in_region.collect()
    };
    let near = nodes_in(&drill.region);
    let far = drill.peer_region.as_deref().map_or_else(Vec::new, nodes_in);
    let mut faults = Vec::new();
    for (side, other_side) in [(&near, &far), (&far, &near)] {
        let peers = other_side.iter().map(|node| node.id.0).collect();
        let fault = match scenario {
            Scenario::BrokenLink => Fault::BrokenLink(pb::BrokenLink { peers }),
            Scenario::SlowLink => Fault::SlowLink(pb::SlowLink {
                peers,
                bytes_per_second: drill.bytes_per_second.unwrap_or_default(),
            }),
            _ => Fault::StalledDisk(Blank {}),
        };
        faults.extend(side.iter().map(|&node| (node.clone(), fault.clone())));
    }
    Ok(faults)
}

/// Sends each node its fault. This node's fault can block its own calls, so it starts last and ends
/// first.
async fn apply(
    api: &Api,
    drill: &str,
    faults: &[(NodeInfo, Fault)],
    duration: Duration,
) -> Result<(), String> {
    let request = |fault: &Fault| pb::SimulateFaultRequest {
        drill: drill.to_owned(),
        for_ms: milliseconds(duration),
        fault: Some(fault.clone()),
    };
    let failure = |node: &NodeInfo, reason: String| {
        let action = if duration.is_zero() {
            "end"
        } else {
            "simulate"
        };
        let region = &node.region;
        format!("failed to {action} the fault in region {region}: {reason}")
    };
    let local_id = api.peers.identity().node();
    let mut calls = Vec::new();
    for (node, fault) in faults.iter().filter(|(node, _)| node.id != local_id) {
        let request = request(fault);
        calls.push(async move {
            let sent = send(api, node, request).await;
            sent.map_err(|reason| failure(node, reason))
        });
    }
    let apply_locally = || {
        let (node, fault) = faults.iter().find(|(node, _)| node.id == local_id)?;
        let applied = simulate_fault(&api.peers, api.registry.as_ref(), &request(fault));
        Some(applied.map_err(|reason| failure(node, reason)))
    };
    let mut results: Vec<Result<(), String>> = Vec::new();
    if duration.is_zero() {
        results.extend(apply_locally());
    }
    let sent = join_all(calls).await;
    results.extend(sent);
    if !duration.is_zero() {
        results.extend(apply_locally());
    }
    results.into_iter().collect()
}

async fn send(api: &Api, node: &NodeInfo, request: pb::SimulateFaultRequest) -> Result<(), String> {
    let deadline = Instant::now() + RETRY_DURATION;
    loop {
        let call = api
            .peers
            .simulate_fault(node.id, request.clone(), PEER_TIMEOUT);
        match call.await {
            Ok(_) => return Ok(()),
            Err(PeerError::Refused(_, reason)) => return Err(reason),
            // A standby that is down does not prevent a drill.
            Err(_) if node.target_role() == Role::Standby => return Ok(()),
            Err(error) if Instant::now() >= deadline => return Err(error.to_string()),
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}
