//! The links between the nodes, their round trips and their clocks.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::health::inputs::{StatusInputs, about_node};
use crate::health::types::Region;
use crate::health::{clocks, links};
use crate::model::conditions::{Condition, codes};
use crate::model::service::Availability::{Degraded, Yes};
use crate::model::topology::NodeId;
use crate::state::query::NodeInfo;

impl StatusInputs {
    pub(super) fn check_network(&self, regions: &[Region], all: &mut Vec<Condition>) {
        let name = |id: NodeId| self.name_of(id);
        for link in links::broken(&self.statuses, name) {
            let nodes = [&link.from, &link.to].map(|it| self.outage_of(it).nodes);
            let condition =
                codes::LINK_BROKEN.of_region("", &nodes[0] | &nodes[1], links::warning(&link));
            all.push(condition.about(format!("link from {} to {}", link.from, link.to)));
        }
        for node in &self.nodes {
            all.extend(self.failing_connections(regions, node));
        }
        all.extend(self.rejecting_addresses.iter().map(|address| {
            let condition = codes::ADDRESS_REJECTS_CALLS.of_cluster(format!(
                "the node at {address} rejects the calls to the member with that address; check \
                 its certificate, and whether a restore or recovery has made it a second cluster"
            ));
            condition.about(format!("address {address}"))
        }));
        let latency = self
            .round_trips
            .warning(self.profile, &self.raft.voters, name);
        // On one machine, a long round trip means busy cores, which no profile remedies.
        let address = self.peer_address.parse::<SocketAddr>();
        let latency = latency.filter(|_| !address.is_ok_and(|it| it.ip().is_loopback()));
        all.extend(latency.map(|it| codes::ROUND_TRIP_TOO_LONG.of_cluster(it)));
        all.extend(clocks::conditions(&self.clock_errors_ms(), name));
        all.extend(self.learner_conditions());
    }

    /// Reports the peers to which `node` cannot open new connections. Blob transfers open them as
    /// they need them, so requests that depend on those peers can already fail.
    fn failing_connections(&self, regions: &[Region], node: &NodeInfo) -> Option<Condition> {
        let peers = self.unconnectable(node.id);
        let others = self.nodes.iter().filter(|it| peers.contains(&it.id));
        let others = BTreeSet::from_iter(others.map(|it| &it.region));
        others.first()?;
        let mut receivers = self.storing_regions(regions);
        receivers.retain(|region| !others.contains(region) || **region == node.region);
        let lacks_receivers = self
            .policies
            .iter()
            .any(|it| self.shortfall(it, &receivers).is_some());
        let (unavailable_blobs, _) = self.serving().cost(&self.placements, &peers);
        let effect = |can_fail: bool| {
            if can_fail && node.role.serves_registry() {
                Degraded
            } else {
                Yes
            }
        };
        let others = Vec::from_iter(others.iter().map(|it| it.as_str())).join(", ");
        let (code, advice) = if peers == self.date_conflicts(node.id) {
            (
                codes::PEER_CERTIFICATE_DATES,
                "a clock is outside the dates of a peer certificate, so correct it",
            )
        } else {
            (
                codes::NEW_CONNECTIONS_FAIL,
                "check the firewalls, load balancers and peer certificates",
            )
        };
        let message = format!(
            "region {} cannot open new connections to {others}, although its open ones work, so a \
             restart would cut it off from them; {advice} before any node restarts",
            node.region
        );
        let condition = about_node(code, node, message);
        Some(condition.with_effect(effect(unavailable_blobs > 0), effect(lacks_receivers)))
    }
}
