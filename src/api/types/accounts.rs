//! API types for accounts, groups, grants, sessions, token signing keys and the audit log.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::configuration::is_exactly_true;

/// The caller's identity and permissions. Response of `GET /api/v1/whoami`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WhoAmI {
    /// Account name; `anonymous` if the registry has no accounts, and `local` on the node's admin socket.
    pub name: String,
    /// Account type: `user`, `token`, `key` or `ci`. Null if the caller has no account.
    pub kind: Option<String>,
    /// Grants made directly to the account. For an access key, its limits.
    pub grants: Vec<Grant>,
    /// Effective permissions: direct grants and those of the account's groups, within an access key's limits.
    #[serde(default)]
    pub permissions: Vec<Grant>,
    pub groups: Vec<String>,
    /// Repository patterns that the caller administers; `*` is the entire registry.
    pub administers: Vec<String>,
    /// Whether the caller may read the audit log: all of it with `*:admin`, and otherwise the entries about the
    /// repositories that it administers and whose `delegate` policy includes `audit`.
    #[serde(default)]
    pub may_read_audit: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    pub pattern: String,
    pub rights: Vec<String>,
    /// Expiration time; null if the grant does not expire. Timestamps are in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Account {
    pub name: String,
    /// Account type: `user`, `token` (robot account), `key` (access key) or `ci`.
    pub kind: String,
    pub grants: Vec<Grant>,
    pub groups: Vec<String>,
    /// For an access key, the user that the key acts as.
    pub owner: Option<String>,
    /// The identity provider that the user signs in with; null if the account is not linked to one.
    #[serde(default)]
    pub provider: Option<String>,
    pub expires_at_ms: Option<u64>,
    pub created_at_ms: u64,
    pub created_by: String,
    /// Time of the last use known to this region, in milliseconds since the Unix epoch.
    pub used_at_ms: Option<u64>,
    /// Number of secrets; two while a rotation keeps the old secret valid.
    pub secrets: usize,
    pub ci: Option<Ci>,
    /// The networks from which the account may be used; empty for no limit. An access key is also limited to
    /// those of its owner.
    #[serde(default)]
    pub from: Vec<String>,
    /// For a CI identity with sessions, how long a login lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_seconds: Option<u64>,
    /// What the caller may change. Absent in the responses of older nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed: Option<AllowedChanges>,
}

/// The changes of an account or group that lie within the caller's authority.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AllowedChanges {
    /// Whether the caller may limit, renew and remove the account, or change the members of the group.
    pub manage: bool,
    /// The patterns of the grants that the caller may replace.
    pub edit: Vec<String>,
    /// The patterns of the grants that the caller may revoke.
    pub revoke: Vec<String>,
}

/// Request body of `PUT /api/v1/accounts/NAME`. The request fails with 409 if the name is already in use.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAccount {
    pub kind: String,
    #[serde(default)]
    pub password: Option<String>,
    /// A password hash from another registry, as an alternative to `password`: bcrypt (`htpasswd -B`) or PBKDF2
    /// (Harbor).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
    #[serde(default)]
    pub grants: Vec<GrantOf>,
    #[serde(default)]
    pub groups: Vec<String>,
    #[serde(default)]
    pub owner: Option<String>,
    #[serde(default)]
    pub expires_in_seconds: Option<u64>,
    #[serde(default)]
    pub ci: Option<Ci>,
    /// The networks from which the account may be used, in CIDR notation; empty or `any` for no limit. If omitted, a
    /// robot account or access key gets the networks of its creator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Vec<String>>,
    /// For a CI identity, how long a login lasts even if its CI token expires. At most six hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_seconds: Option<u64>,
}

/// The accounts visible to the caller. Response of `GET /api/v1/accounts`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Accounts {
    pub accounts: Vec<Account>,
}

/// Request body of `PUT /api/v1/accounts/NAME/networks`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AccountNetworks {
    /// The networks from which the account may be used, in CIDR notation; empty or `any` for no limit.
    pub from: Vec<String>,
}

/// A permission to grant, such as `team/*:pull,push`, with an optional expiration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantOf {
    pub grant: String,
    #[serde(default)]
    pub expires_in_seconds: Option<u64>,
}

/// The CI tokens to trust. A token must match the issuer, the audience and all claims.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Ci {
    pub issuer: String,
    pub audience: String,
    /// Required claims. `*` in a value matches any text.
    pub claims: BTreeMap<String, String>,
    /// The issuer's public keys as a JSON Web Key Set. If omitted, the keys are fetched from the issuer.
    /// Never returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwks: Option<String>,
}

/// The result of an account change. A new secret is returned only once, in this response.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Made {
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// Response of `PUT /api/v1/accounts/NAME`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct CreatedAccount {
    #[serde(flatten)]
    pub made: Made,
    /// Warnings about the new account's networks, and its effects on other accounts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<String>,
}

/// Request body of `PUT /api/v1/accounts/NAME/password`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPassword {
    pub password: String,
}

/// Request body of `PUT /api/v1/accounts/NAME/provider`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProviderOfAccount {
    pub provider: String,
    /// The user's ID at the provider. Required for OpenID Connect. If omitted, the LDAP user with the account's name is linked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
}

/// Request body of `POST /api/v1/accounts/NAME/rotate`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rotation {
    /// How long the old secret remains valid. If omitted or 0, it stops working immediately.
    #[serde(default)]
    pub keep_old_seconds: Option<u64>,
    /// Time from now until the account expires. If omitted, the account keeps its current expiry.
    #[serde(default)]
    pub expires_in_seconds: Option<u64>,
    /// Removes the account's expiry. Cannot be combined with `expires_in_seconds`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_expiry: bool,
}

/// Request body of `PUT /api/v1/accounts/NAME/expiry`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewExpiry {
    /// Time from now until the account expires.
    pub expires_in_seconds: u64,
}

/// Response of `GET /api/v1/groups`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Groups {
    pub groups: Vec<Group>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    pub name: String,
    pub grants: Vec<Grant>,
    pub members: Vec<String>,
    /// What the caller may change. Absent in the responses of older nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed: Option<AllowedChanges>,
}

/// Request body of `PUT /api/v1/groups/NAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewGroup {
    #[serde(default)]
    pub grants: Vec<GrantOf>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AccessCheckQuery {
    /// `pull` (default), `push`, `delete` or `admin`
    pub permission: Option<String>,
}

/// Who has a permission on a repository. Response of `GET /api/v1/access/REPOSITORY`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct AccessCheck {
    /// The accounts that have a grant of the permission, including those that cannot use it.
    pub accounts: Vec<AccessHolder>,
    /// If false, only the caller's own grants and those that it administers are considered.
    pub is_complete: bool,
    /// Whether anyone can pull without credentials.
    pub is_public: bool,
    /// The networks from which anyone can pull; null unless the caller administers the repository's policies.
    pub anonymous_from: Option<Vec<String>>,
    /// Why the repository refuses the action to every account, such as a freeze.
    pub obstacle: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct AccessHolder {
    pub name: String,
    /// Account type: `user`, `token` (robot account), `key` (access key) or `ci`.
    pub kind: String,
    /// For an access key, the user that the key acts as.
    pub owner: Option<String>,
    pub sources: Vec<GrantSource>,
    /// Why the account cannot use the grant; null if it can.
    pub obstacle: Option<String>,
    /// The conditions under which the account can use the grant, such as its networks.
    pub limits: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct GrantSource {
    /// The group that has the grant; null for a grant of the account or of a key's owner.
    pub group: Option<String>,
    pub grant: Grant,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum AccessChangeKind {
    Grant,
    Revoke,
    Join,
    Leave,
    Limit,
    RemoveAccount,
    RemoveProvider,
}

/// Request body of `POST /api/v1/access-plan`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AccessChange {
    pub change: AccessChangeKind,
    /// The account to change. `grant` and `revoke` take either this or `group`.
    #[serde(default)]
    pub account: String,
    /// The group to change, join or leave.
    #[serde(default)]
    pub group: String,
    /// For `grant`, the permissions, such as `team/*:pull,push`.
    #[serde(default)]
    pub grant: String,
    /// For `grant`, the time from now until it expires.
    #[serde(default)]
    pub expires_in_seconds: Option<u64>,
    /// For `revoke`, the pattern of the grant.
    #[serde(default)]
    pub pattern: String,
    /// For `limit`, the account's networks; empty for no limit.
    #[serde(default)]
    pub from: Vec<String>,
    /// For `remove-provider`, the identity provider.
    #[serde(default)]
    pub provider: String,
}

/// What a change of access would do. The lists of grants are empty unless it changes a grant or a membership.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct AccessPlan {
    /// The grant for the same pattern that a new grant replaces.
    pub replaced: Option<Grant>,
    /// The effective permissions of the account or group after the change.
    pub permissions: Vec<Grant>,
    pub gained: Vec<Grant>,
    pub lost: Vec<Grant>,
    /// Permissions that last longer, with their new expiry.
    pub extended: Vec<Grant>,
    /// Permissions that end sooner, with their old expiry.
    pub shortened: Vec<Grant>,
    /// If false, only the caller's own grants and those that it administers are considered.
    pub is_complete: bool,
    /// For `join` and `leave`, whether the user is a member now.
    pub was_member: Option<bool>,
    /// For `join` and `leave`, whether the user is a member afterward, possibly through an identity provider.
    pub is_member: Option<bool>,
    /// The patterns on which the caller's own admin permission ends, or ends sooner.
    pub lost_admin: Vec<String>,
    pub warnings: Vec<String>,
}

/// The name of the changed resource and the Raft log index of the change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Changed {
    pub name: String,
    pub index: u64,
}

/// The token signing keys. Response of `GET` and `POST /api/v1/signing-keys`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SigningKeys {
    pub keys: Vec<SigningKey>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SigningKey {
    pub kid: String,
    pub created_at_ms: u64,
    /// Time the key was retired, in milliseconds since the Unix epoch; null for the active key.
    pub retired_at_ms: Option<u64>,
}

/// Response of `GET /api/v1/session`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Session {
    /// The signed-in account; null if the caller is not signed in.
    pub account: Option<WhoAmI>,
    /// The first of `registry.external_urls`, which is the shared name by convention.
    pub external_url: Option<String>,
}

/// The merged audit logs of the nodes.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AuditLog {
    pub region: String,
    pub events: Vec<crate::audit::Event>,
    /// The regions whose entries are merged. Absent with `all_nodes=false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regions: Option<Vec<String>>,
    /// The nodes whose entries are missing, each with the reason. Absent with `all_nodes=false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Vec<String>>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ConsentQuery {
    /// `true` to widen the access of a secret or of members that a prefix administrator issued
    #[serde(default, deserialize_with = "is_exactly_true")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub consent: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RevocationQuery {
    /// Repository pattern of the grant to revoke
    pub pattern: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyRotationQuery {
    /// If `true`, invalidate all tokens signed with older keys
    #[serde(default)]
    pub drop_old: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuditLogQuery {
    /// Maximum age of the events, in seconds (default: one day)
    pub since_seconds: Option<u64>,
    /// `false` to get only the log of the node that serves the request
    pub all_nodes: Option<bool>,
}

#[cfg(test)]
mod tests {
    use axum::extract::Query;

    use super::*;

    #[test]
    fn only_the_value_true_gives_consent() {
        for (query, expected) in [
            ("consent=true", true),
            ("other=1&consent=true", true),
            ("consent=false", false),
            ("consent=1", false),
            ("consent", false),
            ("", false),
        ] {
            let uri = format!("/?{query}").parse().unwrap();
            let parsed = Query::<ConsentQuery>::try_from_uri(&uri).unwrap();
            assert_eq!(parsed.consent, expected, "{query}");
        }
    }
}
