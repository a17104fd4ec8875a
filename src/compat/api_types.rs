//! Released bodies of the admin API that private types with more fields have replaced.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::{
    Account, GroupSpec, LdapSpec, PolicySpec, Provider, RegionMember, RegionRisk, ReplicationSpec,
    ScannerSpec, SecretRef, UnmetPush, UpstreamPin, WebhookSpec, impl_secrets, is_default,
    sparse_structs,
};
use crate::util::audit::Event;

sparse_structs! {
    /// The sections of a configuration that release 0.3.0 has.
    pub struct Configuration {
        groups: BTreeMap<String, GroupSpec>,
        users: BTreeMap<String, UserSpec>,
        robots: BTreeMap<String, RobotSpec>,
        /// Policies, keyed by repository prefix. The prefix `*` applies to the whole registry.
        policies: BTreeMap<String, PolicySpec>,
        upstreams: BTreeMap<String, UpstreamSpec>,
        webhooks: BTreeMap<String, WebhookSpec>,
        scanners: BTreeMap<String, ScannerSpec>,
        providers: BTreeMap<String, ProviderSpec>,
        replication: BTreeMap<String, ReplicationSpec>,
    }

    /// An upstream registry in release 0.5.0.
    #[schemars(extend("required" = ["registry"]))]
    pub struct UpstreamSpec {
        registry: String,
        address: Option<String>,
        prefix: Option<String>,
        mirrors: Vec<String>,
        user: String,
        password: Option<SecretRef>,
        allow: Vec<String>,
        tag_age: Option<String>,
        needs_login: bool,
        open: bool,
        keep: Option<String>,
        max_size: Option<String>,
        ca: String,
        pins: Vec<UpstreamPin>,
        ecr: bool,
        ecr_region: String,
        ecr_endpoint: String,
    }

    /// A user account in release 0.3.0.
    pub struct UserSpec {
        /// The user's password. Required for a new user.
        password: Option<SecretRef>,
        groups: Vec<String>,
        /// Grants such as `team/*:pull,push` or `prod/*:pull until 2040-01-01T00:00:00Z`.
        grants: Vec<String>,
        /// The expiration time in RFC 3339 format. Cannot be set for a user of an identity provider.
        expires: Option<String>,
    }

    /// A robot account in release 0.3.0.
    pub struct RobotSpec {
        /// The account's secret. Its value must be `rst_` followed by at least 32 random characters.
        secret: Option<SecretRef>,
        /// Grants such as `team/*:pull,push` or `prod/*:pull until 2040-01-01T00:00:00Z`.
        grants: Vec<String>,
        /// The expiration time in RFC 3339 format.
        expires: Option<String>,
    }

    /// The settings of an identity provider that release 0.4.0 has.
    pub struct ProviderSpec {
        title: String,
        issuer: String,
        client_id: String,
        client_secret: Option<SecretRef>,
        cli_client_id: String,
        cli_client_secret: Option<SecretRef>,
        scopes: Option<Vec<String>>,
        name_claim: Option<String>,
        groups_claim: Option<String>,
        groups: BTreeMap<String, Vec<String>>,
        groups_url: String,
        claims: BTreeMap<String, String>,
        stay: Option<String>,
        ca: String,
        ldap: Option<LdapSpec>,
    }
}

impl_secrets!(Configuration);

/// The request with the sections that release 0.3.0 has.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigurationRequest {
    pub configuration: Configuration,
    #[serde(default)]
    pub secrets: BTreeMap<String, String>,
    #[serde(default)]
    pub prune: bool,
    #[serde(default)]
    pub plan: Option<String>,
}

/// The audit events of the responding node, oldest first. Response of `GET /api/v1/audit?since_seconds=N`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AuditLog {
    pub region: String,
    pub events: Vec<Event>,
}

/// The accounts visible to the caller. Response of `GET /api/v1/accounts`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Accounts {
    pub accounts: Vec<Account>,
}

/// Response of `GET /api/v1/providers`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Providers {
    pub providers: Vec<Provider>,
}

/// The members in the response of `GET /api/v1/regions`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Regions {
    pub regions: Vec<RegionMember>,
}

/// The response of `GET /api/v1/risk`, without the images in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Risk {
    All {
        regions: Vec<RegionRisk>,
        /// Up to 100 pushes that were accepted with fewer regions than required and are still under-replicated.
        #[serde(default)]
        unmet_pushes: Vec<UnmetPush>,
    },
    One(RegionRisk),
}
