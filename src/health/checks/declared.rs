//! Whether the nodes' configurations agree with the membership, which alone decides the roles.

use std::collections::{BTreeMap, BTreeSet};

use crate::health::inputs::{StatusInputs, about_node};
use crate::model::conditions::{Code, Condition, abridged, codes};
use crate::model::topology::Role;
use crate::state::query::NodeInfo;

/// The nodes whose lists have the same difference, by the regions that differ.
type Differences<'a> = BTreeMap<Vec<&'a str>, Vec<&'a NodeInfo>>;

impl StatusInputs {
    pub(super) fn check_declared(&self, all: &mut Vec<Condition>) {
        let members = self.nodes.iter().chain(&self.awaited);
        let staying = members.clone().filter(|it| it.removing == 0);
        let staying = BTreeSet::from_iter(staying.map(|it| it.region.as_str()));
        let mut known = BTreeSet::from_iter(members.map(|it| it.region.as_str()));
        known.extend(self.pending_joins.iter().map(|it| it.region.as_str()));
        let (mut lacking, mut surplus) = (Differences::new(), Differences::new());
        for node in &self.nodes {
            let Some(declared) = self.reports.get(&node.id).map(|it| &it.declared) else {
                continue;
            };
            all.extend(declared.role.and_then(|role| role_differs(node, role)));
            let listed = BTreeSet::from_iter(declared.regions.iter().map(String::as_str));
            if !listed.is_empty() {
                let unlisted = staying.difference(&listed).copied().collect();
                lacking.entry(unlisted).or_default().push(node);
                let absent = listed.difference(&known).copied().collect();
                surplus.entry(absent).or_default().push(node);
            }
        }
        all.extend(describe(codes::REGION_LIST_INCOMPLETE, &lacking, |names| {
            format!(
                "lacks regions of the cluster ({names}); add them to the list, or a node may \
                 create a second cluster if it loses its data while they are down"
            )
        }));
        all.extend(describe(codes::REGION_NOT_MEMBER, &surplus, |names| {
            format!(
                "has regions that are not members ({names}); delete the entry of a region that was \
                 removed or will not join, or start the node of a new region"
            )
        }));
    }
}

/// Returns a condition for each difference. `problem` completes its message.
fn describe(code: Code, differences: &Differences, problem: fn(&str) -> String) -> Vec<Condition> {
    let conditions = differences.iter().filter_map(|(names, nodes)| {
        let regions = BTreeSet::from_iter(nodes.iter().map(|it| it.region.as_str()));
        let regions = Vec::from_iter(regions);
        let message = format!(
            "in {}, cluster.regions {}",
            abridged(&regions)?,
            problem(&abridged(names)?)
        );
        // The console shows the condition at each region that the subject names.
        Some(code.of_region(regions.join(", "), nodes.iter().map(|it| it.id), message))
    });
    conditions.collect()
}

fn role_differs(node: &NodeInfo, configured: Role) -> Option<Condition> {
    let (region, role) = (&node.region, node.target_role());
    // A failover swaps the roles of a region's nodes, whatever their configurations say.
    if role == configured || [role, configured].contains(&Role::Standby) {
        return None;
    }
    let change = match (role, configured) {
        (Role::Learner, Role::Voter) => format!("run `roadstead region promote {region}`"),
        (Role::Voter, Role::Learner) => format!("run `roadstead region demote {region}`"),
        _ => format!("add a new region as a {configured}"),
    };
    let message = format!(
        "region {region} is a {role}, but its node is configured as a {configured}; set its role \
         to {role} in the configuration or the Helm values, or {change}"
    );
    Some(about_node(codes::ROLE_DIFFERS, node, message))
}
