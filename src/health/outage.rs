//! Computes which pushes and which consuming clusters stop, now or without some nodes. Performs no I/O.
//!
//! The status, the risk report, drill plans, maintenance, drains and removals share this calculation.
//! `Serving` does the same for blobs.

use std::collections::{BTreeMap, BTreeSet};

use crate::health::inputs::StatusInputs;
use crate::health::tolerance::LiveNode;
use crate::health::types::{Blocked, Region, Status};
use crate::health::{links, tolerance};
use crate::model::conditions::{Condition, abridged, codes};
use crate::model::consumer::{Consumer, Reach};
use crate::model::service::Availability;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::state::query::{NodeInfo, Serving};

/// A failure in addition to the current ones. The default is none.
#[derive(Clone, Default)]
pub(crate) struct Outage {
    pub nodes: BTreeSet<NodeId>,
    /// Whether the nodes lose only their blobs, and keep voting.
    pub is_storage_only: bool,
    /// The voters after a change of the membership.
    pub voters: Option<BTreeSet<NodeId>>,
}

impl StatusInputs {
    /// Returns the outage of all nodes in `region`.
    pub fn outage_of(&self, region: &str) -> Outage {
        let nodes = self
            .nodes
            .iter()
            .filter(|node| node.region.as_str() == region);
        Outage {
            nodes: nodes.map(|node| node.id).collect(),
            ..Outage::default()
        }
    }

    /// Returns the effect of giving `region` this role, or of removing it. Pending changes count as complete.
    pub fn change_of(&self, region: &str, role: Option<Role>) -> Outage {
        let will_vote = |node: &&NodeInfo| match node.target_role() {
            Role::Standby => false,
            _ if node.region.as_str() == region => role.is_some_and(Role::votes),
            own => own.votes() && node.removing == 0,
        };
        Outage {
            voters: Some(
                self.nodes
                    .iter()
                    .filter(will_vote)
                    .map(|node| node.id)
                    .collect(),
            ),
            ..role.map_or_else(|| self.outage_of(region), |_| Outage::default())
        }
    }

    /// Returns the number of voters, and the nodes that work during `outage`.
    fn live_during(&self, regions: &[Region], outage: &Outage) -> (usize, Vec<LiveNode>) {
        let voters = outage
            .voters
            .clone()
            .map_or(self.raft.voters.clone(), Vec::from_iter);
        let mut live = self.live_nodes(regions, &voters);
        live.retain(|node| outage.is_storage_only || !outage.nodes.contains(&node.id));
        (voters.len(), live)
    }

    /// Describes the lack of a quorum after `change`. The state machine itself refuses to lose the last voter.
    pub fn quorum_lost_by(&self, change: &Outage) -> Option<String> {
        let (voters, live) = self.live_during(&self.regions(), change);
        let has_arbiter_vote = live.iter().any(|node| node.has_arbiter_vote);
        let (live, needed) = (live.iter().filter(|it| it.votes).count(), voters / 2 + 1);
        (voters > 0 && live < needed && !has_arbiter_vote).then(|| {
            format!(
                "pushes would stop: only {live} of {voters} voters would be reachable and have \
                 working disks after this change, and a quorum requires {needed}"
            )
        })
    }

    /// Describes a broken link that only the nodes of `outage` can relay.
    pub fn link_cut_by(&self, outage: &Outage) -> Option<String> {
        let broken = links::broken_pairs(&self.statuses);
        let all = BTreeSet::from_iter(self.statuses.keys().copied());
        let [before, after] = [all.clone(), &all - &outage.nodes]
            .map(|ids| tolerance::connected_groups(ids, &broken));
        let is_split = |groups: &[Vec<NodeId>], (a, b): &(NodeId, NodeId)| {
            groups
                .iter()
                .filter(|it| it.contains(a) || it.contains(b))
                .count()
                > 1
        };
        let (from, to) = broken
            .iter()
            .find(|link| is_split(&after, link) && !is_split(&before, link))?;
        let [relay, from, to] = [outage.nodes.first()?, from, to].map(|id| self.name_of(*id));
        Some(format!(
            "region {relay} relays the broken link from {from} to {to}, and no other region can; pushes would stop in one or both of those regions"
        ))
    }

    /// Describes the pushes and the consumers that a drain or removal of `region` stops.
    pub fn departure_warnings(&self, region: &str, outage: Outage) -> Vec<String> {
        let stopped = self.pushes_stopped_by(&self.regions(), &[outage]);
        let pushes = stopped.map(|prefixes| {
            format!("pushes to {prefixes} would stop without the replicas of {region}")
        });
        pushes
            .into_iter()
            .chain(self.consumer_warnings(region))
            .collect()
    }

    /// Returns the warning for a region that stops storing replicas, if a report needs them there.
    pub fn warm_warning(&self, region: &str) -> Option<String> {
        self.warm_regions.contains(region).then(|| {
            format!(
                "without replicas in {region}, the images in use lose a warm region; \
                 name another one in the reports that `roadstead in-use list` shows"
            )
        })
    }

    /// Returns the buckets and storage accounts that several regions use, with those regions.
    pub fn shared_stores(&self) -> BTreeMap<&str, Vec<String>> {
        let mut users: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for node in &self.nodes {
            if let Some(store) = self.stores.get(&node.id) {
                users
                    .entry(store)
                    .or_default()
                    .insert(node.region.to_string());
            }
        }
        let shared = users.into_iter().filter(|(_, regions)| regions.len() > 1);
        shared
            .map(|(store, regions)| (store, Vec::from_iter(regions)))
            .collect()
    }

    /// Returns whether a connected quorum and a data region remain during `outage`. The arbiter counts
    /// for a voter that would get its vote.
    pub fn keeps_quorum(&self, regions: &[Region], outage: &Outage) -> bool {
        let (voters, live) = self.live_during(regions, outage);
        tolerance::accepts_pushes(voters, &live, &links::broken_pairs(&self.statuses))
    }

    /// Returns the regions that can store the blobs of a push during `outage`.
    pub fn storing_during(&self, regions: &[Region], outage: &Outage) -> BTreeSet<&RegionName> {
        let mut storing = self.storing_regions(regions);
        for node in self
            .nodes
            .iter()
            .filter(|node| outage.nodes.contains(&node.id))
        {
            storing.remove(&node.region);
        }
        storing
    }

    /// Returns the prefixes of the policies under which pushes fail during `outage`.
    pub fn blocked_pushes(&self, regions: &[Region], outage: &Outage) -> BTreeSet<String> {
        let storing = self.storing_during(regions, outage);
        let has_quorum = self.keeps_quorum(regions, outage);
        let is_reachable = !self.serving_regions(outage).is_empty();
        // Unlike a failure or a drain, a removal can lower the number of regions that a push needs.
        let is_removal = outage.voters.is_some();
        let mut members = [&self.nodes[..], &self.awaited].concat();
        members.retain(|it| !is_removal || !outage.nodes.contains(&it.id));
        let blocked = self.policies.iter().filter(|policy| {
            let target = self.ack_target(policy, &members);
            let required = if is_removal {
                target.needed
            } else {
                policy.required
            };
            let available = storing.iter().filter(|region| policy.regions.has(region));
            !has_quorum || !is_reachable || target.count(available.copied()) < required
        });
        blocked
            .map(|policy| self.prefix_name(policy).to_owned())
            .collect()
    }

    /// Names the prefixes that accept pushes now, but not during one of the `outages`.
    pub fn pushes_stopped_by(&self, regions: &[Region], outages: &[Outage]) -> Option<String> {
        let blocked = outages
            .iter()
            .flat_map(|outage| self.blocked_pushes(regions, outage));
        let stopped =
            &BTreeSet::from_iter(blocked) - &self.blocked_pushes(regions, &Outage::default());
        abridged(&Vec::from_iter(stopped.iter().map(String::as_str)))
    }

    /// Selects the regions that serve pulls. One without its blobs fetches them.
    pub fn responding(&self) -> Serving {
        let serves = |id: NodeId| {
            self.statuses.contains_key(&id)
                && !self.is_stopping(id)
                && self.own_service(id).pulls == Availability::Yes
        };
        Serving::new(&self.nodes, |region| {
            self.nodes
                .iter()
                .any(|node| node.region == *region && serves(node.id))
        })
    }

    /// Returns the regions that serve pulls during `outage`.
    pub(super) fn serving_regions(&self, outage: &Outage) -> Vec<&str> {
        if outage.is_storage_only {
            return self.responding().regions(&self.nodes);
        }
        self.responding()
            .without(&outage.nodes)
            .regions(&self.nodes)
    }

    /// Returns the responding regions that refuse some or all clients during `outage`, with the causes.
    fn refusing_regions(&self, outage: &Outage, has_quorum: bool) -> BTreeMap<String, String> {
        let remaining = self.nodes.iter().filter(|it| {
            self.statuses.contains_key(&it.id)
                && (outage.is_storage_only || !outage.nodes.contains(&it.id))
        });
        remaining
            .filter_map(|node| {
                let mut service = self.own_service(node.id);
                if !has_quorum
                    && self
                        .reports
                        .get(&node.id)
                        .is_some_and(|it| it.logins_need_quorum)
                {
                    service.add("auth_max_stale", (Availability::Degraded, Availability::No));
                }
                (service.pulls != Availability::Yes).then(|| {
                    (
                        node.region.to_string(),
                        Vec::from_iter(service.pull_causes).join(", "),
                    )
                })
            })
            .collect()
    }

    /// Returns the requests that fail during `outage`, for a caller with `*:admin`.
    pub fn blocked(&self, regions: &[Region], outage: &Outage) -> Blocked {
        let up = self.serving_regions(outage);
        let has_quorum = self.keeps_quorum(regions, outage);
        let consumers = self
            .consumers
            .iter()
            .map(|consumer| (consumer.name.clone(), consumer.reach(&up)));
        Blocked {
            blocked_pulls: self.refusing_regions(outage, has_quorum),
            blocked_pushes: self.blocked_pushes(regions, outage),
            blocked_tag_reads: self
                .linearizable_prefixes
                .iter()
                .filter(|_| !has_quorum)
                .cloned()
                .collect(),
            consumers: consumers
                .filter(|(_, reach)| *reach != Reach::Direct)
                .collect(),
        }
    }

    /// Names the selected consumers, or only counts them if the caller may not see other teams' names.
    fn name_consumers(&self, is_selected: impl Fn(&Consumer) -> bool) -> Option<String> {
        let selected = self
            .consumers
            .iter()
            .filter(|consumer| is_selected(consumer));
        let names = Vec::from_iter(selected.map(|consumer| consumer.name.as_str()));
        let list = abridged(&names)?;
        Some(match names.len() {
            count if !self.is_for_admin => format!("{count} Kubernetes cluster(s)"),
            1 => format!("Kubernetes cluster {list}"),
            _ => format!("Kubernetes clusters {list}"),
        })
    }

    /// Returns one warning for each unsafe result of `reach`.
    fn warn_by_reach(&self, when: &str, reach: impl Fn(&Consumer) -> Option<Reach>) -> Vec<String> {
        let warn = |kind: Reach| {
            let names = self.name_consumers(|consumer| reach(consumer) == Some(kind))?;
            Some(kind.warning(&names, when)? + "; see `roadstead in-use list`")
        };
        [Reach::None, Reach::Unknown, Reach::Shared]
            .into_iter()
            .filter_map(warn)
            .collect()
    }

    /// Warns about the consumers that have no verified path without `region`, if it serves pulls.
    pub fn consumer_warnings(&self, region: &str) -> Vec<String> {
        let has_registry = self
            .nodes
            .iter()
            .any(|node| node.keeps_blobs() && node.region.as_str() == region);
        let up = self.serving_regions(&self.outage_of(region));
        self.warn_by_reach(&format!("without {region}"), |consumer| {
            has_registry.then(|| consumer.reach(&up))
        })
    }

    /// Warns about the consumers that still have a path after the removal of `region`, but a worse fallback.
    pub fn fallback_warnings(&self, region: &str) -> Vec<String> {
        let [before, after] =
            [Outage::default(), self.outage_of(region)].map(|outage| self.serving_regions(&outage));
        let when = format!("if a region fails after the removal of {region}");
        self.warn_by_reach(&when, |consumer| {
            let fallback = consumer.fallback(&after);
            (fallback < consumer.fallback(&before).min(consumer.reach(&after))).then_some(fallback)
        })
    }

    /// Describes the consumers whose last working path leads to `region`. A failed region has none.
    pub fn consumers_cut_off_by(&self, region: &str) -> Option<String> {
        let [before, after] =
            [Outage::default(), self.outage_of(region)].map(|outage| self.serving_regions(&outage));
        let names = self.name_consumers(|consumer| {
            !consumer.probes.is_empty()
                && matches!(consumer.reach(&before), Reach::Direct | Reach::Unknown)
                && consumer.reach(&after) == Reach::None
        })?;
        Reach::None.warning(&names, &format!("without {region}"))
    }

    /// Reports the consumers that cannot pull now, or could not after one more failure.
    pub(super) fn consumer_conditions(&self) -> Vec<Condition> {
        let up = self.serving_regions(&Outage::default());
        let is_cut_off = |consumer: &Consumer| consumer.reach(&up) == Reach::None;
        let cut_off = self.warn_by_reach("now", |consumer| {
            is_cut_off(consumer).then_some(Reach::None)
        });
        let exposed = self.warn_by_reach("if one region fails", |consumer| {
            (up.len() > 1 && !is_cut_off(consumer)).then(|| consumer.fallback(&up))
        });
        let failing = self.name_consumers(|consumer| !consumer.secret_problems().is_empty());
        let failing = failing.map(|names| {
            codes::PULL_SECRET_FAILING.of_cluster(format!(
                "a pull secret of {names} does not work, or is not being refreshed; see \
                 `roadstead in-use list`"
            ))
        });
        let refused = self.name_consumers(|consumer| consumer.login_problem().is_some());
        let refused = refused.map(|names| {
            codes::NODE_LOGIN_FAILING.of_cluster(format!(
                "the token with which the nodes of {names} log in to the mirror does not work, or is \
                 not being renewed; see `roadstead in-use list`"
            ))
        });
        let cut_off = cut_off
            .iter()
            .map(|it| codes::CONSUMER_CUT_OFF.of_cluster(it));
        let exposed = exposed
            .iter()
            .map(|it| codes::CONSUMER_WITHOUT_FALLBACK.of_cluster(it));
        cut_off
            .chain(exposed)
            .chain(failing)
            .chain(refused)
            .collect()
    }

    /// Describes the limits of the status's `failure_tolerance`.
    pub(super) fn tolerance_caveats(&self, status: &Status) -> Vec<String> {
        let mut caveats = Vec::new();
        if status.failure_tolerance > 0 {
            let outages = Vec::from_iter(
                status
                    .regions
                    .iter()
                    .map(|region| self.outage_of(&region.name)),
            );
            let stopped = self.pushes_stopped_by(&status.regions, &outages);
            caveats.extend(stopped.map(|prefixes| format!("pushes to {prefixes} can stop")));
            let up = self.serving_regions(&Outage::default());
            let exposed = self.name_consumers(|consumer| consumer.fallback(&up) == Reach::None);
            caveats.extend(exposed.map(|names| format!("pulls by {names} can stop")));
            if !self.shared_stores().is_empty() {
                caveats.push("regions share a store".to_owned());
            }
        }
        caveats
    }
}

#[cfg(test)]
mod tests {
    use crate::health::tests::{placement, policy, three_regions};
    use crate::model::consumer::consumer;
    use crate::model::policy::SharedStores;
    use crate::model::topology::{NodeId, Role};

    #[test]
    fn only_a_working_last_path_blocks_an_operation() {
        let with = |reachable: &[u64]| {
            let mut inputs = three_regions(reachable);
            let paths = [("a", "r1 r2"), ("b", "r2 !r3"), ("c", "r2 *"), ("d", "")];
            inputs.consumers = paths.map(|(name, paths)| consumer(name, paths)).into();
            inputs
        };
        let mut inputs = with(&[1, 2, 3]);
        assert_eq!(inputs.consumers_cut_off_by("r1"), None);
        assert_eq!(
            inputs.consumers_cut_off_by("r2").unwrap(),
            "Kubernetes cluster b cannot reach any region without r2"
        );
        assert_eq!(inputs.consumer_warnings("r2").len(), 3);
        let mut stalled = with(&[1, 2, 3]);
        let health = stalled
            .statuses
            .get_mut(&NodeId(2))
            .unwrap()
            .health
            .insert(Default::default());
        health
            .storage
            .insert(Default::default())
            .stalled_blob_volume = "/blobs".to_owned();
        assert!(stalled.consumers_cut_off_by("r2").is_some());
        let status = inputs.evaluate();
        assert_eq!((status.healthy, status.warnings.len()), (true, 3));
        inputs.is_for_admin = false;
        assert_eq!(
            inputs.tolerance_caveats(&status),
            ["pulls by 1 Kubernetes cluster(s) can stop"]
        );

        let inputs = with(&[1, 3]);
        assert_eq!(inputs.consumers_cut_off_by("r2"), None);
        assert!(
            inputs
                .consumers_cut_off_by("r1")
                .unwrap()
                .contains("cluster a cannot")
        );
        assert!(
            inputs.consumer_conditions()[0]
                .message
                .contains("cluster b cannot reach any region now")
        );
    }

    #[test]
    fn a_removal_warns_about_a_lost_fallback() {
        let mut inputs = three_regions(&[1, 2, 3]);
        let paths = [("a", "r1 r3"), ("b", "r1 r2 r3"), ("c", "r3"), ("d", "r1")];
        inputs.consumers = paths.map(|(name, paths)| consumer(name, paths)).into();
        assert_eq!(
            inputs.fallback_warnings("r3"),
            [
                "Kubernetes cluster a cannot reach any region if a region fails after the removal of r3; see `roadstead in-use list`"
            ]
        );
        assert!(inputs.fallback_warnings("r2").is_empty());
    }

    #[test]
    fn a_full_disk_acknowledges_no_push() {
        let mut inputs = three_regions(&[1, 2, 3]);
        let status = inputs.statuses.get_mut(&NodeId(2)).unwrap();
        (status.disk_total, status.disk_free) = (1 << 40, 0);
        let outages = [inputs.outage_of("r3")];
        assert_eq!(
            inputs
                .pushes_stopped_by(&inputs.evaluate().regions, &outages)
                .unwrap(),
            "*"
        );
    }

    #[test]
    fn pushes_stop_without_the_only_other_store() {
        let with = |reachable: &[u64], sharing: &[&str]| {
            let mut inputs = three_regions(reachable);
            let domains = sharing.iter().map(|it| ((*it).into(), "s3://a".into()));
            inputs.placement_rules.stores = SharedStores::new(domains.collect());
            inputs.blocked_pushes(&inputs.regions(), &Default::default())
        };
        assert!(with(&[1, 2], &["r1", "r2"]).contains("*"));
        assert!(with(&[1, 3], &["r1", "r2"]).is_empty());
        assert!(with(&[1, 2], &["r1", "r2", "r3"]).is_empty());
    }

    #[test]
    fn shared_store_warns_and_only_administrators_see_its_name() {
        let mut inputs = three_regions(&[1, 2, 3]);
        let stores = [(1, "s3://a"), (2, "s3://b"), (3, "s3://a")];
        inputs.stores = stores
            .map(|(id, store)| (NodeId(id), store.to_owned()))
            .into();
        let status = inputs.evaluate();
        assert!(status.healthy && status.warnings[0].starts_with("regions r1, r3 share s3://a,"));
        assert_eq!(inputs.tolerance_caveats(&status), ["regions share a store"]);
        inputs.is_for_admin = false;
        assert!(!inputs.evaluate().warnings[0].contains("s3://"));
    }

    #[test]
    fn pushes_stop_without_their_ack_regions_or_a_quorum() {
        let blocked = |reachable: &[u64], third: Role, lost: &str| {
            let mut inputs = three_regions(reachable);
            inputs.nodes[2].role = third;
            inputs.policies.push(policy("eu", "r1,r2"));
            let regions = inputs.evaluate().regions;
            Vec::from_iter(inputs.blocked_pushes(&regions, &inputs.outage_of(lost))).join(" ")
        };
        assert_eq!(blocked(&[1, 2, 3], Role::Voter, "r3"), "");
        assert_eq!(blocked(&[1, 2, 3], Role::Voter, "r1"), "eu");
        assert_eq!(blocked(&[1, 2, 3], Role::Witness, "r1"), "* eu");
        assert_eq!(blocked(&[1, 2, 3], Role::Witness, "r3"), "");
        assert_eq!(blocked(&[1, 2], Role::Voter, "r1"), "* eu");
    }

    #[test]
    fn tolerance_is_qualified_by_pushes_and_ended_by_a_blob_without_replicas() {
        let mut inputs = three_regions(&[1, 2, 3]);
        assert!(inputs.tolerance_caveats(&inputs.evaluate()).is_empty());
        inputs.policies.push(policy("eu", "r1,r2"));
        assert_eq!(
            inputs.tolerance_caveats(&inputs.evaluate()),
            ["pushes to eu can stop"]
        );
        inputs.is_for_admin = false;
        assert_eq!(
            inputs.tolerance_caveats(&inputs.evaluate()),
            ["pushes to PREFIX can stop"]
        );
        inputs.placements.push(placement(&[], 1, 50));
        let status = inputs.evaluate();
        assert_eq!((status.failure_tolerance, status.healthy), (0, false));
    }
}
