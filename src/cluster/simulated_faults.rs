//! Simulates a broken link, a slow link or a stalled disk on this node, for a failure drill.
//!
//! Every fault lasts only as long as the drill's lease (`net/peers/isolation.rs`).

use std::time::Duration;

use crate::model::proto::peer::v1::SimulateFaultRequest;
use crate::model::proto::peer::v1::simulate_fault_request::Fault;
use crate::model::topology::NodeId;
use crate::net::peers::{LinkFault, Peers};
use crate::registry::Registry;

/// Starts or renews the requested fault for `for_ms` milliseconds, or ends it if that is 0.
///
/// `registry` is `None` on a witness. The error is a message for the operator, and means that
/// nothing has changed.
pub fn simulate_fault(
    peers: &Peers,
    registry: Option<&Registry>,
    request: &SimulateFaultRequest,
) -> Result<(), String> {
    let (drill, isolation) = (request.drill.as_str(), peers.isolation());
    let is_active = isolation.is_leased_by(drill);
    if request.for_ms == 0 {
        if is_active {
            peers.link_faults().clear();
            if let Some(Fault::BrokenLink(link)) = &request.fault {
                for peer in &link.peers {
                    peers.skip_hold_down(NodeId(*peer));
                }
            }
            if let Some(registry) = registry {
                registry.blob_volume().simulate_stall(None);
            }
            isolation.heal(drill);
            tracing::warn!(drill, "a drill ended its simulated fault on this node");
        }
        return Ok(());
    }
    let lease = || isolation.lease_partial_fault(drill, Duration::from_millis(request.for_ms));
    let ids = |nodes: &[u64]| -> Vec<NodeId> { nodes.iter().copied().map(NodeId).collect() };
    let links = peers.link_faults();
    let name = match &request.fault {
        None => return Err("this node's release does not support the fault".to_owned()),
        Some(Fault::BrokenLink(link)) => {
            links.set(&ids(&link.peers), LinkFault::Broken, lease()?);
            "a broken link"
        }
        Some(Fault::SlowLink(link)) => {
            let bytes_per_second = link.bytes_per_second;
            if bytes_per_second == 0 {
                return Err("the rate of a slow link must not be 0".to_owned());
            }
            let fault = LinkFault::Slow { bytes_per_second };
            links.set(&ids(&link.peers), fault, lease()?);
            "a slow link"
        }
        Some(Fault::StalledDisk(_)) => {
            let registry = registry.ok_or("this node has no blob volume")?;
            registry.blob_volume().simulate_stall(Some(lease()?));
            "a stalled disk"
        }
    };
    if !is_active {
        tracing::warn!(drill, "a drill is simulating {name} on this node");
    }
    Ok(())
}
