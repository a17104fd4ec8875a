//! The file format of `roadstead apply` and `roadstead dump`, and the bodies of their routes. An
//! object that also has an update request is declared in the file of its subject.
//!
//! A configuration holds only references to secrets. Their values travel beside it, in
//! the request, so no type that is printed or returned can contain one.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use crate::api::types::policies::PlannedDeletion;
use crate::api::types::providers::ProviderSpec;
use crate::api::types::replication::ReplicationSpec;
use crate::api::types::scanners::ScannerSpec;
use crate::api::types::secret_ref::SecretRef;
use crate::api::types::settings::sparse_structs;
use crate::api::types::signers::SignerSpec;
use crate::api::types::upstreams::UpstreamSpec;
use crate::api::types::webhooks::WebhookSpec;
use crate::model::policy::KeyHelp;
use crate::state::policy_keys;

/// The size limit of a request with a configuration. It holds the dump of 20,000 accounts.
pub(crate) const MAX_CONFIGURATION_BYTES: usize = 16 << 20;

sparse_structs! {
    /// The configuration of a Roadstead cluster. Each section maps names to settings.
    pub(crate) struct Configuration {
        groups: BTreeMap<String, GroupSpec>,
        users: BTreeMap<String, UserSpec>,
        robots: BTreeMap<String, RobotSpec>,
        /// CI identities.
        ci: BTreeMap<String, CiSpec>,
        /// Policies, keyed by repository prefix. The prefix `*` applies to the whole registry.
        policies: BTreeMap<String, PolicySpec>,
        upstreams: BTreeMap<String, UpstreamSpec>,
        webhooks: BTreeMap<String, WebhookSpec>,
        scanners: BTreeMap<String, ScannerSpec>,
        providers: BTreeMap<String, ProviderSpec>,
        replication: BTreeMap<String, ReplicationSpec>,
        signers: BTreeMap<String, SignerSpec>,
        /// Blocks, keyed by manifest digest. They are never pruned.
        blocks: BTreeMap<String, BlockSpec>,
    }

    /// The block of an image in every repository.
    pub(crate) struct BlockSpec {
        /// The text that clients get with the refusal.
        reason: String,
        /// Lifts the block, which must have this reason.
        lifted: bool,
    }

    /// A CI system whose jobs log in with their OIDC tokens.
    pub(crate) struct CiSpec {
        /// The HTTPS URL of the token issuer.
        issuer: String,
        audience: String,
        /// Required claims. `*` in a value matches any text.
        claims: BTreeMap<String, String>,
        /// The issuer's public keys as a JSON Web Key Set. If omitted, they are fetched from the issuer.
        jwks: String,
        /// How long a login lasts even if its CI token expires, such as `1h`. At most `6h`.
        session: Option<String>,
        /// Grants such as `team/*:pull,push` or `prod/*:pull until 2040-01-01T00:00:00Z`.
        grants: Vec<String>,
        /// The expiration time in RFC 3339 format.
        expires: Option<String>,
        /// The networks from which the account may be used, in CIDR notation, or `[any]`. If omitted, an existing
        /// account keeps its networks.
        from: Option<Vec<String>>,
    }

    /// A user account.
    pub(crate) struct UserSpec {
        /// The user's password. Required for a new user.
        password: Option<SecretRef>,
        groups: Vec<String>,
        /// Grants such as `team/*:pull,push` or `prod/*:pull until 2040-01-01T00:00:00Z`.
        grants: Vec<String>,
        /// The expiration time in RFC 3339 format. Cannot be set for a user of an identity provider.
        expires: Option<String>,
        /// The networks from which the account may be used, in CIDR notation, or `[any]`. If omitted, an existing
        /// account keeps its networks.
        from: Option<Vec<String>>,
    }

    /// A robot account.
    pub(crate) struct RobotSpec {
        /// The account's secret. Its value must be `rst_` followed by at least 32 random characters.
        secret: Option<SecretRef>,
        /// Grants such as `team/*:pull,push` or `prod/*:pull until 2040-01-01T00:00:00Z`.
        grants: Vec<String>,
        /// The expiration time in RFC 3339 format.
        expires: Option<String>,
        /// The networks from which the account may be used, in CIDR notation, or `[any]`. If omitted, an existing
        /// account keeps its networks.
        from: Option<Vec<String>>,
    }

    /// A group of users.
    pub struct GroupSpec {
        /// Grants such as `team/*:pull,push` or `prod/*:pull until 2040-01-01T00:00:00Z`.
        grants: Vec<String>,
    }
}

macro_rules! impl_secrets {
    ($name:ident) => {
        impl $name {
            /// Returns every secret reference, with the keys that lead to it.
            pub fn secrets(&self) -> Vec<(Vec<&str>, &SecretRef)> {
                let mut fields: Vec<(Vec<&str>, &Option<SecretRef>)> = Vec::new();
                for (name, spec) in &self.users {
                    fields.push((vec!["users", name, "password"], &spec.password));
                }
                for (name, spec) in &self.robots {
                    fields.push((vec!["robots", name, "secret"], &spec.secret));
                }
                for (name, spec) in &self.upstreams {
                    fields.push((vec!["upstreams", name, "password"], &spec.password));
                }
                for (name, spec) in &self.webhooks {
                    fields.push((vec!["webhooks", name, "secret_url"], &spec.secret_url));
                    fields.push((vec!["webhooks", name, "secret"], &spec.secret));
                    fields.push((vec!["webhooks", name, "authorization"], &spec.authorization));
                }
                for (name, spec) in &self.scanners {
                    fields.push((vec!["scanners", name, "authorization"], &spec.authorization));
                }
                for (name, spec) in &self.providers {
                    fields.push((
                        vec!["providers", name, "client_secret"],
                        &spec.client_secret,
                    ));
                    fields.push((
                        vec!["providers", name, "cli_client_secret"],
                        &spec.cli_client_secret,
                    ));
                }
                for (name, spec) in &self.replication {
                    fields.push((vec!["replication", name, "password"], &spec.password));
                }
                for (name, provider) in &self.providers {
                    if let Some(ldap) = &provider.ldap {
                        let path = vec!["providers", name.as_str(), "ldap", "bind_password"];
                        fields.push((path, &ldap.bind_password));
                    }
                }
                let fields = fields.into_iter();
                fields
                    .filter_map(|(path, secret)| Some((path, secret.as_ref()?)))
                    .collect()
            }
        }
    };
}

impl_secrets!(Configuration);

/// The policy keys of one prefix, with the same values as in `roadstead policy set`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PolicySpec(pub BTreeMap<String, Value>);

impl PolicySpec {
    /// Returns the name and documentation of every key, for the schema, the CLI and the console.
    pub(crate) fn documented_keys() -> impl Iterator<Item = (&'static str, KeyHelp)> {
        policy_keys::documented()
    }
}

impl JsonSchema for PolicySpec {
    fn schema_name() -> Cow<'static, str> {
        "PolicySpec".into()
    }

    fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
        let mut properties = Map::new();
        for (key, help) in PolicySpec::documented_keys() {
            let description = format!("{}. Values: {}", help.description, help.values);
            let schema =
                json!({"type": ["string", "integer", "boolean"], "description": description});
            properties.insert(key.to_string(), schema);
        }
        json_schema!({
            "type": "object",
            "properties": properties,
            "additionalProperties": false,
            "minProperties": 1
        })
    }
}

/// Parses a query parameter for which every value other than `true` means false.
pub(super) fn is_exactly_true<'de, D: Deserializer<'de>>(value: D) -> Result<bool, D::Error> {
    Ok(String::deserialize(value)? == "true")
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct DumpQuery {
    /// `true` to include the CI identities
    #[serde(default, deserialize_with = "is_exactly_true")]
    pub ci: bool,
    /// `true` to include the keyless signers
    #[serde(default, deserialize_with = "is_exactly_true")]
    pub signers: bool,
    /// `true` to include the blocked digests
    #[serde(default, deserialize_with = "is_exactly_true")]
    pub blocks: bool,
}

/// A [`Configuration`] as JSON. That type rejects unknown fields, but `roadstead dump` must print
/// the settings of a later release too.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Dump(Value);

impl Dump {
    pub fn of(configuration: &Configuration) -> Dump {
        Dump(json!(configuration))
    }

    pub fn as_json(&self) -> &Value {
        &self.0
    }
}

impl JsonSchema for Dump {
    fn schema_name() -> Cow<'static, str> {
        "Dump".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<Configuration>()
    }
}

/// Request body of `POST /api/v1/configuration` and `POST /api/v1/configuration/plan`.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConfigurationRequest {
    pub configuration: Configuration,
    /// The value of each referenced secret, by `env:NAME` or `file:PATH`.
    #[serde(default)]
    pub secrets: BTreeMap<String, String>,
    /// Delete objects that an earlier request created and that this one does not declare.
    #[serde(default)]
    pub prune: bool,
    /// The ID of a reviewed plan. The request fails with 409 if it would make other changes.
    #[serde(default)]
    pub plan: Option<String>,
}

/// The changes that make the cluster match a configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigurationPlan {
    /// Identifies the list of changes. Does not depend on the values of secrets.
    pub id: String,
    pub changes: Vec<ConfigurationChange>,
    /// The reasons why the configuration cannot be applied.
    pub problems: Vec<ConfigurationProblem>,
    /// Whether the changes were made.
    pub applied: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ConfigurationAction {
    Create,
    Update,
    Delete,
}

/// The change of one object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigurationChange {
    pub action: ConfigurationAction,
    pub section: String,
    pub name: String,
    pub fields: Vec<FieldChange>,
    pub warnings: Vec<String>,
    /// The tags and images that changed retention rules select for deletion.
    pub deletions: Vec<PlannedDeletion>,
}

/// The old and new value of a field, as JSON text. A secret is shown as `(secret)` or `(new secret)`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FieldChange {
    pub field: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

/// An invalid part of a configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigurationProblem {
    /// The keys that lead to the invalid value. Empty if the problem concerns the whole file.
    pub path: Vec<String>,
    pub message: String,
}

/// The response to a change, with what it does to images.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}WithEffects")]
pub(crate) struct WithEffects<T> {
    #[serde(flatten)]
    pub value: T,
    /// Warnings about the change, such as the images that it blocks or makes evictable.
    #[serde(default)]
    #[schemars(!default)]
    pub effects: Vec<String>,
}
