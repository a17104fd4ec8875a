//! Whether the blobs have their replicas, and whether new pushes can get theirs.

use crate::health::inputs::StatusInputs;
use crate::health::types::{LOSS_REMEDY, Region, State};
use crate::model::conditions::{Condition, abridged, codes};
use crate::model::policy::Prefix;
use crate::model::service::Availability::{Degraded, No, Yes};
use crate::state::query::AckPolicy;

fn blobs(count: u64) -> String {
    match count {
        1 => "1 blob".to_owned(),
        count => format!("{count} blobs"),
    }
}

fn blobs_are(count: u64) -> String {
    format!("{} {}", blobs(count), if count == 1 { "is" } else { "are" })
}

impl StatusInputs {
    pub(super) fn check_replication(&self, regions: &[Region], all: &mut Vec<Condition>) {
        let unserved = self.serving().unserved_blobs(&self.placements);
        if unserved > 0 {
            all.push(codes::BLOBS_UNAVAILABLE.of_cluster(format!(
                "{} without a replica in a working region; `roadstead risk` lists the images \
                 that cannot be pulled",
                blobs_are(unserved)
            )));
        }
        let awaited = self.describe_awaited_blobs();
        all.extend(awaited.map(|it| codes::BLOBS_AWAITED.of_cluster(it)));
        if self.lost_blobs > 0 {
            all.push(codes::BLOBS_LOST.of_cluster(format!(
                "{} lost, so `roadstead risk` lists incomplete images; {LOSS_REMEDY}",
                blobs_are(self.lost_blobs as u64)
            )));
        }
        if self.under_replicated_pushes > 0 {
            all.push(codes::PUSHES_UNDER_REPLICATED.of_cluster(format!(
                "{} pushed manifest(s) stored in fewer regions than required",
                self.under_replicated_pushes
            )));
        }
        all.extend(self.missing_replicas(regions, unserved));
        all.extend(self.below_ack());
        for region in regions {
            self.check_scrub(region, all);
        }
        let storing = self.storing_regions(regions);
        let policies = self.policies.iter().filter(|_| self.has_quorum());
        all.extend(
            policies.filter_map(|it| Some(self.unmet_ack(it, self.shortfall(it, &storing)?))),
        );
    }

    /// Describes the blobs that only a returning region may have, if there are any.
    pub fn describe_awaited_blobs(&self) -> Option<String> {
        let regions = abridged(&Vec::from_iter(self.returning.iter().map(String::as_str)))?;
        (self.awaited_blobs > 0).then(|| {
            format!(
                "{} unavailable until {regions} has joined and checked its files; `roadstead \
                 risk` lists the images, which may be intact there",
                blobs_are(self.awaited_blobs as u64)
            )
        })
    }

    /// Reports under-replicated blobs, of which `unserved` have no replica to copy from.
    fn missing_replicas(&self, regions: &[Region], unserved: u64) -> Option<Condition> {
        let leader = self.raft.leader.filter(|_| self.under_replicated > 0);
        let is_stalled = leader.and_then(|id| self.statuses.get(&id)?.is_repair_stalled);
        let storing = self.storing_regions(regions);
        let (able, unable): (Vec<&Region>, Vec<&Region>) = regions
            .iter()
            .filter(|region| region.blobs_missing > 0)
            .partition(|region| storing.iter().any(|it| it.as_str() == region.name));
        let unable = Vec::from_iter(unable.iter().map(|it| it.name.as_str()));
        let awaited = abridged(&unable).filter(|_| able.is_empty());
        // After every push, the regions beyond its `ack` get their replicas in the background.
        let is_routine = is_stalled == Some(false)
            && unable.is_empty()
            && regions
                .iter()
                .all(|it| matches!(it.state, State::Up | State::Draining))
            && leader
                .is_some_and(|id| self.reports.get(&id).is_some_and(|it| it.is_repair_routine));
        if self.under_replicated == 0 || is_routine {
            return None;
        }
        let progress = match (is_stalled, awaited) {
            (Some(false), _) if unserved >= self.under_replicated => String::new(),
            (Some(false), None) => "; replication is in progress".to_owned(),
            (Some(false), Some(names)) => {
                format!("; replication waits until {names} can store blobs again")
            }
            (Some(true), None) => ", and replication has stopped progressing".to_owned(),
            (Some(true), Some(names)) => format!(
                ", and replication has stopped progressing, because {names} cannot store blobs"
            ),
            (None, _) => String::new(),
        };
        let message = format!(
            "{} under-replicated{progress}",
            blobs_are(self.under_replicated)
        );
        let condition = codes::UNDER_REPLICATED.of_cluster(message);
        Some(condition.failing_if(is_stalled != Some(false)))
    }

    /// Reports blobs that are less durable than an acknowledged push.
    fn below_ack(&self) -> Option<Condition> {
        // A placement does not record its `ack`. The pull-through cache acknowledges one replica.
        let lowest_ack = self.policies.iter().map(|policy| policy.ack).min();
        let floor = lowest_ack.filter(|_| !self.has_upstreams).unwrap_or(1);
        let (serving, rules) = (self.serving(), &self.placement_rules);
        let exposed = self.placements.iter().filter(|placement| {
            serving.replicas(placement) < floor.min(rules.target_replica_count(&placement.wanted))
        });
        let exposed: u64 = exposed.map(|placement| placement.blobs).sum();
        (exposed > 0).then(|| {
            codes::BELOW_ACK.of_cluster(format!(
                "{} available in fewer regions than `ack` requires; see `roadstead risk`",
                blobs_are(exposed)
            ))
        })
    }

    /// Reports the corrupt or missing replicas that the region's integrity checks have found.
    fn check_scrub(&self, region: &Region, all: &mut Vec<Condition>) {
        let (name, Some(scrub)) = (&region.name, &region.scrub) else {
            return;
        };
        if scrub.lost > 0 {
            let message = format!(
                "region {name} found {} corrupt or missing, and no region has an intact replica; \
                 list the affected images with `roadstead scrub report`",
                blobs(scrub.lost)
            );
            all.push(
                self.about_region(codes::BLOBS_LOST, name, message)
                    .failing_if(false),
            );
        }
        if scrub.waiting > 0 {
            let message = format!(
                "region {name} found {} corrupt or missing, and has yet to repair that; see \
                 `roadstead scrub report`",
                blobs(scrub.waiting)
            );
            all.push(self.about_region(codes::REPLICAS_CORRUPT, name, message));
        }
    }

    /// Describes a policy that needs more regions than the `available` ones.
    fn unmet_ack(&self, policy: &AckPolicy, available: usize) -> Condition {
        let (prefix, required) = (self.prefix_name(policy), policy.required);
        let (subject, pushes) = match policy.prefix {
            Prefix::All => ("pushes are blocked: the cluster-wide".to_owned(), No),
            Prefix::Under(_) => (format!("pushes to {prefix} are blocked: its"), Degraded),
        };
        let remedy = match available {
            0 => format!("allow other regions with `roadstead policy set '{prefix}' regions=…`"),
            _ => format!(
                "accept fewer replicas with `roadstead policy set '{prefix}' on-unmet=accept`"
            ),
        };
        let sharing = if self.shared_stores().is_empty() {
            ""
        } else {
            " (regions that share a store count as one)"
        };
        let drained = self
            .nodes
            .iter()
            .find(|node| node.draining && self.statuses.contains_key(&node.id));
        let resume = drained.map_or_else(String::new, |node| {
            format!(
                ", end the drain with `roadstead region resume {}`",
                node.region
            )
        });
        let condition = codes::ACK_UNMET.of_cluster(format!(
            "{subject} `ack` policy requires {required} regions, but only {available} can store \
             blobs{sharing}; restore a region{resume}, or {remedy}"
        ));
        let condition = condition.about(format!("prefix {prefix}"));
        condition.with_effect(Yes, pushes)
    }
}
