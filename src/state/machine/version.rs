//! Command versions and the cluster version, which make rolling upgrades safe.
//!
//! A node stops at a command whose version it does not support. The cluster version is the highest
//! command version that may be proposed. An operator raises it once all nodes support the new
//! version, and until then every node can be rolled back to the previous release.
//!
//! The `is_at_least_v…` functions test the cluster version, and the constants below say what each
//! version adds. Command and field names are part of the stored log format and cannot change, so
//! the unclear ones are explained where they appear.

use crate::model::access::Rights;
use crate::model::policy::{Keep, Key, Signers};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::webhook::subscribes_to_pullable;
use crate::state::machine::node_info::REMOTE_GRACE_MS;

/// The implied version of clusters whose record has none.
const IMPLIED_CLUSTER_VERSION: u32 = 4;

/// The highest command version that this release supports.
pub const COMMAND_VERSION: u32 = 14;

/// The base version, which every release supports.
const BASE_VERSION: u32 = 1;
/// Adds pushes that omit blobs or link them later.
const VERSION_WITH_ABSENT_BLOBS: u32 = 2;
/// Adds parent records for the children of an index.
const VERSION_WITH_CHILDREN: u32 = 3;
/// Adds per-push tag permissions and the visibility policy.
const VERSION_WITH_RIGHTS: u32 = 4;

/// Adds drains (which prepare a node for removal), removals, role changes, garbage collection
/// commands and data residency. This is the first version that must be enabled explicitly.
const VERSION_WITH_DRAINS: u32 = 5;
/// Adds the expiry of untagged manifests, and maintenance.
const VERSION_WITH_UNTAGGED: u32 = 6;
/// Adds region locations and repository pull times.
const VERSION_WITH_LOCATIONS: u32 = 7;
/// Draining a region no longer lowers the number of replicas that a push requires.
const VERSION_WITH_SAFE_DRAINS: u32 = 8;
/// Adds failover to standby nodes, which are spare nodes that share a region's bucket.
pub const VERSION_WITH_STANDBYS: u32 = 9;
/// Adds the pull-through cache.
const VERSION_WITH_UPSTREAMS: u32 = 10;
/// Adds the recycle bin, tag retention, usage accounting, cached tags that are never evicted
/// (pins), minimum age and signature checks for upstream images, and password hashes imported from
/// other registries.
const VERSION_WITH_RECYCLE_BIN: u32 = 11;
/// Adds identity providers, webhooks, scanners and pull admission policies.
const VERSION_WITH_PROVIDERS: u32 = 12;
/// Adds provenance (whether an item was pushed, imported or cached), stricter protection against
/// deletion, and the record of what imports and exports last synced.
const VERSION_WITH_PROVENANCE: u32 = 13;
/// A region that is down prevents maintenance only if the other voters would have no quorum.
pub(super) const VERSION_WITH_QUORUM_MAINTENANCE: u32 = 14;
/// Adds blocked region names, which certificates from the operator's CA cannot join.
pub(crate) const VERSION_WITH_BLOCKED_REGIONS: u32 = 14;

/// Deleting a manifest together with its tags sends an event for the manifest too.
pub(super) const VERSION_WITH_MANIFEST_EVENTS: u32 = 14;

/// Adds the record of what a manifest's blobs contain.
pub(crate) const VERSION_WITH_INSPECTIONS: u32 = 14;

/// Adds exclusions in `immutable`.
const VERSION_WITH_IMMUTABLE_EXCLUSIONS: u32 = 14;
/// `ApplyConfiguration` checks `ack` against `regions` only after its last step.
pub(super) const VERSION_WITH_END_STATE_CHECK: u32 = 14;
/// Apply guards the last administrator and the expiry of prefix administrators, and records the
/// secrets and memberships that they issue.
pub(super) const VERSION_WITH_BOUNDED_AUTHORITY: u32 = 14;

/// A token has the permissions of every matching CI identity that was created from this version on.
pub(crate) const VERSION_WITH_COMBINED_IDENTITIES: u32 = 14;
/// Adds the permissions that `admin` does not include.
pub(crate) const VERSION_WITH_SEPARATE_RIGHTS: u32 = 14;
/// Adds reports of the images that Kubernetes clusters use.
pub(crate) const VERSION_WITH_IN_USE_REPORTS: u32 = 14;
/// The response with the frames of a delta can change its base.
pub(crate) const VERSION_WITH_BASE_CHANGES: u32 = 14;
/// Adds remote learners, for which writes do not wait and whose copies are not replicas.
pub(crate) const VERSION_WITH_REMOTE_LEARNERS: u32 = 14;
/// Adds the record of the public keys of CI token issuers.
pub(crate) const VERSION_WITH_ISSUER_KEYS: u32 = 14;
/// Adds network rules for accounts and anonymous pulls.
const VERSION_WITH_NETWORK_RULES: u32 = 14;
/// Adds the encryption of secrets.
pub(crate) const VERSION_WITH_ENCRYPTION: u32 = 14;

/// Returns the cluster version, which is the highest command version that may be proposed.
pub fn of_cluster(record: &pb::ClusterRecord) -> u32 {
    match record.version {
        0 => IMPLIED_CLUSTER_VERSION,
        version => version,
    }
}

/// Returns whether the cluster version is above the implied version of the oldest clusters.
pub fn is_at_least_v5(version: u32) -> bool {
    version > IMPLIED_CLUSTER_VERSION
}

pub fn is_at_least_v8(version: u32) -> bool {
    version >= VERSION_WITH_SAFE_DRAINS
}

pub fn is_at_least_v11(version: u32) -> bool {
    version >= VERSION_WITH_RECYCLE_BIN
}

pub fn is_at_least_v13(version: u32) -> bool {
    version >= VERSION_WITH_PROVENANCE
}

/// Returns whether the policy sets `regions`, `on-unmet` or `tag-reads`, which need version 5.
fn sets_v5_keys(set: &pb::PolicyRecord) -> bool {
    !set.regions.is_empty() || set.accept_unmet.is_some() || set.linearizable.is_some()
}

fn sets_v11_keys(set: &pb::PolicyRecord) -> bool {
    set.min_age_hours.is_some()
        || !set.signers.is_empty()
        || set.keep.is_some()
        || set.bin_days.is_some()
        || set.quota_bytes.is_some()
        || set.quota_tags.is_some()
        || set.scanners.is_some()
}

fn sets_extended_keep(set: &pb::PolicyRecord) -> bool {
    let keep = set.keep.as_ref().and_then(|text| text.parse::<Keep>().ok());
    keep.is_some_and(|keep| keep.uses_extended_syntax())
}

fn sets_immutable_exclusion(set: &pb::SetPolicy) -> bool {
    set.set
        .as_ref()
        .is_some_and(|set| set.immutable().contains(['!', '|']))
}

fn sets_admission_keys(set: &pb::PolicyRecord) -> bool {
    set.findings.is_some() || set.excepted.is_some() || set.unsigned.is_some()
}

fn is_admission_key(key: &str) -> bool {
    let keys = [Key::Findings, Key::Excepted, Key::Unsigned];
    keys.map(Key::as_str).contains(&key)
}

/// Returns whether `body` sets or removes a network rule.
pub(crate) fn sets_networks(body: &Body) -> bool {
    match body {
        Body::ApplyConfiguration(apply) => apply
            .steps
            .iter()
            .any(|step| matches!(step.body, Some(Step::SetNetworks(_)))),
        body => matches!(body, Body::SetNetworks(_)),
    }
}

fn grants_separate_rights(body: &Body) -> bool {
    let any = |grants: &[pb::GrantRecord]| {
        grants
            .iter()
            .any(|grant| Rights::from_bits(grant.rights).has_any(Rights::SEPARATE))
    };
    let in_account = |put: &pb::PutAccount| put.record.iter().any(|record| any(&record.grants));
    let in_group = |put: &pb::PutGroup| put.record.iter().any(|record| any(&record.grants));
    match body {
        Body::PutAccount(put) => in_account(put),
        Body::PutGroup(put) => in_group(put),
        Body::SetGrant(set) => any(set.grant.as_slice()),
        Body::ApplyConfiguration(apply) => apply.steps.iter().any(|step| match &step.body {
            Some(Step::PutAccount(put)) => in_account(put),
            Some(Step::UpdateAccount(update)) => any(&update.grants),
            Some(Step::ReplaceGroup(put)) => in_group(put),
            _ => false,
        }),
        _ => false,
    }
}

/// Returns the lowest version that can express the command, so that an older node stops only at
/// commands that it would apply differently.
pub fn of_command(body: &Body) -> u32 {
    let is_v5_key = |key: &String| {
        [Key::Regions, Key::OnUnmet, Key::TagReads]
            .map(Key::as_str)
            .contains(&key.as_str())
    };
    let is_v11_key = |key: &String| {
        [
            Key::MinAge,
            Key::SignedBy,
            Key::Keep,
            Key::Bin,
            Key::Quota,
            Key::QuotaTags,
            Key::Scanners,
        ]
        .map(Key::as_str)
        .contains(&key.as_str())
    };
    let is_visibility_key = |key: &String| key == Key::Visibility.as_str();
    match body {
        Body::RaiseVersion(raise) => raise.to,
        _ if grants_separate_rights(body) => VERSION_WITH_SEPARATE_RIGHTS,
        Body::BlockRegion(_) => VERSION_WITH_BLOCKED_REGIONS,
        body if sets_networks(body) => VERSION_WITH_NETWORK_RULES,
        Body::EncryptSecrets(_) => VERSION_WITH_ENCRYPTION,
        Body::UpdateInUse(_) => VERSION_WITH_IN_USE_REPORTS,
        Body::Drain(drain) if drain.grace_ms == REMOTE_GRACE_MS => VERSION_WITH_REMOTE_LEARNERS,
        Body::PutIssuerKeys(_) => VERSION_WITH_ISSUER_KEYS,
        Body::NoteInspection(_) => VERSION_WITH_INSPECTIONS,
        Body::SetPolicy(set) if sets_immutable_exclusion(set) => VERSION_WITH_IMMUTABLE_EXCLUSIONS,
        Body::ApplyConfiguration(apply)
            if apply.steps.iter().any(|step| matches!(&step.body, Some(Step::ReplacePolicy(set)) if sets_immutable_exclusion(set))) =>
        {
            VERSION_WITH_IMMUTABLE_EXCLUSIONS
        }
        Body::DeleteImages(_)
        | Body::CollectPulls(_)
        | Body::PullsReported(_)
        | Body::ForgetHistory(_)
        | Body::MigrateProvenance(_)
        | Body::RecordSync(_) => VERSION_WITH_PROVENANCE,
        Body::RecordBucket(_) => VERSION_WITH_PROVENANCE,
        Body::NoteScan(_) => VERSION_WITH_PROVENANCE,
        // A scan result whose most severe findings (`worst`) group duplicates.
        Body::NoteVerdict(pb::NoteVerdict {
            findings: Some(found),
            ..
        }) if found.worst.iter().any(|finding| finding.duplicates > 0) => VERSION_WITH_PROVENANCE,
        Body::PutScanner(put) if put.scanner.as_ref().is_some_and(|new| new.registry_fixed) => {
            VERSION_WITH_PROVENANCE
        }
        Body::PutManifest(put) if put.import.is_some() || put.internal => VERSION_WITH_PROVENANCE,
        Body::LinkAccount(link) if !link.subject.is_empty() => VERSION_WITH_PROVENANCE,
        Body::PutProvider(pb::PutProvider {
            provider: Some(provider),
            ..
        }) if !provider.cli_client_id.is_empty() || !provider.cli_client_secret.is_empty() => {
            VERSION_WITH_PROVENANCE
        }
        Body::PutReplicationRule(_)
        | Body::RemoveReplicationRule(_)
        | Body::RequestReplicationRun(_)
        | Body::AssignReplicationRun(_)
        | Body::ReportReplicationRun(_) => VERSION_WITH_PROVENANCE,
        Body::RecordBackup(_) => VERSION_WITH_PROVENANCE,
        Body::ApplyConfiguration(_) => VERSION_WITH_PROVENANCE,
        Body::ChangeDelegatedPolicy(_) => VERSION_WITH_PROVENANCE,
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. }) if set.delegate.is_some() => {
            VERSION_WITH_PROVENANCE
        }
        Body::UnsetPolicy(unset) if unset.keys.iter().any(|key| key == Key::Delegate.as_str()) => {
            VERSION_WITH_PROVENANCE
        }
        Body::SetHold(set) if set.extend_only => VERSION_WITH_PROVENANCE,
        Body::PutUpstream(put) if put.upstream.as_ref().is_some_and(|new| new.ecr.is_some()) => {
            VERSION_WITH_PROVENANCE
        }
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. }) if sets_extended_keep(set) => {
            VERSION_WITH_PROVENANCE
        }
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. })
            if Signers::has_p521_key(&set.signers) =>
        {
            VERSION_WITH_PROVENANCE
        }
        Body::RejectEvent(_) | Body::ForgetRejections(_) | Body::ResolvePendingTags(_) => {
            VERSION_WITH_PROVENANCE
        }
        // A webhook delivery whose last error (`trouble`) counts rejections.
        Body::NoteDelivery(pb::NoteDelivery {
            trouble: Some(trouble),
            ..
        }) if trouble.rejections > 0 => VERSION_WITH_PROVENANCE,
        Body::PutWebhook(pb::PutWebhook {
            webhook: Some(webhook),
            ..
        }) if subscribes_to_pullable(webhook) => VERSION_WITH_PROVENANCE,
        // `Resume` cancels a drain. `Forget` deletes a leaving node's replica records.
        Body::Drain(_) | Body::Resume(_) | Body::Remove(_) | Body::Forget(_) | Body::SetRole(_) => {
            VERSION_WITH_DRAINS
        }
        // `Release` gives up replicas. `Met` reports pushes that now have enough replicas.
        Body::Release(_) | Body::Met(_) => VERSION_WITH_DRAINS,
        Body::PauseCollection(_) | Body::ForgetBlobs(_) => VERSION_WITH_DRAINS,
        Body::ExpireUntagged(_) | Body::StartMaintenance(_) | Body::EndMaintenance(_) => {
            VERSION_WITH_UNTAGGED
        }
        Body::Pulled(pulled) if pulled.pulls.iter().any(|pull| !pull.digest.is_empty()) => {
            VERSION_WITH_RECYCLE_BIN
        }
        Body::PlaceRegion(_) | Body::Pulled(_) => VERSION_WITH_LOCATIONS,
        Body::TakeOver(_) => VERSION_WITH_STANDBYS,
        // An `open` upstream also accepts pushes to its repositories.
        Body::PutUpstream(pb::PutUpstream {
            upstream: Some(upstream),
            ..
        }) if !upstream.pins.is_empty() || upstream.open => VERSION_WITH_RECYCLE_BIN,
        // `next` is a new upstream digest that is waiting for the minimum age.
        Body::CheckedTag(checked) if !checked.next.is_empty() => VERSION_WITH_RECYCLE_BIN,
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. }) if sets_v11_keys(set) => {
            VERSION_WITH_RECYCLE_BIN
        }
        Body::PutProvider(_)
        | Body::RemoveProvider(_)
        | Body::SignIn(_)
        | Body::LinkAccount(_)
        | Body::PutWebhook(_)
        | Body::RemoveWebhook(_)
        | Body::NoteDelivery(_)
        | Body::AnnounceWhole(_)
        | Body::ForgetEvents(_)
        | Body::PutScanner(_)
        | Body::RemoveScanner(_)
        | Body::NoteVerdict(_) => VERSION_WITH_PROVIDERS,
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. }) if sets_admission_keys(set) => {
            VERSION_WITH_PROVIDERS
        }
        Body::UnsetPolicy(unset) if unset.keys.iter().any(|key| is_admission_key(key)) => {
            VERSION_WITH_PROVIDERS
        }
        Body::Restore(_)
        | Body::EmptyBin(_)
        | Body::ExpireTags(_)
        | Body::SetHold(_)
        | Body::NoteTransfer(_)
        | Body::CountUsage(_) => VERSION_WITH_RECYCLE_BIN,
        Body::UnsetPolicy(unset) if unset.keys.iter().any(is_v11_key) => VERSION_WITH_RECYCLE_BIN,
        Body::PutAccount(pb::PutAccount {
            record: Some(record),
            ..
        }) if ["$2", "$pbkdf2"]
            .iter()
            .any(|kind| record.password.starts_with(kind)) =>
        {
            VERSION_WITH_RECYCLE_BIN
        }
        Body::PutAccount(put) if put.name.contains('$') => VERSION_WITH_RECYCLE_BIN,
        Body::PutUpstream(_)
        | Body::RemoveUpstream(_)
        | Body::CheckedTag(_)
        | Body::NoteAllowance(_)
        | Body::PulledManifest(_) => VERSION_WITH_UPSTREAMS,
        Body::PutManifest(put) if put.fetched => VERSION_WITH_UPSTREAMS,
        Body::CreateJoinToken(create) if create.role() == pb::Role::Standby => {
            VERSION_WITH_STANDBYS
        }
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. }) if set.untagged_days.is_some() => {
            VERSION_WITH_UNTAGGED
        }
        Body::UnsetPolicy(unset) if unset.keys.iter().any(|key| key == Key::Untagged.as_str()) => {
            VERSION_WITH_UNTAGGED
        }
        // `unmet` marks a push that reached too few regions.
        Body::PutManifest(put) if put.unmet => VERSION_WITH_DRAINS,
        Body::SetPolicy(set) if set.set.as_ref().is_some_and(sets_v5_keys) => VERSION_WITH_DRAINS,
        Body::UnsetPolicy(unset) if unset.keys.iter().any(is_v5_key) => VERSION_WITH_DRAINS,
        Body::PutManifest(put) if put.may_not_create || put.may_not_overwrite => {
            VERSION_WITH_RIGHTS
        }
        Body::SetPolicy(set) if set.set.as_ref().is_some_and(|set| set.public.is_some()) => {
            VERSION_WITH_RIGHTS
        }
        Body::UnsetPolicy(unset) if unset.keys.iter().any(is_visibility_key) => VERSION_WITH_RIGHTS,
        Body::PreferLeader(_) => VERSION_WITH_DRAINS,
        Body::PutManifest(put) if !put.children.is_empty() => VERSION_WITH_CHILDREN,
        // `again` links blobs that arrived after their manifest.
        Body::PutManifest(put) if !put.absent.is_empty() || put.again => VERSION_WITH_ABSENT_BLOBS,
        _ => BASE_VERSION,
    }
}

/// Returns the minimum version for any proposed command. From cluster version 5 on this is the
/// cluster version itself, so that a node that is too old stops at the very next entry.
pub fn min_command_version(cluster_version: Option<u32>) -> u32 {
    let enforced = cluster_version.filter(|version| *version >= VERSION_WITH_DRAINS);
    enforced.unwrap_or(BASE_VERSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_retention_syntax_needs_version_13() {
        for (keep, version) in [("!a|b,*:newest=1", 11), ("a*!ab", 13), ("a,@images", 13)] {
            let (prefix, keep) = ("*".to_owned(), Some(keep.to_owned()));
            let set = Some(pb::PolicyRecord {
                keep,
                ..Default::default()
            });
            assert_eq!(
                of_command(&Body::SetPolicy(pb::SetPolicy { prefix, set })),
                version
            );
        }
    }

    #[test]
    fn grouped_findings_need_version_13() {
        for (duplicates, version) in [(0, 12), (1, 13)] {
            let worst = vec![pb::Finding {
                duplicates,
                ..Default::default()
            }];
            let note = pb::NoteVerdict {
                findings: Some(pb::FindingsRecord {
                    worst,
                    ..Default::default()
                }),
                ..Default::default()
            };
            assert_eq!(of_command(&Body::NoteVerdict(note)), version);
        }
    }

    #[test]
    fn p521_keys_need_version_13() {
        let ed25519 = "MCowBQYDK2VwAyEAAeA4r/V01Ig5jqr9w1UK+T4i2ldFBvFH2sBNW6UeTY4=";
        let p521 = "MIGbMBAGByqGSM49AgEGBSuBBAAjA4GGAAQAlbuiZUCEcw/0DrNfMbd+p+nUH7oJ\
            z1VpPHO1GoJL/n57wy7c9z2G0nXtCKzY3e+Ym/mxe3UM1FlZUd0mDltxquQBVm139wuW7hxQc8Cq\
            7bo2ugZYKwImcnB7/pm6hBZFNrkyrtZlHlhTBlgBsmwzjU27nysoDiCooJuWRlrNKBxQSOE=";
        for (keys, version) in [(vec![ed25519], 11), (vec![ed25519, p521], 13)] {
            let set = Some(pb::PolicyRecord {
                signers: keys.into_iter().map(str::to_owned).collect(),
                ..Default::default()
            });
            let prefix = "*".to_owned();
            assert_eq!(
                of_command(&Body::SetPolicy(pb::SetPolicy { prefix, set })),
                version
            );
        }
    }

    #[test]
    fn commands_use_lowest_sufficient_version() {
        let plain = pb::PutManifest::default();
        let sparse = pb::PutManifest {
            absent: vec!["sha256:…".to_owned()],
            ..plain.clone()
        };
        let again = pb::PutManifest {
            again: true,
            ..plain.clone()
        };
        let index = pb::PutManifest {
            children: vec!["sha256:…".to_owned()],
            ..sparse.clone()
        };
        assert_eq!(of_command(&Body::PutManifest(plain)), BASE_VERSION);
        assert_eq!(of_command(&Body::PutManifest(index)), VERSION_WITH_CHILDREN);
        for put in [sparse, again] {
            assert_eq!(
                of_command(&Body::PutManifest(put)),
                VERSION_WITH_ABSENT_BLOBS
            );
        }
        assert_eq!(of_command(&Body::Probe(pb::Probe {})), BASE_VERSION);
        let expire = pb::ExpireUntagged::default();
        assert_eq!(
            of_command(&Body::ExpireUntagged(expire)),
            VERSION_WITH_UNTAGGED
        );
        let unmet = pb::PutManifest {
            unmet: true,
            ..Default::default()
        };
        assert_eq!(of_command(&Body::PutManifest(unmet)), VERSION_WITH_DRAINS);
        for (key, value) in [
            (Key::Regions, "r1"),
            (Key::OnUnmet, "hold"),
            (Key::TagReads, "local"),
        ] {
            let mut settings = crate::model::policy::Settings::default();
            settings.set(key, value).unwrap();
            let set = pb::SetPolicy {
                prefix: "*".to_owned(),
                set: Some(pb::PolicyRecord::from(&settings)),
            };
            assert_eq!(
                of_command(&Body::SetPolicy(set)),
                VERSION_WITH_DRAINS,
                "{key}"
            );
            let unset = pb::UnsetPolicy {
                prefix: "*".to_owned(),
                keys: vec![key.to_string()],
            };
            assert_eq!(
                of_command(&Body::UnsetPolicy(unset)),
                VERSION_WITH_DRAINS,
                "{key}"
            );
        }
    }
}
