//! Combines the checks into the one list from which every verdict follows.

use crate::health::drills::Subjects;
use crate::health::inputs::StatusInputs;
use crate::health::types::Region;
use crate::model::conditions::{Condition, codes, normalize};
use crate::state::query::NodeInfo;

impl StatusInputs {
    /// Returns all conditions, most urgent first, without filtering by audience.
    pub(in crate::health) fn conditions(&self, regions: &[Region]) -> Vec<Condition> {
        let mut all = Vec::new();
        for node in &self.nodes {
            all.extend(self.node_conditions(node));
        }
        self.check_quorum(&mut all);
        self.check_arbiter(&mut all);
        self.check_members(regions, &mut all);
        self.check_first_fills(&mut all);
        self.check_declared(&mut all);
        let urls = self.published_urls();
        all.extend(self.drills.failures(&Subjects { regions, urls }));
        all.extend(self.drills.unreadable_images());
        all.extend(self.drills.overdue());
        self.check_network(regions, &mut all);
        self.check_addresses(&mut all);
        self.check_buckets(regions, &mut all);
        self.check_replication(regions, &mut all);
        self.check_behind(regions, &mut all);
        self.check_expiries(&mut all);
        self.check_settings(&mut all);
        all.extend(self.stored_conditions.iter().cloned());
        normalize(&mut all);
        all
    }

    /// Returns the conditions that follow from the report of `node` alone. They stay the same whichever
    /// other nodes fail, so the outage calculation builds on them.
    pub(in crate::health) fn node_conditions(&self, node: &NodeInfo) -> Vec<Condition> {
        let Some(status) = self.statuses.get(&node.id) else {
            return Vec::new();
        };
        let reported = self.reported.get(&node.id).into_iter().flatten();
        // This one concerns every region, so `check_quorum` reports it.
        let reported = reported.filter(|it| !codes::WRITES_STALLED.matches(it));
        let mut all = Vec::from_iter(reported.cloned().map(|mut condition| {
            condition.nodes = Some([node.id].into());
            // An earlier release names no subject.
            if condition.subject == "cluster" {
                condition.subject = format!("region {}", node.region);
            }
            condition
        }));
        self.check_process(node, status, &mut all);
        self.check_disks(node, status, &mut all);
        self.check_certificates(node, status, &mut all);
        self.check_server_errors(node, &mut all);
        all
    }
}
