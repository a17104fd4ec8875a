//! Every reason for which the state machine rejects a command.
//!
//! A refusal has a stored message, which is replicated and hashed. Once released, it must not change
//! by a single byte, or nodes of different releases diverge. The same holds for its arguments. To
//! reword a refusal, keep the stored message and add one for users after `=>`.

use std::fmt::{Debug, Display};

use crate::model::policy::{Key, quota_exceeded_message};
use crate::model::proto::state::v1 as pb;
use crate::model::units;

/// The rejection of a command. A retry of a request that was already applied gets the stored message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{shown}")]
pub struct Refusal {
    reason: pb::Reason,
    stored: String,
    shown: String,
}

impl Refusal {
    fn new(reason: pb::Reason, stored: String, shown: Option<String>) -> Refusal {
        Refusal {
            reason,
            shown: shown.unwrap_or_else(|| stored.clone()),
            stored,
        }
    }

    /// Returns the refusal as it is recorded in the replicated state.
    pub fn stored(&self) -> pb::Refused {
        let (reason, message) = (self.reason.into(), self.stored.clone());
        pb::Refused { reason, message }
    }

    /// Returns the refusal as it is reported to users.
    pub fn shown(&self) -> pb::Refused {
        let (reason, message) = (self.reason.into(), self.shown.clone());
        pb::Refused { reason, message }
    }
}

/// Defines a function for each `name(arguments): Reason "stored message" => "message for users";`.
macro_rules! refusals {
    ($($name:ident($($argument:ident),*): $reason:ident $stored:literal $(=> $shown:literal)?;)*) => {$(
        pub(crate) fn $name($($argument: impl Display + Debug),*) -> Refusal {
            let shown = None$(.or(Some(format!($shown))))?;
            Refusal::new(pb::Reason::$reason, format!($stored), shown)
        }
    )*};
}

// Any command.
refusals! {
    // Stores the text of another module's error, which is therefore frozen too.
    invalid(error): Invalid "{error}";
    unknown(kind, name): NameUnknown "there is no {kind} {name:?} that you may change; list those that there are"
        => "{kind} {name:?} does not exist, or you do not have permission to change it";
    too_many(limit, kind): Invalid "there are {limit} {kind}; remove one first"
        => "the limit of {limit} {kind} is reached; remove one first";
    not_a(expected): Invalid "not a {expected}";
    no_cluster(): Invalid "the cluster is not created yet";
    no_request_id(): RequestSettled "a command without a request id";
    unknown_proposer(): RequestSettled "proposed by a node that is not a member";
    other_boot(): RequestSettled "proposed by another start of its node";
    already_answered(): RequestSettled "answered before";
    // The command was encrypted for an earlier state. The proposer encrypts it again.
    secrets_changed(): PreconditionFailed "the secrets or their key changed meanwhile";
    last_signer(prefix): Invalid "last signer"
        => "without this signer, unsigned=refuse would have no effect for {prefix}, and every image could be pulled; first add another \
            signer or key, or set unsigned=allow";
    empty_step(): Invalid "a configuration step is empty";
    not_managed(): Invalid "not managed" => "an object to prune was deleted or replaced after the plan was made";
}

// Accounts and groups.
refusals! {
    reserved_name(kind, name, error): Invalid "{name:?} is a word of the registry itself; choose another name for {kind}" => "{error}";
    malformed_name(kind, start, error): Invalid
        "{start:?} is not a name of {kind}: use 1 to 128 of a-z, A-Z, 0-9 and . _ @ + - $, beginning with a letter or digit" => "{error}";
    name_taken(name): NameTaken "the name {name:?} is taken; choose another one" => "the name {name:?} is already in use";
    no_account_record(): Invalid "an account without a record";
    wrong_account_kind(): Invalid "an account without what its kind needs"
        => "the account's credentials or groups are not valid for its kind";
    may_not_create_account(): NotAllowed "you may make tokens for what you administer, and keys for yourself"
        => "you can only create tokens for repositories that you administer, and access keys for your own account";
    too_many_accounts(limit): Invalid "there are {limit} accounts; remove some that are not used"
        => "the limit of {limit} accounts is reached; remove unused accounts first";
    not_first_account(): NameTaken "there are accounts already";
    last_administrator(): Invalid "last administrator"
        => "the changes would remove the last administrator; keep a user who has a password and `*:admin`, without an expiry";
    no_password(): Invalid "no password is given";
    secret_in_use(): Invalid "this secret is known already; make a new one" => "the secret is already in use; generate a new one";
    secret_of_other_account(): Invalid "another account has the same secret";
    not_rotatable(): Invalid "only tokens and access keys are rotated" => "only tokens and access keys can be rotated";
    not_later(): Invalid "the account already lasts longer than that";
    extends_temporary_secret(): Invalid "a temporary administrator issued the secret, and would gain the new expiry too; rotate it with `--expires`";
    extends_old_secret(): Invalid "extends an old secret"
        => "a temporary administrator issued the old secret, and would gain the new expiry too; keep the expiry, or rotate without \
            `--keep-old`";
    outlasts_issuer(pattern, ends): NotAllowed "outlasts the issuer"
        => "your admin permission on {pattern} {ends}, and access that you give cannot last longer; set an earlier expiry, or ask another \
            administrator";
    empty_signing_key(): Invalid "a signing key without a key";
    bad_signing_key_id(): Invalid "this key id is not one, or is taken";
    bad_networks(error): Invalid "invalid networks" => "the rule {error}";
    bad_network_prefix(): Invalid "invalid prefix";
    too_many_grants(limit): Invalid "more than {limit} grants" => "too many grants: the limit is {limit}";
    misplaced_namespace_grant(): Invalid "only a CI identity can have the pull-namespace permission";
    unknown_grant(pattern): Invalid "there is no grant for {pattern}";
    may_not_grant(pattern): NotAllowed "you may grant what you administer, and {pattern} is not all of it yours"
        => "changing grants for {pattern} requires admin permission on every repository that it matches";
    may_not_grant_report(): NotAllowed "granting the report permission requires `*:admin`";
    last_grant_of_key(): Invalid "the last grant of an access key stays; revoke the key instead"
        => "cannot remove the last grant of an access key; remove the key instead";
    ambiguous_grantee(): Invalid "a grant is to an account or to a group, not both";
    may_not_make_groups(): NotAllowed "only an admin of the whole registry (*:admin) may make groups"
        => "managing groups requires `*:admin`";
    may_not_remove_groups(): NotAllowed "only an admin of the whole registry (*:admin) may remove groups"
        => "managing groups requires `*:admin`";
    no_group_record(): Invalid "a group without a record";
    group_exists(name): NameTaken "there is a group {name:?} already" => "group {name:?} already exists";
    too_many_groups(groups, grants): Invalid "there are too many groups, or too many grants"
        => "too many groups or grants: the limits are {groups} groups and {grants} grants per group";
    groups_full(user, limit): Invalid "{user} is in {limit} groups already" => "user {user} has reached the limit of {limit} groups";
    too_many_memberships(limit): Invalid "a user can be in at most {limit} groups";
    too_many_providers(limit): Invalid "there are {limit} providers; remove one first"
        => "the limit of {limit} identity providers is reached; remove one first";
    no_subject(): Invalid "the provider does not say who it is" => "the identity provider did not return a valid subject for the user";
    bad_subject(limit): Invalid "a subject must have at most {limit} bytes and no NUL character";
    subject_taken(owner): NameTaken "this subject already belongs to the account {owner:?}";
    unlinked_name(name, provider, subject): NameTaken
        "the name {name:?} is taken by somebody else here; if that is the same person, an admin links the account: roadstead user link \
         {name} {provider}"
        => "the name {name:?} belongs to another account; if that account is yours, ask an admin to link it: roadstead user link {name} \
            {provider} --subject '{subject}'";
    may_not_link(): NotAllowed "only an admin of the whole registry (*:admin) may link accounts"
        => "linking or unlinking accounts requires `*:admin`";
    unlink_without_password(): Invalid
        "without the provider nobody could log in as it: give it a password first (roadstead user password), or remove it"
        => "cannot unlink a user who has no password; set one with `roadstead user password`, or remove the user";
}

// Policies.
refusals! {
    empty_policy(): Invalid "no key is set";
    bad_policy(): Invalid "the policy or its prefix is not valid";
    bad_policy_change(): Invalid "the policy change has an invalid prefix, key or value";
    too_many_policies(limit): Invalid "{limit} prefixes have a policy; unset one first"
        => "the limit of {limit} prefixes with a policy is reached; unset one first";
    unknown_policy_region(region): Invalid "there is no region {region}; `roadstead status` shows those that there are"
        => "there is no region {region}; `roadstead status` lists the regions";
    unsatisfiable_ack(prefix, ack, regions, within): Invalid
        "ack={ack} and regions={regions} would count for {prefix}, but only {within} of these regions keep blobs: name more regions, or \
         set a lower ack in the same command"
        => "ack={ack} and regions={regions} would apply to {prefix}, but only {within} of these regions can store blobs; list more \
            regions, or lower `ack` in the same command";
    may_not_change_policy(prefix, pattern): NotAllowed "changing the policy of {prefix} requires the `{pattern}:admin` permission";
    may_not_change_key(key): NotAllowed "changing {key} requires the `*:admin` permission";
    not_delegated(key, prefix, tasks): NotAllowed
        "changing {key} requires the `*:admin` permission, because retention is not delegated for {prefix}; a registry administrator can \
         delegate it with `roadstead policy set {prefix} delegate={tasks}`";
    undelegated_heir(heir, key): NotAllowed
        "{heir} would inherit this change of {key}, but retention is not delegated for it; change a longer prefix, or ask a registry \
         administrator to set {key} on {heir}";
}

// Pushes.
refusals! {
    wrong_digest(): Invalid "the bytes do not have this digest";
    manifest_too_large(): Invalid "more than one entry may carry" => "the manifest is too large, or has too many references or tags";
    duplicate_blob(): Invalid "a blob is named twice";
    unreferenced_absent_blob(): Invalid "absent is a blob that the manifest does not name";
    absent_blob(digest, repository): BlobsAbsent "{digest} is not a blob of {repository}";
    bad_receipt(digest): Invalid "digest {digest:?}";
    deleted_manifest(digest): ManifestUnknown "manifest {digest} was deleted";
    may_not_create_tag(repository, tag, actor): NotAllowed
        "tag {tag} of {repository} does not exist, and {actor} has no right to create tags there"
        => "tag {repository}:{tag} does not exist, and {actor} does not have permission to create tags in this repository";
    may_not_overwrite_tag(repository, tag, actor): NotAllowed
        "tag {tag} of {repository} exists, and {actor} has no right to overwrite tags there"
        => "tag {repository}:{tag} exists, and {actor} does not have permission to overwrite tags in this repository";
    tag_differs(tag, digest): PreconditionFailed "tag {tag} names {digest}" => "tag {tag} points to {digest}";
    tag_absent(tag): PreconditionFailed "tag {tag} does not exist";
    tag_was_pushed(tag): PreconditionFailed "tag {tag} was pushed here and no longer follows the upstream";
    immutable_tag(tag, digest, prefix, tags): TagImmutable
        "tag {tag} is immutable and stays at {digest}: policy {prefix:?} sets immutable={tags}; push under another tag, or have an \
         operator run: roadstead policy unset '{prefix}' immutable"
        => "tag {tag} is immutable and points to {digest}: policy {prefix:?} sets immutable={tags}; push a different tag, or ask an admin \
            to run: roadstead policy unset '{prefix}' immutable";
    bad_sync_record(peer_bytes, tags): Invalid
        "a sync record needs a repository, a peer name of 1 to {peer_bytes} bytes, and at most {tags} valid tags and digests";
}

// Deletions, holds and restores.
refusals! {
    unknown_tag(tag): TagUnknown "tag {tag}";
    unknown_manifest(digest): ManifestUnknown "manifest {digest}";
    nothing_to_hold(digest): ManifestUnknown "manifest {digest}" => "manifest {digest} not found";
    manifest_differs(digest): PreconditionFailed "manifest {digest}" => "manifest {digest} does not match the precondition";
    too_many_tags(digest, limit): PreconditionFailed "manifest {digest} has more than {limit} tags; delete those first";
    bad_delete_step(): Invalid "invalid repository, digest or tag";
    tags_changed(repository, digest): PreconditionFailed "the tags of {repository}@{digest} changed during the deletion";
    blob_in_use(digest): BlobInUse "a manifest names {digest}";
    too_many_deleted(limit): Invalid "one entry deletes at most {limit} items";
    too_many_expired(limit, kind): Invalid "at most {limit} {kind} expire at once";
    too_many_forgotten_blobs(limit): Invalid "at most {limit} blobs are forgotten at once";
    too_many_forgotten_tags(limit): Invalid "one entry drops the history of at most {limit} tags";
    too_many_restored(limit): Invalid "at most {limit} come back at once";
    too_many_purged(limit): Invalid "at most {limit} go at once";
    retention_paused(): PreconditionFailed "retention is suspended while garbage collection is paused; run `roadstead gc resume`";
    retention_changed(): PreconditionFailed "the retention rules changed after the plan was made; review the plan again";
    may_not_shorten_hold(): NotAllowed "shortening a legal hold requires `*:admin`";
    on_hold(repository, digest): Held
        "{repository}@{digest} is on hold, which protects its tags, platforms and signatures; `roadstead hold list` shows who set the \
         hold and when it ends";
    legacy_hold(repository, held, manifest): Held
        "{repository}@{held} is on hold, and {manifest} stays with it: `roadstead image holds` says until when, and whom to ask"
        => "{manifest} is protected by a legal hold on {repository}@{held}; `roadstead hold list` shows who set the hold and when it ends";
    frozen(repository, prefix): Held "{repository} is frozen, so its images cannot change (policy frozen for {prefix})";
    pinned(repository, tag): Held "{repository}:{tag} is pinned; run `roadstead upstream unpin {repository}:{tag}` first";
    part_of_index(digest, repository, tag): Held "manifest {digest} is part of {repository}:{tag}; delete that tag first";
    listed_by_index(digest, repository, index): Held "manifest {digest} is part of the index {repository}@{index}; delete that index first";
    attached(tag, repository, image): Held "tag {tag} is attached to {repository}@{image}, which still exists";
    still_needed(repository, digest): Held "{repository}@{digest} has a tag or belongs to another image";
    reported_in_use(repository, digest): Held "a cluster uses {repository}@{digest}";
    not_cached(repository, digest): Held "{repository}@{digest} was pushed or imported, so it cannot be evicted";
    too_many_ancestors(limit, repository, digest): Held "more than {limit} manifests reference {repository}@{digest}; delete those first";
    too_many_indexes(limit, manifest, prefix): TagImmutable
        "more than {limit} indexes and tags lead to manifest {manifest}, and any of them may be immutable by policy {prefix:?}; delete \
         indexes that name it, or have an operator run: roadstead policy unset '{prefix}' immutable"
        => "more than {limit} indexes and tags reference manifest {manifest}, too many to check against the immutability policy of \
            {prefix:?}; delete the indexes first, or ask an admin to run: roadstead policy unset '{prefix}' immutable";
    not_in_bin(repository, digest): ManifestUnknown "{repository}@{digest} is not in the bin any more"
        => "{repository}@{digest} is no longer in the recycle bin";
    target_gone(repository, digest): ManifestUnknown "{repository}@{digest} is not there any more"
        => "{repository}@{digest} no longer exists";
    tag_moved(tag, digest): PreconditionFailed "tag {tag} names {digest} by now" => "tag {tag} has changed and now points to {digest}";
    tag_gone(tag): PreconditionFailed "tag {tag} does not exist any more";
    secret_revoked(): Invalid "this secret was revoked or replaced, and cannot be used again; generate a new one";
    bad_report(): Invalid "invalid report";
    report_changed(name): PreconditionFailed "another request changed the report {name} at the same time";
    too_many_reports(limit): PreconditionFailed "the limit of {limit} reports is reached; remove unused ones first";
    too_many_own_reports(count): PreconditionFailed "this account has {count} reports, and the remaining names are left to others; remove unused ones first";
    report_not_empty(): Invalid "the report is not empty";
}

// Integrations.
refusals! {
    unknown_rule(): Invalid "the replication rule does not exist";
    rule_changed(): PreconditionFailed "the replication rule has changed";
    rule_too_large(limit): Invalid "the settings of a replication rule must not exceed {limit} bytes";
    too_many_rules(limit): Invalid "the limit of {limit} replication rules is reached; remove one first";
    run_report_too_large(limit): Invalid "a report must not exceed {limit} bytes";
    bad_transfer(name_bytes, report_bytes): Invalid "a name of 1 to {name_bytes} bytes is needed, and a report of at most {report_bytes}"
        => "the transfer name must have 1 to {name_bytes} bytes, and the report at most {report_bytes} bytes";
    transfers_full(): Quota "the list of transfer reports is full of other accounts' recent reports";
    legacy_scan_too_large(): Invalid "more than is kept of one image" => "the scan result is too large, or the image has too many signers";
    scan_too_large(): Invalid "the scan result is too large";
    bad_scan(): Invalid "the scan result or its digest is invalid";
    bad_inspection(): Invalid "the digest of the inspection is invalid";
    unknown_upstream(name): Invalid "there is no upstream {name:?}";
    upstream_conflict(conflict, other): Invalid "{conflict} is of upstream {other} already"
        => "{conflict} is already used by upstream {other}";
    replay_out_of_range(from, first, last): Invalid "there are events {first} to {last} still"
        => "cannot replay from event {from}: only events {first} to {last} are available";
    nothing_to_replay(from, first, last): Invalid "there are events {first} to {last} still"
        => "cannot replay from event {from}: no events are available";
    not_a_push_event(): Invalid "only what was pushed comes to be whole";
}

// The cluster and its members.
refusals! {
    cluster_exists(): Invalid "the cluster exists already";
    no_cluster_to_upgrade(): Invalid "there is no cluster yet";
    bad_upgrade(from, to, command): Invalid "cluster version {from} is raised to version {to} by a command of version {command}";
    unknown_region(region): Invalid "there is no region {region}";
    bad_region_name(): Invalid "invalid region name";
    unknown_node(node): Invalid "node {node} is not a member";
    learner_cannot_lead(region): Invalid "region {region} is a learner and cannot lead: make it a voter first";
    bad_location(): Invalid "a latitude is within 90 degrees, a longitude within 180"
        => "latitude must be between -90 and 90, and longitude between -180 and 180";
    log_lost(last, acknowledged): LogLost "its log ended at entry {last} at its start, but it acknowledged entry {acknowledged}"
        => "the log ended at entry {last} at startup, but this node had acknowledged entry {acknowledged}";
    bucket_of_inactive_node(): Membership "only the active node of a region can record its bucket";
    failover_of_unknown_node(): Membership "one of them is not a member";
    standby_of_other_region(): Membership "it is of another region";
    not_a_standby(): Membership "it does not stand by";
    nothing_to_take_over(): Membership "the other node does not keep blobs";
    failover_while_leaving(): Membership "its region is about to leave";
    no_cluster_to_maintain(): Membership "the cluster is not created yet";
    no_region_to_maintain(region): Membership "there is no region {region:?}";
    other_maintenance(region, kind, actor, seconds): Membership
        "region {region} is out of service ({kind}, by {actor}), for {seconds} s more if it is not ended: one region at a time"
        => "region {region} is out of service ({kind}, started by {actor}) for up to {seconds} s more; only one region can be out of \
            service at a time, so wait, or run `roadstead maintenance end` or `roadstead drill abort`";
    other_region_down(region): Membership "region {region} is lost, or drains: one region at a time"
        => "region {region} is down or draining; only one region can be out of service at a time";
    drill_report_too_large(limit): Invalid "a report of over {limit} bytes" => "the drill report exceeds the limit of {limit} bytes";
}

// Joining. `hint` tells users how to get a new token.
refusals! {
    empty_ca(): Invalid "a CA without certificate or key";
    no_ca(): NoCa "this cluster does not sign certificates itself, so it makes no join tokens";
    incomplete_token(): Invalid "a join token without an id or the hash of its secret";
    token_created_expired(): Invalid "a join token that has expired already";
    token_exists(id): Invalid "join token {id} exists already";
    too_many_tokens(limit): Invalid "{limit} join tokens wait to be used; revoke some first"
        => "the limit of {limit} join tokens is reached; revoke unused ones with `roadstead region cancel-add`";
    not_yet_a_member(region): JoinToken "region {region} is not a member yet; add it first, with `roadstead region add`"
        => "region {region} is not a member; add it first with `roadstead region add`";
    already_a_member(region): JoinToken "region {region} is a member already; remove it first, or add one under another name"
        => "region {region} is already a member; remove it first, or choose a different name";
    no_token_to_revoke(id): JoinToken "there is no join token {id:?}";
    unknown_token(id, hint): JoinToken
        "join token {id:?} is not known here: it was revoked, or expired long ago, or is of another cluster; make another one with \
         `roadstead region add`"
        => "unknown join token {id:?}: it was revoked, has expired, or belongs to another cluster; {hint}";
    wrong_token_secret(id, hint): JoinToken
        "the secret of join token {id:?} is not the one that was given out; copy the whole token, or make another one with `roadstead \
         region add`"
        => "the secret of join token {id:?} is incorrect; copy the complete token, or {hint}";
    token_expired(seconds, hint): JoinToken "the join token expired {seconds} s ago; make another one with `roadstead region add`"
        => "the join token expired {seconds} s ago; {hint}";
    token_of_other_region(expected, actual, hint): JoinToken
        "the join token is for region {expected}, and this node is of region {actual}; make another one with `roadstead region add`"
        => "the join token is for region {expected}, but this node is in region {actual}; {hint}";
    token_used(node, hint): JoinToken
        "the join token was used already, by node {node} with another key; a token lets in one node: make another one with `roadstead \
         region add`"
        => "the join token was already used by node {node} with a different key, and is valid for only one node; {hint}";
}

// Leaving, and changing roles.
refusals! {
    not_a_member(node): Membership "node {node} is not a member";
    drain_of_last_region(): Membership "it is the last region that keeps blobs and is not draining: add another one first"
        => "the last active data region must keep storing images; add another data region first";
    removal_has_begun(): Membership "its removal has begun, and cannot be taken back: let it end, then add the region anew"
        => "the region is being removed, and a removal cannot be canceled; wait for it to finish, then add the region again";
    removal_has_not_begun(): Membership "its removal has not begun";
    removal_of_last_voter(): Membership "it is the last voter" => "cannot remove the last voter";
    removal_of_last_region(): Membership "it is the last region that keeps blobs" => "cannot remove the last data region";
    not_draining(): Membership "it is not draining: drain it first"
        => "the region is not draining; drain it first with `roadstead region drain`";
    not_drained(blobs, bytes): Membership
        "{blobs} blobs ({bytes} bytes) have fewer copies elsewhere than they are to have: wait until they are copied, or force it"
        => "removing the region would leave {blobs} blob(s) ({bytes} bytes) under-replicated; wait for replication to finish, or use \
            `--force`";
    unfinished_pushes(): Membership
        "clients may rely on what they pushed there and no manifest names yet, and it cannot be asked: wait until it has been drained for \
         24 h, or force it"
        => "cannot confirm that the region holds no blobs of unfinished pushes; wait until 24 h after the drain started, or use `--force`";
    needed_by_policy(prefix, ack, regions): Membership
        "ack={ack} and regions={regions} count for {prefix}, and too few of these would be left: name another region or set a lower ack, \
         or force it"
        => "too few regions would remain for the policy of {prefix} (ack={ack} and regions={regions}); add a region to the policy, lower \
            `ack`, or use `--force`";
    standby_role(): Membership "a standby takes over by itself, and nothing else becomes one: see `roadstead region add-node`"
        => "cannot change a role to or from standby: standbys are added with `roadstead region add-node` and take over automatically";
    witness_role(): Membership "a witness stays one, and nothing else becomes one: remove the region, and add it in its new role"
        => "cannot change a role to or from witness; remove the region, then add it with the new role";
    role_during_removal(): Membership "it is being removed" => "cannot change the role of a region that is being removed";
    demotion_of_last_voter(): Membership "it is the last voter" => "cannot demote the last voter";
    too_many_voters(limit): Membership "the cluster has {limit} voters, which is the most"
        => "the cluster already has the maximum of {limit} voters";
    remote_cannot_vote(): Membership "a remote region cannot vote; run `roadstead region remote --off` first";
    remote_during_removal(region): Membership "cannot make region {region} remote: it is being removed";
    remote_voter(region): Membership "cannot make region {region} remote: it is not a learner; run `roadstead region demote` first";
    remote_with_standby(region): Membership
        "cannot make region {region} remote: it has a standby, which could not take over; remove the standby first";
    remote_needed_by_policy(region, prefix, ack, regions): Membership
        "cannot make region {region} remote: the policy of {prefix} (ack={ack} and regions={regions}) needs its replicas; add a region to \
         the policy, or lower `ack`";
}

/// `kind` is "an account" or "a group".
pub(crate) fn invalid_name(kind: &str, name: &str, error: impl Display + Debug) -> Refusal {
    if ["anonymous", "local", "everyone", "oidc", "token"].contains(&name) {
        return reserved_name(kind, name, error);
    }
    malformed_name(kind, name.chars().take(40).collect::<String>(), error)
}

pub(crate) fn part_of_immutable_image(manifest: impl Display, tag: &Refusal) -> Refusal {
    let stored = format!("manifest {manifest} is needed: {}", tag.stored);
    let shown = format!("manifest {manifest} is part of an immutable image: {tag}");
    Refusal::new(pb::Reason::TagImmutable, stored, Some(shown))
}

pub(crate) fn over_quota(prefix: &str, key: Key, amounts: (u64, u64), limit: u64) -> Refusal {
    let shown = quota_exceeded_message(prefix, key, amounts, limit);
    let [used, added, limit] = [amounts.0, amounts.1, limit].map(|amount| match key {
        Key::QuotaTags => format!("{amount} tags"),
        _ => units::bytes(amount),
    });
    let stored = format!(
        "{prefix} has {used} of the {limit} that it may have, and this would add {added}: delete \
         what nobody needs, or have an operator raise {key}: roadstead policy set '{prefix}' {key}=…"
    );
    Refusal::new(pb::Reason::Quota, stored, Some(shown))
}
