//! Tracks the region that is out of service for maintenance or a drill.
//!
//! Invariants:
//! - Maintenance cannot start while another region is in maintenance or draining. That of a voter
//!   also cannot start if the other voters that are not down would have no quorum.
//! - Maintenance expires after the requested time, so a caller that crashes cannot block others.
//!
//! A *drill* is a rehearsed outage of one region. A node is *draining* while it is being prepared
//! for removal, and `gone` once the leader has declared it unreachable.

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::members::drills::MAX_REPORT_BYTES;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::machine::refusal;
use crate::state::machine::version;

const MAX_DURATION_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns a node that prevents the maintenance of `region`.
fn obstacle<'a>(nodes: &'a [NodeInfo], region: &str, version: u32) -> Option<&'a NodeInfo> {
    let others = || nodes.iter().filter(|node| node.region.as_str() != region);
    let voters = nodes.iter().filter(|node| node.role.votes()).count();
    let remaining = others().filter(|node| node.role.votes() && !node.gone);
    let is_voter = nodes
        .iter()
        .any(|node| node.region.as_str() == region && node.role.votes());
    let affects_quorum = is_voter || version < version::VERSION_WITH_LEARNER_MAINTENANCE;
    let lacks_quorum = affects_quorum && remaining.count() <= voters / 2;
    let is_needed = |node: &NodeInfo| {
        version < version::VERSION_WITH_QUORUM_MAINTENANCE || node.role.votes() && lacks_quorum
    };
    others().find(|node| node.gone && is_needed(node) || node.is_leaving() || node.removing > 0)
}

impl Apply<'_> {
    /// Starts maintenance, or extends it if the ID matches the current one.
    pub fn start_maintenance(&mut self, start: &pb::StartMaintenance) -> Decision {
        let Some(mut cluster) = self.tx.get(keys::CLUSTER)? else {
            return Err(refusal::no_cluster_to_maintain().into());
        };
        let (now_ms, version) = (self.log_time_ms()?, version::of_cluster(&cluster));
        let nodes = self.nodes()?;
        if !nodes
            .iter()
            .any(|node| node.region.as_str() == start.region)
        {
            return Err(refusal::no_region_to_maintain(&start.region).into());
        }
        let running = cluster
            .maintenance
            .filter(|record| is_running(record, now_ms));
        let is_extension = running.as_ref().is_some_and(|record| record.id == start.id);
        if let Some(other) = running.filter(|_| !is_extension) {
            let seconds = (other.until_ms - now_ms).div_ceil(1000);
            let (region, kind, actor) = (&other.region, &other.what, &other.actor);
            return Err(refusal::other_maintenance(region, kind, actor, seconds).into());
        }
        if let Some(other) = obstacle(&nodes, &start.region, version).filter(|_| !is_extension) {
            return Err(refusal::other_region_down(&other.region).into());
        }
        cluster.maintenance = Some(pb::MaintenanceRecord {
            region: start.region.clone(),
            id: start.id.clone(),
            // Either "maintenance" or the name of a drill scenario.
            what: start.what.clone(),
            actor: start.actor.clone(),
            until_ms: now_ms.saturating_add(start.for_ms.min(MAX_DURATION_MS)),
            // Whether the region should give up leadership, or also its clients.
            aside: start.aside,
        });
        self.tx.put(keys::CLUSTER, &cluster);
        Ok(DONE)
    }

    /// Ends maintenance and stores the drill report, if any. Succeeds if it has already ended.
    pub fn end_maintenance(&mut self, end: &pb::EndMaintenance) -> Decision {
        let Some(mut cluster) = self.tx.get(keys::CLUSTER)? else {
            return Err(refusal::no_cluster_to_maintain().into());
        };
        if end.report.len() > MAX_REPORT_BYTES {
            return Err(refusal::drill_report_too_large(MAX_REPORT_BYTES).into());
        }
        cluster.maintenance = cluster.maintenance.filter(|record| record.id != end.id);
        cluster.drill_passed_at_ms = cluster.drill_passed_at_ms.max(end.passed_at_ms);
        self.tx.put(keys::CLUSTER, &cluster);
        if !end.report.is_empty() {
            self.store_drill_result(&end.id, end.report.clone())?;
        }
        Ok(DONE)
    }
}

/// Returns whether the maintenance is in effect at log time `now_ms`.
pub fn is_running(maintenance: &pb::MaintenanceRecord, now_ms: u64) -> bool {
    maintenance.until_ms > now_ms
}
