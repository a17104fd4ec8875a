//! API types for the policies that are set on repository prefixes.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Policy values by key. Most are text. `ack` (regions that must store a push before it is
/// acknowledged) and `copies` (replicas to maintain) are numbers, except for `copies=all`.
pub type PolicyValues = BTreeMap<String, serde_json::Value>;

/// Response of `GET /api/v1/policies`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Policies {
    /// The values that apply where no prefix overrides them.
    pub defaults: PolicyValues,
    /// Policies, sorted by prefix in byte order.
    pub policies: Vec<Policy>,
    /// Milliseconds since the responding node last confirmed that it had every acknowledged write; null if it is up to
    /// date.
    pub staleness_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Policy {
    pub prefix: String,
    pub set: PolicyValues,
}

/// The policy of a prefix or repository. Response of `GET /api/v1/policies/PREFIX`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyAt {
    pub prefix: String,
    /// The values set directly on this prefix.
    pub set: PolicyValues,
    /// The values in effect, including inherited values and defaults.
    pub effective: BTreeMap<String, PolicyValue>,
    pub staleness_ms: Option<u64>,
    /// The keys that the caller may set and unset on this prefix. For a prefix administrator, these are `visibility`,
    /// and also `keep` and `untagged` if the `delegate` policy includes `retention`.
    #[serde(default)]
    pub editable_keys: Vec<String>,
    /// With `?set=` or `?unset=`: the result that this change would have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<PolicyChange>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyValue {
    pub value: serde_json::Value,
    /// The prefix that sets the value; null for the cluster default.
    pub from: Option<String>,
}

/// Response of `PUT /api/v1/policies/PREFIX` with the body `{"KEY": VALUE, …}`, and of `DELETE …?key=KEY&key=…`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyChange {
    pub prefix: String,
    /// The values set on the prefix before the change.
    pub before: PolicyValues,
    /// The values set on the prefix after the change.
    pub set: PolicyValues,
    pub effective: BTreeMap<String, PolicyValue>,
    pub warnings: Vec<String>,
    /// The prefixes that the change leaves with `unsigned=refuse` and without a trusted key or signer, so that they
    /// refuse every pull.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_prefixes: Vec<String>,
    /// Present if the change leaves a `keep` or `untagged` rule in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletions: Option<DeletionPreview>,
}

/// The tags and images that a rule selects for deletion at present.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeletionPreview {
    /// The number of tags to delete; null unless the change concerns `keep`.
    pub tags: Option<usize>,
    pub total_tags: usize,
    /// The number of untagged images that will expire; null unless the change concerns `untagged`.
    pub untagged: Option<usize>,
    /// Whether automatic runs skip the deletion, because it is too large or the rule matches no tag.
    pub needs_confirmation: bool,
    /// Time of the earliest automatic run, in milliseconds since the Unix epoch; null if the rules are unchanged.
    pub first_run_at_ms: Option<u64>,
    /// The planned deletions. Listed only in previews.
    pub items: Vec<PlannedDeletion>,
    /// The number of tags that are kept now, and have an expiry date.
    #[serde(default)]
    pub expiring_tags: usize,
    /// Up to 1,000 of the tags that are kept now, earliest expiry first. Listed only in previews.
    #[serde(default)]
    pub kept: Vec<KeptTag>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptTag {
    /// `REPOSITORY:TAG`.
    pub reference: String,
    /// The rule that keeps the tag.
    pub rule: String,
    /// Time until which the tag is kept, in milliseconds since the Unix epoch; null if it is kept for as long as the
    /// rule matches.
    pub until_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedDeletion {
    /// `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
    pub reference: String,
    /// Time the deletion is due, in milliseconds since the Unix epoch; null if it is already due.
    pub due_at_ms: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct PolicyPreviewQuery {
    /// Preview the effect of setting `KEY=VALUE`; repeatable
    pub set: Vec<String>,
    /// Preview the effect of unsetting this key; repeatable
    pub unset: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct PolicyKeysQuery {
    /// Policy key to unset; repeatable
    pub key: Vec<String>,
}
