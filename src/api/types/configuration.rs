//! The file format of `roadstead apply` and `roadstead dump`, and the bodies of their routes.
//!
//! A configuration holds only references to secrets. Their values travel beside it, in
//! the request, so no type that is printed or returned can contain one.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use crate::api::types::policies::PlannedDeletion;
use crate::api::types::replication::ReplicationDirection;
use crate::api::types::upstreams::UpstreamPin;
use crate::model::policy::KeyHelp;
use crate::state::policy_keys;

/// The size limit of a request with a configuration. It holds the dump of 20,000 accounts.
pub(crate) const MAX_CONFIGURATION_BYTES: usize = 16 << 20;

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Defines structs whose fields may be omitted, and are written only if they are set.
macro_rules! sparse_structs {
    ($($(#[$attribute:meta])* $visibility:vis struct $name:ident {
        $($(#[$field_attribute:meta])* $field:ident: $type:ty,)*
    })*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        $(#[$attribute])*
        $visibility struct $name {$(
            $(#[$field_attribute])*
            #[serde(default, skip_serializing_if = "is_default")]
            pub $field: $type,
        )*}
    )*};
}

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

    /// A Sigstore identity whose keyless signatures are trusted.
    pub(crate) struct SignerSpec {
        /// The repository prefix for which the signatures count, or `*`.
        prefix: String,
        /// The content of a `trusted_root.json`, or of several. A listing has its digest instead.
        trusted_root: FileContent,
        /// The URL of the OIDC issuer.
        issuer: String,
        /// The certificate's subject, such as a workflow URL or an email address. `*` matches any text.
        identity: String,
        /// The URL of the repository that was built. `*` matches any text. Required for GitHub Actions.
        source_repository: String,
        /// Whether a SLSA provenance attestation counts as a signature.
        provenance: bool,
    }

    /// The changes to a signer, with the fields of `SignerSpec`. Omitted fields keep their values.
    pub(crate) struct SignerChange {
        prefix: Option<String>,
        trusted_root: Option<String>,
        issuer: Option<String>,
        identity: Option<String>,
        source_repository: Option<String>,
        provenance: Option<bool>,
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

    /// An upstream registry of the pull-through cache.
    #[schemars(extend("required" = ["registry"]))]
    pub(crate) struct UpstreamSpec {
        /// The registry name used in image references, such as `docker.io`.
        registry: String,
        /// The URL to fetch images from, such as a mirror. Defaults to the address of `registry`.
        address: Option<String>,
        /// The local prefix of cached images. Defaults to the upstream's name.
        prefix: Option<String>,
        /// Host names under which this registry acts as a mirror of the upstream.
        mirrors: Vec<String>,
        user: String,
        password: Option<SecretRef>,
        /// The token servers in other domains that may receive the credentials, as `HOST[:PORT]`.
        token_hosts: Vec<String>,
        /// Patterns of the repositories that may be cached. If empty, all are allowed.
        allow: Vec<String>,
        /// How long a cached tag is served before it is checked again, such as `10m`. By default, every pull checks it.
        tag_age: Option<String>,
        /// Require authentication for cache misses. Defaults to true if the upstream has credentials.
        #[schemars(with = "bool")]
        needs_login: Option<bool>,
        /// Accept pushes to the cached repositories, for use during a migration.
        open: bool,
        /// Evict images that are not pulled for this long, such as `30d`.
        keep: Option<String>,
        /// The cache size limit, such as `200GiB`.
        max_size: Option<String>,
        /// A CA certificate to trust, in PEM format.
        ca: String,
        /// Cache the images that reporting clusters run. With credentials, this implies `needs_login`.
        cache_running: bool,
        /// The platforms to cache of those images. Defaults to linux/amd64 and linux/arm64.
        platforms: Vec<String>,
        pins: Vec<UpstreamPin>,
        /// Renew Amazon ECR passwords automatically, using each node's AWS identity. To use an AWS access
        /// key instead, set `user` to its ID and `password` to its secret.
        ecr: bool,
        ecr_region: String,
        ecr_endpoint: String,
        /// Log in to Azure Container Registry with each node's Azure workload identity.
        acr: bool,
    }

    /// A webhook.
    #[schemars(extend("oneOf" = [{"required": ["url"]}, {"required": ["secret_url"]}]))]
    pub struct WebhookSpec {
        url: String,
        /// The webhook URL as a secret. Use instead of `url` if the URL contains a token.
        secret_url: Option<SecretRef>,
        /// The prefix of the repositories whose events are delivered. Defaults to `*`.
        prefix: Option<String>,
        /// The events to deliver: `push`, `delete`, `whole` (a region has a complete replica) or `pullable`
        /// (a pushed tag has passed the pull policies). Defaults to `push` and `delete`, and also `whole` for `cloudevents`
        /// and for a webhook that got it by default from an earlier release.
        events: Vec<String>,
        /// The payload format: `harbor` (default), `distribution` or `cloudevents`.
        format: Option<String>,
        /// The registry URL used in payloads. If omitted, an existing webhook keeps its value, and a new
        /// webhook uses the URL that `apply` connects to.
        registry: Option<String>,
        /// The HMAC key that signs each payload.
        secret: Option<SecretRef>,
        /// The value of the `Authorization` header.
        authorization: Option<SecretRef>,
        /// A CA certificate to trust, in PEM format.
        ca: String,
    }

    /// A vulnerability scanner.
    #[schemars(extend("required" = ["url"]))]
    pub struct ScannerSpec {
        /// The URL of the scanner adapter, without `/api/v1`.
        url: String,
        /// The prefix of the repositories to scan. Defaults to `*`.
        prefix: Option<String>,
        /// The only registry URL that the scanner may pull from. By default, it may use any region.
        registry: Option<String>,
        /// The value of the `Authorization` header.
        authorization: Option<SecretRef>,
        /// A CA certificate to trust, in PEM format.
        ca: String,
    }

    /// An identity provider. Requires either `issuer` and `client_id`, or `ldap`.
    pub(crate) struct ProviderSpec {
        /// The display name shown to users.
        title: String,
        /// The OpenID Connect issuer URL.
        issuer: String,
        client_id: String,
        client_secret: Option<SecretRef>,
        /// The ID of a separate client for the device flow of `roadstead login`.
        cli_client_id: String,
        cli_client_secret: Option<SecretRef>,
        /// Scopes requested in addition to `openid`. Defaults to `profile` and `email`.
        scopes: Option<Vec<String>>,
        /// The claim or LDAP attribute that contains the account name. Defaults to `preferred_username`, or
        /// to `uid` for LDAP.
        name_claim: Option<String>,
        /// The claim that lists the user's groups. Defaults to `groups`.
        groups_claim: Option<String>,
        /// The separator of a groups claim that is one string. If omitted, the string is one group.
        groups_separator: String,
        /// Maps the provider's group names or IDs to registry groups.
        groups: BTreeMap<String, Vec<String>>,
        /// The URL to query when a user has more groups than fit in a token.
        groups_url: String,
        /// Claims or LDAP attributes that a user must have to sign in.
        claims: BTreeMap<String, String>,
        /// How long an account remains valid after a sign-in. Defaults to `30d`.
        stay: Option<String>,
        /// A CA certificate to trust, in PEM format.
        ca: String,
        ldap: Option<LdapSpec>,
        /// The networks from which the provider's users may log in, in CIDR notation, or `[any]`. If omitted, an
        /// existing provider keeps its networks.
        from: Option<Vec<String>>,
    }

    /// The settings of an LDAP directory.
    #[schemars(extend("required" = ["urls", "base"]))]
    pub struct LdapSpec {
        /// Server URLs such as `ldaps://HOST`, tried in order.
        urls: Vec<String>,
        /// Use StartTLS with `ldap://HOST` URLs.
        start_tls: bool,
        /// The DN used to search the directory. If omitted, searches are anonymous.
        bind_dn: String,
        bind_password: Option<SecretRef>,
        /// The base DN for user searches.
        base: String,
        /// The user search filter. `{}` is replaced by the username.
        filter: Option<String>,
        /// The base DN for group searches. Defaults to `base`.
        group_base: Option<String>,
        /// The group search filter. `{}` is replaced by the member's DN, and `{name}` by the username.
        group_filter: Option<String>,
    }

    /// A replication rule: an import or export that the cluster runs on a schedule.
    #[schemars(extend("required" = ["direction", "remote"]))]
    pub struct ReplicationSpec {
        direction: Option<ReplicationDirection>,
        /// The remote registry, as `[SCHEME://]HOST[:PORT][/PATH]`.
        remote: String,
        /// The prefix that an import adds to repository names.
        prefix: String,
        /// Copy only images that match one of these `REPOSITORY[:TAG]` patterns.
        only: Vec<String>,
        /// Exclude images that match one of these patterns.
        except: Vec<String>,
        /// Copy only images that have all of these labels or annotations, each as `KEY[=PATTERN]`.
        labels: Vec<String>,
        /// Copy only images that support one of these platforms, such as `linux/arm64`.
        platforms: Vec<String>,
        /// The source repositories, for a registry without a catalog.
        repositories: Vec<String>,
        /// The number of leading path components to strip from repository names.
        flatten: u32,
        /// The bandwidth limit in bytes per second, such as `50MiB`.
        bandwidth: Option<String>,
        /// Overwrite tags that were changed at the target since the last sync.
        overwrite: bool,
        /// Never update a tag that exists at the target.
        only_new: bool,
        /// The time between the end of a run and the start of the next, such as `1h`.
        every: Option<String>,
        /// A cron schedule in UTC, as an alternative to `every`.
        cron: String,
        /// The preferred region for runs. If that region is down, another region runs the rule.
        region: String,
        /// Suspend the schedule. A rule that a restore paused, or a paused export with `overwrite`, resumes only if this is set to false.
        paused: Option<bool>,
        user: String,
        password: Option<SecretRef>,
        /// A CA certificate to trust, in PEM format.
        ca: String,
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

/// A reference to a secret. Set exactly one of `env`, `file` or `remove`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretRef {
    /// The environment variable that holds the secret.
    #[serde(default, skip_serializing_if = "is_default")]
    pub env: Option<String>,
    /// The file that holds the secret. A relative path is resolved from the YAML file's directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub file: Option<String>,
    /// Keep the stored secret if the variable or file is missing or empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub optional: bool,
    /// Remove the stored secret.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remove: bool,
}

impl SecretRef {
    /// Returns `env:NAME` or `file:PATH`, the key of the secret's value in a request.
    pub fn source(&self) -> Option<String> {
        let env = self.env.as_ref().map(|name| format!("env:{name}"));
        env.or_else(|| self.file.as_ref().map(|path| format!("file:{path}")))
    }

    /// Names the source in an error. An unconventional variable name may be the secret itself.
    pub fn label(&self) -> String {
        let is_conventional = |name: &String| !name.contains(char::is_lowercase);
        let source = self
            .source()
            .filter(|_| self.env.iter().all(is_conventional));
        source.unwrap_or_else(|| "the environment variable".to_owned())
    }

    fn from_value(value: Value) -> Option<SecretRef> {
        let Value::Object(entries) = value else {
            return None;
        };
        let mut secret = SecretRef::default();
        for (key, value) in entries {
            match (key.as_str(), value) {
                ("env", Value::String(name)) => secret.env = Some(name),
                ("file", Value::String(path)) => secret.file = Some(path),
                ("optional", Value::Bool(flag)) => secret.optional = flag,
                ("remove", Value::Bool(flag)) => secret.remove = flag,
                _ => return None,
            }
        }
        let choices = [secret.env.is_some(), secret.file.is_some(), secret.remove];
        (choices.into_iter().filter(|is_set| *is_set).count() == 1).then_some(secret)
    }
}

// A derived implementation would quote a secret that was written in place of a reference.
impl<'de> Deserialize<'de> for SecretRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SecretRef, D::Error> {
        let value = Value::deserialize(deserializer)?;
        SecretRef::from_value(value).ok_or_else(|| {
            D::Error::custom("a secret must be {env: NAME}, {file: PATH} or {remove: true}")
        })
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
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}WithEffects")]
pub(crate) struct WithEffects<T> {
    #[serde(flatten)]
    pub value: T,
    /// Warnings about the change, such as the images that it blocks or makes evictable.
    pub effects: Vec<String>,
}

/// The keyless signers, by name.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct SignerList {
    pub signers: BTreeMap<String, SignerSpec>,
    /// When the newest certificate authority of each signer's root started, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub newest_authority_ms: BTreeMap<String, u64>,
    /// For each signer, the prefixes with `unsigned=refuse` that trust no other signer or key. Only listed for `*:admin`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sole_signer_of: BTreeMap<String, Vec<String>>,
}

/// The content of a file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "write the content of the file, or {file: PATH}"
)]
pub(crate) enum FileContent {
    Text(String),
    /// A file that `roadstead apply` reads. A relative path is resolved from the YAML file's directory.
    Path {
        file: String,
    },
}

impl JsonSchema for FileContent {
    fn schema_name() -> Cow<'static, str> {
        "FileContent".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        // The CLI reads the file, so the API has only text, in responses and in its inlined requests.
        if generator.contract().is_serialize() || generator.settings().inline_subschemas {
            return json_schema!({"type": "string"});
        }
        json_schema!({
            "type": ["string", "object"],
            "properties": {"file": {"type": "string"}},
            "required": ["file"],
            "additionalProperties": false,
        })
    }
}

impl Default for FileContent {
    fn default() -> FileContent {
        FileContent::Text(String::new())
    }
}

impl FileContent {
    /// Returns the content, which is empty for a file that has not been read.
    pub fn text(&self) -> &str {
        match self {
            FileContent::Text(text) => text,
            FileContent::Path { .. } => "",
        }
    }
}
