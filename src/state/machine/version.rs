//! Command versions and the cluster version, which make rolling upgrades safe.
//!
//! A node stops at a command whose version it does not support. The cluster version is the highest
//! command version that may be proposed. An operator raises it once all nodes support the new
//! version, and until then every node can be rolled back to the previous release.
//!
//! Each feature has a constant, which `supports` compares with the cluster version.
//! Command and field names are part of the stored log format and cannot change, so
//! the unclear ones are explained where they appear.

use crate::model::access::Rights;
use crate::model::policy::{Keep, Key, Signers};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::webhook::subscribes_to_pullable;
use crate::state::keys;
use crate::state::machine::carrier::Decoded;
use crate::state::machine::extension::Extension;
use crate::state::machine::members::node_info::REMOTE_GRACE_MS;

/// The implied version of clusters whose record has none.
const IMPLIED_CLUSTER_VERSION: u32 = 4;

/// The highest command version that this release supports.
pub const COMMAND_VERSION: u32 = 18;

/// The lowest cluster version at which a node serves. A cluster below it is migrated first.
pub const MIN_SERVING_VERSION: u32 = 18;

/// The base version, which every release supports.
const BASE_VERSION: u32 = 1;
/// Adds pushes that omit blobs or link them later.
pub const VERSION_WITH_ABSENT_BLOBS: u32 = 2;
/// Adds parent records for the children of an index.
pub const VERSION_WITH_CHILDREN: u32 = 3;
/// Adds per-push tag permissions and the visibility policy.
pub const VERSION_WITH_RIGHTS: u32 = 4;

/// Adds drains (which prepare a node for removal), removals, role changes and data residency. This
/// is the first version that must be enabled explicitly.
pub const VERSION_WITH_DRAINS: u32 = 5;
pub const VERSION_WITH_GARBAGE_COLLECTION: u32 = 5;
/// A node that is asked for a receipt waits for the blob's data to arrive.
pub const VERSION_WITH_EARLY_RECEIPT_REQUESTS: u32 = 5;
/// Adds the expiry of untagged manifests, and maintenance.
pub const VERSION_WITH_UNTAGGED: u32 = 6;
/// Adds region locations and repository pull times.
pub const VERSION_WITH_LOCATIONS: u32 = 7;
/// Draining a region no longer lowers the number of replicas that a push requires.
pub const VERSION_WITH_SAFE_DRAINS: u32 = 8;
/// Adds failover to standby nodes, which are spare nodes that share a region's bucket.
pub const VERSION_WITH_STANDBYS: u32 = 9;
/// Adds the pull-through cache.
pub const VERSION_WITH_UPSTREAMS: u32 = 10;
/// Adds the recycle bin, tag retention, cached tags that are never evicted
/// (pins), minimum age and signature checks for upstream images, and password hashes imported from
/// other registries.
pub const VERSION_WITH_RECYCLE_BIN: u32 = 11;
/// Counts the storage that each prefix uses.
pub const VERSION_WITH_USAGE: u32 = 11;
/// The history of a tag has the time and region of each change, and deletions with the manifest.
pub const VERSION_WITH_TAG_HISTORY_DETAILS: u32 = 11;
/// Adds identity providers, webhooks, scanners and pull admission policies.
pub const VERSION_WITH_PROVIDERS: u32 = 12;
/// Adds provenance: whether an item was pushed, imported or cached.
pub const VERSION_WITH_PROVENANCE: u32 = 13;
/// Adds the removal of obsolete tag histories.
pub const VERSION_WITH_HISTORY_PRUNING: u32 = 13;
/// Stores a result or failure for each scanner, and a summary for the search.
pub const VERSION_WITH_SCANS_PER_SCANNER: u32 = 13;
/// Marks the vulnerability reports that the registry pushes itself.
pub const VERSION_WITH_INTERNAL_MANIFESTS: u32 = 13;
/// Records the events that a webhook's receiver rejects.
pub const VERSION_WITH_REJECTED_EVENTS: u32 = 13;
/// Adds the `pullable` event.
pub const VERSION_WITH_PULLABLE_EVENTS: u32 = 13;
/// A login stores all of the provider's groups, and keeps an unchanged password hash and expiry.
pub const VERSION_WITH_STABLE_IDENTITIES: u32 = 13;
/// A command can extend a legal hold without the right to shorten it.
pub const VERSION_WITH_EXTENDED_HOLDS: u32 = 13;
/// Records the time of the last backup.
pub const VERSION_WITH_BACKUP_RECORDS: u32 = 13;
/// Adds `ApplyConfiguration`.
pub const VERSION_WITH_APPLY: u32 = 13;
/// Adds the deletion of many items by one command.
pub const VERSION_WITH_BATCHED_DELETIONS: u32 = 13;
/// Every node sends and accepts ranges of blobs.
pub const VERSION_WITH_RANGE_TRANSFERS: u32 = 13;
/// Adds the rounds in which nodes report their pulls.
pub const VERSION_WITH_PULL_COVERAGE: u32 = 13;
/// Records each region's bucket and its ownership claims.
pub const VERSION_WITH_BUCKET_RECORDS: u32 = 13;
/// Every deletion passes through one set of rules, which also report their refusals.
pub const VERSION_WITH_DELETION_GUARD: u32 = 13;
/// The recycle bin merges the copies of a manifest, and restores their provenance.
pub const VERSION_WITH_MERGED_BIN_ENTRIES: u32 = 13;
/// An account cannot evict the recent transfer reports of other accounts.
pub const VERSION_WITH_FAIR_TRANSFER_REPORTS: u32 = 13;
/// Records whether a registry administrator issued the secret of an account.
pub const VERSION_WITH_ISSUED_SECRETS: u32 = 13;
/// Records when a repository was created.
pub const VERSION_WITH_CREATION_TIMES: u32 = 13;
/// Records what imports and exports last synced.
pub const VERSION_WITH_SYNC_LEDGER: u32 = 13;
/// Background jobs prefer to run on the leader.
pub const VERSION_WITH_JOBS_ON_THE_LEADER: u32 = 13;
/// Adds replication rules.
pub const VERSION_WITH_REPLICATION_RULES: u32 = 13;
/// Adds the `delegate` policy.
pub const VERSION_WITH_DELEGATION: u32 = 13;
/// Adds ECR upstreams, CLI clients of providers, P-521 signers, and more `keep` syntax.
pub const VERSION_WITH_EXTENDED_SETTINGS: u32 = 13;
/// A region that is down prevents maintenance only if the other voters would have no quorum.
pub const VERSION_WITH_QUORUM_MAINTENANCE: u32 = 14;
/// Adds blocked region names, which certificates from the operator's CA cannot join.
pub const VERSION_WITH_BLOCKED_REGIONS: u32 = 14;

/// Deleting a manifest together with its tags sends an event for the manifest too.
pub const VERSION_WITH_MANIFEST_EVENTS: u32 = 14;

/// Adds the record of what a manifest's blobs contain.
pub const VERSION_WITH_INSPECTIONS: u32 = 14;

/// Adds exclusions in `immutable`.
pub const VERSION_WITH_IMMUTABLE_EXCLUSIONS: u32 = 14;
/// `ApplyConfiguration` checks `ack` against `regions` only after its last step.
pub const VERSION_WITH_END_STATE_CHECK: u32 = 14;
/// Apply guards the last administrator and the expiry of prefix administrators, and records the
/// secrets and memberships that they issue.
pub const VERSION_WITH_BOUNDED_AUTHORITY: u32 = 14;

/// A token has the permissions of every matching CI identity that was created from this version on.
pub const VERSION_WITH_COMBINED_IDENTITIES: u32 = 14;
/// Adds the permissions that `admin` does not include.
pub const VERSION_WITH_SEPARATE_RIGHTS: u32 = 14;
/// Adds reports of the images that Kubernetes clusters use.
pub const VERSION_WITH_IN_USE_REPORTS: u32 = 14;
/// The response with the frames of a delta can change its base.
pub const VERSION_WITH_BASE_CHANGES: u32 = 14;
/// Adds remote learners, for which writes do not wait and whose copies are not replicas.
pub const VERSION_WITH_REMOTE_LEARNERS: u32 = 14;
/// Adds the record of the public keys of CI token issuers.
pub const VERSION_WITH_ISSUER_KEYS: u32 = 14;
/// Adds network rules for accounts and anonymous pulls.
pub const VERSION_WITH_NETWORK_RULES: u32 = 14;
/// Adds the encryption of secrets.
pub const VERSION_WITH_ENCRYPTION: u32 = 14;

/// Adds the probes of the paths from Kubernetes clusters to the regions.
pub(crate) const VERSION_WITH_CONSUMER_PATHS: u32 = 15;
/// A region that is replaced keeps its settings.
pub(crate) const VERSION_WITH_REGION_REPLACEMENT: u32 = 15;
/// A revoked or replaced secret of a robot account cannot be used again.
pub(crate) const VERSION_WITH_REVOKED_SECRETS: u32 = 15;
/// Records which stores have adopted the blobs of another cluster.
pub(crate) const VERSION_WITH_FOREIGN_BLOBS: u32 = 15;
/// Adds blocked digests.
pub(crate) const VERSION_WITH_BLOCKS: u32 = 15;
/// Adds keyless Sigstore signers.
pub(crate) const VERSION_WITH_KEYLESS_SIGNERS: u32 = 15;
/// The `findings` policy blocks SIF and Wasm artifacts.
pub(crate) const VERSION_WITH_UNSCANNABLE_FORMATS: u32 = 15;
/// Indexes the CI identities by their issuer.
pub(crate) const VERSION_WITH_ISSUER_INDEX: u32 = 15;
/// An identity provider can limit its users to networks.
pub(crate) const VERSION_WITH_PROVIDER_NETWORKS: u32 = 15;
/// Encryption drops the responses of webhook receivers that earlier releases stored.
pub(crate) const VERSION_WITH_REDACTION: u32 = 15;
/// Adds grace periods, a share of the report names per account, and signatures in other repositories.
pub(crate) const VERSION_WITH_LASTING_REPORTS: u32 = 15;

/// Records the last completed retention run of each rule.
pub(crate) const VERSION_WITH_RETENTION_RUNS: u32 = 16;

/// Adds the session length of a CI identity.
pub(crate) const VERSION_WITH_CI_SESSIONS: u32 = 16;

/// Postpones the expiry of a robot account without a new secret.
pub(crate) const VERSION_WITH_ROBOT_EXTENSION: u32 = 16;

/// A region that awaits its replacement still counts toward the `ack` that pushes need.
pub(crate) const VERSION_WITH_AWAITED_REGIONS: u32 = 16;
/// A coordinate of `i32::MIN` is refused.
pub(crate) const VERSION_WITH_CHECKED_LOCATIONS: u32 = 16;

/// A blob without any replica no longer keeps a drained region from being removed.
pub(crate) const VERSION_WITH_REMOVAL_AFTER_LOSS: u32 = 16;

/// Stores how the nodes of a Kubernetes cluster pull, with its probes.
pub(crate) const VERSION_WITH_NODE_SETUP: u32 = 16;

/// Adds the policy `frozen`.
pub(crate) const VERSION_WITH_FREEZES: u32 = 16;

/// Stores the images that clusters run from any registry, and which upstreams cache them.
pub(crate) const VERSION_WITH_RUNNING_IMAGES: u32 = 16;

/// Stores the token servers in other domains that may receive an upstream's credentials.
pub(crate) const VERSION_WITH_TOKEN_HOSTS: u32 = 17;
/// A freeze also keeps a cached tag from following its upstream.
pub(crate) const VERSION_WITH_FROZEN_CACHED_TAGS: u32 = 17;
/// An upstream can pin an image whose name at the upstream starts with the local prefix.
pub(crate) const VERSION_WITH_PREFIX_LIKE_PINS: u32 = 17;
/// Stores what a Kubernetes cluster's nodes observe, and its workloads without a Pod.
pub(crate) const VERSION_WITH_NODE_SURVEYS: u32 = 17;
/// Stores a count of the accounts, so that creating one does not read the others.
pub(crate) const VERSION_WITH_ACCOUNT_COUNT: u32 = 17;
/// Each node stores the lifetime of each account, grant and exception under a key of its own.
pub(crate) const VERSION_WITH_SEPARATE_LIFETIMES: u32 = 17;
/// Records the retention rules that nobody has confirmed since they were set.
pub(crate) const VERSION_WITH_RULE_CONFIRMATIONS: u32 = 17;

/// An upstream can log in to Azure Container Registry with each node's workload identity.
pub(crate) const VERSION_WITH_ACR_LOGIN: u32 = 18;
/// Adds the permission `pull-cached`, and stores whether a Kubernetes cluster's nodes can log in.
pub(crate) const VERSION_WITH_NODE_LOGINS: u32 = 18;
/// Reads by replication rules do not count as pulls.
pub(crate) const VERSION_WITH_UNCOUNTED_RULE_READS: u32 = 18;
/// Signature and attestation tags are deleted with an image that `untagged` expires.
pub(crate) const VERSION_WITH_ATTACHED_TAG_EXPIRY: u32 = 18;

/// Returns the cluster version, which is the highest command version that may be proposed.
pub fn of_cluster(record: &pb::ClusterRecord) -> u32 {
    match record.version {
        0 => IMPLIED_CLUSTER_VERSION,
        version => version,
    }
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

fn has_immutable_exclusion(step: &pb::ConfigurationStep) -> bool {
    matches!(&step.body, Some(Step::ReplacePolicy(set)) if sets_immutable_exclusion(set))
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

fn limits_provider(body: &Body) -> bool {
    let is_provider = |set: &pb::SetNetworks| keys::provider_of_rule(&set.account).is_some();
    match body {
        Body::ApplyConfiguration(apply) => apply
            .steps
            .iter()
            .any(|step| matches!(&step.body, Some(Step::SetNetworks(set)) if is_provider(set))),
        body => matches!(body, Body::SetNetworks(set) if is_provider(set)),
    }
}

/// Returns whether `body` grants one of `rights`.
fn grants_any(body: &Body, rights: Rights) -> bool {
    let any = |grants: &[pb::GrantRecord]| {
        grants
            .iter()
            .any(|grant| Rights::from_bits(grant.rights).has_any(rights))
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

fn of_extension(extension: &Extension) -> u32 {
    match extension {
        Extension::ExpectRegion { .. } => VERSION_WITH_REGION_REPLACEMENT,
        Extension::MarkUnlisted { .. } => VERSION_WITH_LASTING_REPORTS,
        Extension::MarkForeign { .. } => VERSION_WITH_FOREIGN_BLOBS,
        Extension::RecordPaths { paths, .. }
            if paths.nodes.iter().any(|it| it.login().is_some()) =>
        {
            VERSION_WITH_NODE_LOGINS
        }
        Extension::RecordPaths { paths, .. }
            if paths.nodes.iter().any(|it| it.survey.is_some()) =>
        {
            VERSION_WITH_NODE_SURVEYS
        }
        Extension::UpdateRunning { added, .. }
            if added
                .iter()
                .any(|it| it.image.is_idle() || !it.image.files.is_read()) =>
        {
            VERSION_WITH_NODE_SURVEYS
        }
        Extension::RecordPaths { paths, .. } if paths.nodes.is_some() => VERSION_WITH_NODE_SETUP,
        Extension::RecordPaths { .. } => VERSION_WITH_CONSUMER_PATHS,
        Extension::UpdateRunning { .. }
        | Extension::RecordFetch { .. }
        | Extension::SetRunningCache { .. } => VERSION_WITH_RUNNING_IMAGES,
        Extension::SetTokenHosts { .. } => VERSION_WITH_TOKEN_HOSTS,
        Extension::SetAcrLogin { .. } => VERSION_WITH_ACR_LOGIN,
        Extension::ExpireImages { .. } => VERSION_WITH_ATTACHED_TAG_EXPIRY,
        Extension::SetFrozen { .. } => VERSION_WITH_FREEZES,
        Extension::SetBlock { .. } => VERSION_WITH_BLOCKS,
        Extension::SetSigner { .. } => VERSION_WITH_KEYLESS_SIGNERS,
        Extension::RecordRetentionRun { .. } => VERSION_WITH_RETENTION_RUNS,
        Extension::ConfirmRetentionRule { .. } => VERSION_WITH_RULE_CONFIRMATIONS,
        Extension::SetCiSession { .. } => VERSION_WITH_CI_SESSIONS,
        Extension::AwaitRegion { .. } => VERSION_WITH_AWAITED_REGIONS,
        Extension::ExtendRobot { .. } => VERSION_WITH_ROBOT_EXTENSION,
    }
}

/// Returns the lowest version that can express the command, so that an older node stops only at
/// commands that it would apply differently.
pub fn of_command(body: &Body) -> u32 {
    let of_step = |step: &Step| match Decoded::from(step) {
        Decoded::Extension(extension) => of_extension(&extension),
        Decoded::Protobuf(_) => BASE_VERSION,
    };
    match Decoded::from(body) {
        Decoded::Extension(extension) => of_extension(&extension),
        Decoded::Protobuf(Body::ApplyConfiguration(apply)) => {
            let steps = apply.steps.iter().flat_map(|step| &step.body);
            steps.map(of_step).fold(of_protobuf(body), u32::max)
        }
        Decoded::Protobuf(body) => of_protobuf(body),
    }
}

/// Returns the lowest cluster version at which a configuration can have these steps.
pub(crate) fn of_steps(steps: &[Step]) -> u32 {
    let steps = steps.iter().map(|step| pb::ConfigurationStep {
        body: Some(step.clone()),
        ..pb::ConfigurationStep::default()
    });
    of_command(&Body::ApplyConfiguration(pb::ApplyConfiguration {
        steps: steps.collect(),
        ..pb::ApplyConfiguration::default()
    }))
}

fn of_protobuf(body: &Body) -> u32 {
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
        _ if grants_any(body, Rights::PULL_CACHED) => VERSION_WITH_NODE_LOGINS,
        _ if limits_provider(body) => VERSION_WITH_PROVIDER_NETWORKS,
        _ if grants_any(body, Rights::SEPARATE) => VERSION_WITH_SEPARATE_RIGHTS,
        Body::BlockRegion(_) => VERSION_WITH_BLOCKED_REGIONS,
        body if sets_networks(body) => VERSION_WITH_NETWORK_RULES,
        Body::EncryptSecrets(_) => VERSION_WITH_ENCRYPTION,
        Body::UpdateInUse(_) => VERSION_WITH_IN_USE_REPORTS,
        Body::Drain(drain) if drain.grace_ms == REMOTE_GRACE_MS => VERSION_WITH_REMOTE_LEARNERS,
        Body::PutIssuerKeys(_) => VERSION_WITH_ISSUER_KEYS,
        Body::NoteInspection(_) => VERSION_WITH_INSPECTIONS,
        Body::SetPolicy(set) if sets_immutable_exclusion(set) => VERSION_WITH_IMMUTABLE_EXCLUSIONS,
        Body::ApplyConfiguration(apply) if apply.steps.iter().any(has_immutable_exclusion) => {
            VERSION_WITH_IMMUTABLE_EXCLUSIONS
        }
        Body::DeleteImages(_) => VERSION_WITH_BATCHED_DELETIONS,
        Body::CollectPulls(_) | Body::PullsReported(_) => VERSION_WITH_PULL_COVERAGE,
        Body::ForgetHistory(_) => VERSION_WITH_HISTORY_PRUNING,
        Body::MigrateProvenance(_) => VERSION_WITH_PROVENANCE,
        Body::RecordSync(_) => VERSION_WITH_SYNC_LEDGER,
        Body::RecordBucket(_) => VERSION_WITH_BUCKET_RECORDS,
        Body::NoteScan(_) => VERSION_WITH_SCANS_PER_SCANNER,
        // A scan result whose most severe findings (`worst`) group duplicates.
        Body::NoteVerdict(pb::NoteVerdict {
            findings: Some(found),
            ..
        }) if found.worst.iter().any(|finding| finding.duplicates > 0) => {
            VERSION_WITH_SCANS_PER_SCANNER
        }
        Body::PutScanner(put) if put.scanner.as_ref().is_some_and(|new| new.registry_fixed) => {
            VERSION_WITH_SCANS_PER_SCANNER
        }
        Body::PutManifest(put) if put.import.is_some() || put.internal => VERSION_WITH_PROVENANCE,
        Body::LinkAccount(link) if !link.subject.is_empty() => VERSION_WITH_STABLE_IDENTITIES,
        Body::PutProvider(pb::PutProvider {
            provider: Some(provider),
            ..
        }) if !provider.cli_client_id.is_empty() || !provider.cli_client_secret.is_empty() => {
            VERSION_WITH_EXTENDED_SETTINGS
        }
        Body::PutReplicationRule(_)
        | Body::RemoveReplicationRule(_)
        | Body::RequestReplicationRun(_)
        | Body::AssignReplicationRun(_)
        | Body::ReportReplicationRun(_) => VERSION_WITH_REPLICATION_RULES,
        Body::RecordBackup(_) => VERSION_WITH_BACKUP_RECORDS,
        Body::ApplyConfiguration(_) => VERSION_WITH_APPLY,
        Body::ChangeDelegatedPolicy(_) => VERSION_WITH_DELEGATION,
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. }) if set.delegate.is_some() => {
            VERSION_WITH_DELEGATION
        }
        Body::UnsetPolicy(unset) if unset.keys.iter().any(|key| key == Key::Delegate.as_str()) => {
            VERSION_WITH_DELEGATION
        }
        Body::SetHold(set) if set.extend_only => VERSION_WITH_EXTENDED_HOLDS,
        Body::PutUpstream(put) if put.upstream.as_ref().is_some_and(|new| new.ecr.is_some()) => {
            VERSION_WITH_EXTENDED_SETTINGS
        }
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. }) if sets_extended_keep(set) => {
            VERSION_WITH_EXTENDED_SETTINGS
        }
        Body::SetPolicy(pb::SetPolicy { set: Some(set), .. })
            if Signers::has_p521_key(&set.signers) =>
        {
            VERSION_WITH_EXTENDED_SETTINGS
        }
        Body::RejectEvent(_) | Body::ForgetRejections(_) | Body::ResolvePendingTags(_) => {
            VERSION_WITH_REJECTED_EVENTS
        }
        // A webhook delivery whose last error (`trouble`) counts rejections.
        Body::NoteDelivery(pb::NoteDelivery {
            trouble: Some(trouble),
            ..
        }) if trouble.rejections > 0 => VERSION_WITH_REJECTED_EVENTS,
        Body::PutWebhook(pb::PutWebhook {
            webhook: Some(webhook),
            ..
        }) if subscribes_to_pullable(webhook) => VERSION_WITH_PULLABLE_EVENTS,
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
