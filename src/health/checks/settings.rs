//! Policies, secrets, integrations and background work that need attention.

use crate::health::inputs::{StatusInputs, about_node};
use crate::health::types::JobState;
use crate::health::{jobs, secrets};
use crate::model::conditions::{Audience, Condition, abridged, codes};
use crate::model::lineage::{MIGRATION_ACTOR, RESTORE_ACTOR};
use crate::model::policy::Prefix;
use crate::model::service::Availability::{Degraded, Yes};
use crate::model::topology::RegionName;
use crate::state::query::{GcPause, NodeInfo};

/// Reporters choose these names, so their number in the status is limited.
const MAX_COLD_REGIONS: usize = 5;
const MAX_BACKUP_AGE_MS: u64 = 2 * 24 * 3600 * 1000;

impl StatusInputs {
    pub(super) fn check_settings(&self, all: &mut Vec<Condition>) {
        self.check_policies(all);
        self.check_secrets(all);
        all.extend(self.freeze());
        all.extend(self.old_backup());
        all.extend(self.gc_pause.as_ref().map(describe_pause));
        all.extend(self.consumer_conditions());
        all.extend(self.missing_upstreams.iter().map(|(host, cluster)| {
            let condition = codes::UPSTREAM_MISSING.of_cluster(format!(
                "{cluster} pulls images of {host} through this registry, but no upstream caches \
                 that host, so they would not survive its outage; add the upstream with `roadstead \
                 upstream add`, or remove the host from the cluster's nodes.mirrors"
            ));
            condition.about(format!("registry {host}"))
        }));
        all.extend(
            self.weak_signers
                .iter()
                .map(|it| codes::SIGNER_TOO_BROAD.of_cluster(it)),
        );
        self.check_quotas(all);
        for (code, count, problem) in [
            (
                codes::REPORTS_OVERDUE,
                self.overdue_reports,
                "report(s) of images in use are overdue; see `roadstead in-use list`",
            ),
            // Only for administrators, because a reporter could use the number to find out which
            // repositories exist.
            (
                codes::REPORTS_DENIED,
                self.denied_reports,
                "report(s) list images that their reporter may not protect; see `roadstead in-use list`",
            ),
            (
                codes::RUNNING_IMAGES_NOT_CACHED,
                self.unfetched_images,
                "running image(s) could not be cached; see `roadstead in-use list`",
            ),
            (
                codes::REPLICATION_RULE_FAILING,
                self.failing_transfers,
                "replication rule(s) or repeated import(s) or export(s) failed or are overdue; see `roadstead transfers`",
            ),
        ] {
            all.extend((count > 0).then(|| code.of_cluster(format!("{count} {problem}"))));
        }
        for job in jobs::merge_jobs(&self.nodes, &self.statuses, self.leader()).jobs {
            let code = match job.state {
                JobState::Stalled => codes::JOB_STALLED,
                _ => codes::JOB_FAILING,
            };
            if let Some((region, message)) = job.region.as_ref().zip(jobs::warning(&job)) {
                let condition = self.about_region(code, region, message);
                all.push(condition.about(format!("job {}", job.name)));
            }
        }
    }

    /// Reports the quotas that are used up, and the fullest of the others.
    fn check_quotas(&self, all: &mut Vec<Condition>) {
        let quotas = self.nearly_full_quotas.iter();
        let (full, others): (Vec<_>, Vec<_>) = quotas.partition(|(_, percent)| *percent >= 100);
        let (total, prefixes): (Vec<&str>, Vec<&str>) = full
            .iter()
            .map(|(prefix, _)| prefix.as_str())
            .partition(|prefix| *prefix == Prefix::All.as_str());
        let refusal = |names: &str| {
            let condition = codes::QUOTA_NEARLY_FULL.of_cluster(format!(
                "the quota of {names} is used up, so pushes that add to its usage are refused; \
                 delete images or raise the quota, see `roadstead usage`"
            ));
            condition.about(format!("prefix {names}"))
        };
        all.extend(total.into_iter().map(|prefix| Condition {
            audience: Audience::Everyone,
            ..refusal(prefix).with_effect(Yes, Degraded)
        }));
        // One team that fills its own quota must not lower the verdict of the cluster.
        all.extend(abridged(&prefixes).as_deref().map(refusal));
        if let Some((prefix, percent)) = others.iter().max_by_key(|(_, percent)| *percent) {
            let condition = codes::QUOTA_NEARLY_FULL.of_cluster(format!(
                "the quota of {prefix} is at {percent} % (nearly full quotas: {}); see \
                 `roadstead usage`",
                others.len()
            ));
            let condition = condition.about(format!("prefix {prefix}"));
            all.push(condition.effective_if(false));
        }
    }

    /// Reports settings that name a region that is not a member, or are not in effect yet.
    fn check_policies(&self, all: &mut Vec<Condition>) {
        let is_member = |name: &str| {
            self.awaits(name) || self.nodes.iter().any(|node| node.region.as_str() == name)
        };
        let is_warm = |node: &NodeInfo, name: &str| {
            node.region.as_str() == name && node.keeps_blobs() && !node.draining
        };
        let cold = self.warm_regions.iter();
        let cold = cold.filter(|name| !self.nodes.iter().any(|node| is_warm(node, name)));
        let cold = cold
            .take(MAX_COLD_REGIONS)
            .filter_map(|it| self.warm_warning(it));
        all.extend(cold.map(|it| codes::WARM_REGION_MISSING.of_cluster(it)));
        if self.is_recounting {
            all.push(codes::POLICY_APPLYING.of_cluster(
                "a changed policy is still being applied to existing images, so more blobs may be \
                 under-replicated",
            ));
        }
        if let Some(name) = self.preferred_leader.as_ref().filter(|it| !is_member(it)) {
            all.push(codes::PREFERRED_LEADER_UNKNOWN.of_cluster(format!(
                "the preferred leader {name} is not a member; choose another with \
                 `roadstead region prefer`"
            )));
        }
        for policy in self.policies.iter().filter(|policy| policy.sets_regions) {
            let named = policy.regions.named().into_iter().flatten();
            let (members, missing): (Vec<_>, Vec<_>) =
                named.partition(|name| is_member(name.as_str()));
            if missing.is_empty() {
                continue;
            }
            let missing: Vec<&str> = missing.into_iter().map(RegionName::as_str).collect();
            let prefix = self.prefix_name(policy);
            let condition = codes::POLICY_REGION_UNKNOWN.of_cluster(format!(
                "the policy of {prefix} names {}, which is not a member, so its images can be \
                 stored in only {} region(s) (ack={}); add the region, or run \
                 `roadstead policy set '{prefix}' regions=…`",
                missing.join(","),
                members.len(),
                policy.ack
            ));
            all.push(condition.about(format!("prefix {prefix}")));
        }
    }

    /// Reports each node that could not start again, and secrets that are not protected as intended.
    fn check_secrets(&self, all: &mut Vec<Condition>) {
        let key = self.encryption.as_ref().map(|it| &it.key_id);
        for node in &self.nodes {
            let keys = self.statuses.get(&node.id).map(|it| &it.secrets_keys);
            if let Some(key) = key.filter(|key| keys.is_some_and(|it| !it.contains(key))) {
                let message = format!(
                    "secrets.key_file in region {} lacks key {key}, so that node cannot restart; \
                     put the key back",
                    node.region
                );
                all.push(about_node(codes::SECRETS_KEY_MISSING, node, message));
            }
        }
        let state = secrets::describe(self.encryption.as_ref(), &self.nodes, &self.statuses);
        all.extend(secrets::warning(&state).map(|it| codes::SECRETS_NOT_ENCRYPTED.of_cluster(it)));
        all.extend(self.lost_credentials.iter().map(|lost| {
            codes::CREDENTIAL_DISCARDED.of_cluster(format!(
                "a restore without the key discarded a credential; enter again: {lost}"
            ))
        }));
    }

    fn freeze(&self) -> Option<Condition> {
        self.frozen.first()?;
        let names = if self.is_for_admin {
            format!("{:.300}", self.frozen.join(", "))
        } else {
            format!("{} prefix(es)", self.frozen.len())
        };
        let condition = codes::FROZEN.of_cluster(format!(
            "frozen, so pushes and deletions are refused: {names}; see `roadstead policy show`"
        ));
        Some(if self.frozen.iter().any(|it| it == Prefix::All.as_str()) {
            condition
        } else {
            let subject = if self.is_for_admin { &names } else { "PREFIX" };
            condition
                .about(format!("prefix {subject}"))
                .effective_if(false)
        })
    }

    fn old_backup(&self) -> Option<Condition> {
        let backups = [
            ("backup with blobs", self.last_backups.full_ms),
            ("backup", self.last_backups.metadata_ms),
        ];
        backups.into_iter().find_map(|(kind, at_ms)| {
            (self.now_ms.saturating_sub(at_ms?) > MAX_BACKUP_AGE_MS).then(|| {
                codes::BACKUP_OLD.of_cluster(format!(
                    "the last successful {kind} is more than two days old; check the output of \
                     the scheduled `roadstead backup create`"
                ))
            })
        })
    }
}

/// Reports that garbage collection is paused, because a forgotten pause fills the disks.
fn describe_pause(pause: &GcPause) -> Condition {
    let actor = &pause.actor;
    let review = match actor.as_str() {
        RESTORE_ACTOR => "revoke again the secrets that were revoked after the backup, then ",
        MIGRATION_ACTOR => "check what `roadstead retention plan '*'` would delete, then ",
        _ => "",
    };
    codes::GC_PAUSED.of_cluster(format!(
        "garbage collection was paused in all regions by {actor}; {review}resume it with \
         `roadstead gc resume`"
    ))
}
