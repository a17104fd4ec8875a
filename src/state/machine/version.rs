//! Command versions and the cluster version, which make rolling upgrades safe.
//!
//! A node stops at a command whose version it does not support. The cluster version is the highest
//! command version that may be proposed. An operator raises it once all nodes support the new
//! version, and until then every node can be rolled back to the previous release.
//!
//! A node serves only from [`MIN_SERVING_VERSION`] on. The constants up to that version let the
//! state machine replay old log entries with their original results, and let offline commands read
//! old state. No other code needs them.

use crate::model::policy::ALL_COPIES;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;

/// The implied version of clusters whose record has none.
const IMPLIED_CLUSTER_VERSION: u32 = 4;

/// The highest command version that this release supports.
pub const COMMAND_VERSION: u32 = 19;

/// The lowest cluster version at which a node serves. A cluster below it is migrated first.
pub const MIN_SERVING_VERSION: u32 = 18;

/// The base version, which every release supports.
const BASE_VERSION: u32 = 1;

/// Adds drains (which prepare a node for removal), removals, role changes and data residency. This
/// is the first version that must be enabled explicitly.
pub const VERSION_WITH_DRAINS: u32 = 5;
/// Draining a region no longer lowers the number of replicas that a push requires.
pub const VERSION_WITH_SAFE_DRAINS: u32 = 8;
/// Adds the recycle bin, tag retention, cached tags that are never evicted
/// (pins), minimum age and signature checks for upstream images, and password hashes imported from
/// other registries.
pub const VERSION_WITH_RECYCLE_BIN: u32 = 11;
/// Counts the storage that each prefix uses.
pub const VERSION_WITH_USAGE: u32 = 11;
/// The history of a tag has the time and region of each change, and deletions with the manifest.
pub const VERSION_WITH_TAG_HISTORY_DETAILS: u32 = 11;
/// Adds provenance: whether an item was pushed, imported or cached.
pub const VERSION_WITH_PROVENANCE: u32 = 13;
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
/// Records the time of the last backup.
pub const VERSION_WITH_BACKUP_RECORDS: u32 = 13;
/// Adds the deletion of many items by one command.
pub const VERSION_WITH_BATCHED_DELETIONS: u32 = 13;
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
/// A region that is down prevents maintenance only if the other voters would have no quorum.
pub const VERSION_WITH_QUORUM_MAINTENANCE: u32 = 14;
/// Adds blocked region names, which certificates from the operator's CA cannot join.
pub const VERSION_WITH_BLOCKED_REGIONS: u32 = 14;

/// Deleting a manifest together with its tags sends an event for the manifest too.
pub const VERSION_WITH_MANIFEST_EVENTS: u32 = 14;

/// `ApplyConfiguration` checks `ack` against `regions` only after its last step.
pub const VERSION_WITH_END_STATE_CHECK: u32 = 14;
/// Apply guards the last administrator and the expiry of prefix administrators, and records the
/// secrets and memberships that they issue.
pub const VERSION_WITH_BOUNDED_AUTHORITY: u32 = 14;

/// A token has the permissions of every matching CI identity that was created from this version on.
pub const VERSION_WITH_COMBINED_IDENTITIES: u32 = 14;

/// A revoked or replaced secret of a robot account cannot be used again.
pub(crate) const VERSION_WITH_REVOKED_SECRETS: u32 = 15;
/// Indexes the CI identities by their issuer.
pub(crate) const VERSION_WITH_ISSUER_INDEX: u32 = 15;
/// An identity provider can limit its users to networks.
pub(crate) const VERSION_WITH_PROVIDER_NETWORKS: u32 = 15;
/// Encryption drops the responses of webhook receivers that earlier releases stored.
pub(crate) const VERSION_WITH_REDACTION: u32 = 15;
/// Adds grace periods, a share of the report names per account, and signatures in other repositories.
pub(crate) const VERSION_WITH_LASTING_REPORTS: u32 = 15;

/// A coordinate of `i32::MIN` is refused.
pub(crate) const VERSION_WITH_CHECKED_LOCATIONS: u32 = 16;

/// A blob without any replica no longer keeps a drained region from being removed.
pub(crate) const VERSION_WITH_REMOVAL_AFTER_LOSS: u32 = 16;

/// A freeze also keeps a cached tag from following its upstream.
pub(crate) const VERSION_WITH_FROZEN_CACHED_TAGS: u32 = 17;
/// Stores a count of the accounts, so that creating one does not read the others.
pub(crate) const VERSION_WITH_ACCOUNT_COUNT: u32 = 17;
/// Records the retention rules that nobody has confirmed since they were set.
pub(crate) const VERSION_WITH_RULE_CONFIRMATIONS: u32 = 17;

/// Enables the defaults that delete more, or can stop clients that worked with 0.8.0.
pub(crate) const VERSION_WITH_SAFE_DEFAULTS: u32 = 19;

/// Two voters can have an arbiter.
pub(crate) const VERSION_WITH_ARBITER: u32 = 19;
/// A voter that is down does not prevent the maintenance of a learner.
pub(crate) const VERSION_WITH_LEARNER_MAINTENANCE: u32 = 19;

/// A push of a stored manifest can be committed before the peers have issued their receipts.
pub(crate) const VERSION_WITH_RETAGS: u32 = 19;

/// Every leader sends an event only after all fresh nodes have applied it. Below this version, the
/// receiver of a webhook can request a tag that a fresh node still lacks.
pub(crate) const VERSION_WITH_VISIBLE_EVENTS: u32 = 19;

/// Records the last delivery attempt of each webhook.
pub(crate) const VERSION_WITH_DELIVERY_ATTEMPTS: u32 = 19;

/// Every command is protobuf. Before, some are [JSON](crate::state::machine::json_commands).
pub(crate) const VERSION_WITH_PROTOBUF_COMMANDS: u32 = 19;

/// Returns the cluster version, which is the highest command version that may be proposed.
pub fn of_cluster(record: &pb::ClusterRecord) -> u32 {
    match record.version {
        0 => IMPLIED_CLUSTER_VERSION,
        version => version,
    }
}

/// Returns whether `body` stores an identity provider that has a separator for groups.
fn sets_groups_separator(body: &Body) -> bool {
    let has_separator = |put: &pb::PutProvider| {
        let record = put.provider.as_ref();
        record.is_some_and(|record| !record.groups_separator.is_empty())
    };
    match body {
        Body::PutProvider(put) => has_separator(put),
        Body::ApplyConfiguration(apply) => apply
            .steps
            .iter()
            .any(|step| matches!(&step.body, Some(Step::PutProvider(put)) if has_separator(put))),
        _ => false,
    }
}

/// Returns whether `body` stores a policy with `copies=all`.
fn sets_all_copies(body: &Body) -> bool {
    let has_all = |set: Option<&pb::PolicyRecord>| {
        set.is_some_and(|record| record.copies == Some(ALL_COPIES))
    };
    match body {
        Body::SetPolicy(change) => has_all(change.set.as_ref()),
        Body::SetNetworks(change) => has_all(change.set.as_ref()),
        Body::ChangeDelegatedPolicy(change) => has_all(change.set.as_ref()),
        Body::ApplyConfiguration(apply) => apply.steps.iter().any(|step| match &step.body {
            Some(Step::ReplacePolicy(change)) => has_all(change.set.as_ref()),
            Some(Step::SetNetworks(change)) => has_all(change.set.as_ref()),
            _ => false,
        }),
        _ => false,
    }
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

fn has_default_login(put: &pb::PutUpstream) -> bool {
    let record = put.upstream.as_ref();
    record.is_some_and(|record| record.login_is_default)
}

/// Returns the lowest cluster version at which a node may propose `body`. A command that is added
/// after [`MIN_SERVING_VERSION`] returns its version here.
pub fn of_command(body: &Body) -> u32 {
    match body {
        Body::RaiseVersion(raise) => raise.to,
        Body::PutManifest(put) if put.retag => VERSION_WITH_RETAGS,
        body if sets_groups_separator(body) => VERSION_WITH_SAFE_DEFAULTS,
        body if sets_all_copies(body) => VERSION_WITH_SAFE_DEFAULTS,
        Body::RecordFailureDomain(_) => VERSION_WITH_SAFE_DEFAULTS,
        Body::NoteDelivery(note) if note.attempt.is_some() => VERSION_WITH_DELIVERY_ATTEMPTS,
        Body::NoteSighting(_) => VERSION_WITH_SAFE_DEFAULTS,
        Body::RecordDrillAttempt(_) | Body::ScheduleDrills(_) => VERSION_WITH_SAFE_DEFAULTS,
        Body::PutUpstream(put) if has_default_login(put) => VERSION_WITH_SAFE_DEFAULTS,
        Body::ApplyConfiguration(apply)
            if apply.steps.iter().any(
                |step| matches!(&step.body, Some(Step::PutUpstream(put)) if has_default_login(put)),
            ) =>
        {
            VERSION_WITH_SAFE_DEFAULTS
        }
        _ => BASE_VERSION,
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

/// Returns the minimum version for any proposed command. From cluster version 5 on this is the
/// cluster version itself, so that a node that is too old stops at the very next entry.
pub fn min_command_version(cluster_version: Option<u32>) -> u32 {
    let enforced = cluster_version.filter(|version| *version >= VERSION_WITH_DRAINS);
    enforced.unwrap_or(BASE_VERSION)
}
