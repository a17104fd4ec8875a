//! API types for identity providers and single sign-on.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::secret_ref::SecretRef;
use crate::api::types::settings::{
    SecretValues, Setting, Update, duration_text, object_settings, unless_empty, without_defaults,
};

/// An identity provider. Response of `GET /api/v1/providers/{name}`. The client secret is never returned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Provider {
    pub name: String,
    /// The display name shown to users.
    pub title: String,
    pub issuer: String,
    pub client_id: String,
    pub has_secret: bool,
    /// The client that `roadstead login` uses; null if it uses `client_id`.
    pub cli_client_id: Option<String>,
    /// Scopes requested in addition to `openid`.
    pub scopes: Vec<String>,
    pub name_claim: String,
    pub groups_claim: String,
    /// The separator of a groups claim that is one string; null if the string is one group.
    pub groups_separator: Option<String>,
    /// Maps the provider's group names or IDs to registry groups.
    pub groups: BTreeMap<String, Vec<String>>,
    /// Claims or LDAP attributes that a user must have to sign in. `*` in a value matches any text.
    pub claims: BTreeMap<String, String>,
    /// How long an account and its access keys remain valid after the user signs in.
    pub stay_seconds: u64,
    pub has_ca: bool,
    /// LDAP settings; null for an OpenID Connect provider.
    pub ldap: Option<Ldap>,
    /// Number of accounts linked to this provider.
    pub people: usize,
}

/// Connection and search settings of an LDAP directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Ldap {
    pub urls: Vec<String>,
    pub start_tls: bool,
    /// The DN used to search the directory. Its password is never returned.
    pub bind_dn: String,
    pub base: String,
    pub filter: String,
    pub group_base: String,
    pub group_filter: String,
}

object_settings! {
    /// The settings of an LDAP directory.
    #[schemars(extend("required" = ["urls", "base"]))]
    pub(crate) struct LdapSpec;

    /// LDAP settings to change. Omitted fields are unchanged.
    pub(crate) struct LdapRequest;

    /// Server URLs such as `ldaps://HOST`, tried in order.
    urls: Vec<String>,
    /// Use StartTLS with `ldap://HOST` URLs.
    start_tls: bool => {
        /// Whether to use StartTLS with `ldap://HOST` URLs.
        start_tls
    },
    /// The DN used to search the directory. If omitted, searches are anonymous.
    bind_dn: String => {
        /// The DN used to search the directory. If empty, searches are anonymous.
        bind_dn
    },
    bind_password: Option<SecretRef>,
    /// The base DN for user searches.
    base: String => { base },
    /// The user search filter. `{}` is replaced by the username.
    filter: Option<String> => {
        /// The user search filter. `{}` is replaced by the username entered at sign-in.
        filter
    },
    /// The base DN for group searches. Defaults to `base`.
    group_base: Option<String> => {
        /// The base DN for group searches. If empty, `base` is used.
        group_base: String = unless_empty
    },
    /// The group search filter. `{}` is replaced by the member's DN, and `{name}` by the username.
    group_filter: Option<String>,
}

impl Setting for Option<LdapSpec> {
    type Value = LdapRequest;

    fn set(&mut self, request: LdapRequest, secrets: &mut SecretValues) {
        request.apply_to(self.get_or_insert_default(), secrets);
    }
}

object_settings! {
    /// An identity provider. Requires either `issuer` and `client_id`, or `ldap`.
    pub(crate) struct ProviderSpec;

    /// Request body of `PUT /api/v1/providers/{name}`. Omitted fields are unchanged.
    #[schemars(transform = without_defaults(&[
        "cli_client_id", "cli_client_secret", "groups_separator",
    ]))]
    pub(crate) struct ProviderRequest;

    /// The display name shown to users.
    title: String => { title },
    /// The OpenID Connect issuer URL.
    issuer: String => {
        /// The provider's issuer URL, for example `https://login.example.com/realms/acme`.
        issuer
    },
    client_id: String,
    client_secret: Option<SecretRef> => {
        /// The client secret; empty if the provider does not require one.
        client_secret
    },
    /// The ID of a separate client for the device flow of `roadstead login`.
    cli_client_id: String => {
        /// A separate client for the device flow of `roadstead login`; empty to use `client_id`.
        cli_client_id
    },
    cli_client_secret: Option<SecretRef> => {
        /// The secret of that client. Changing `cli_client_id` clears it.
        cli_client_secret
    },
    /// Scopes requested in addition to `openid`. Defaults to `profile` and `email`.
    scopes: Option<Vec<String>> => { scopes },
    /// The claim or LDAP attribute that contains the account name. Defaults to `preferred_username`, or
    /// to `uid` for LDAP.
    name_claim: Option<String> => { name_claim },
    /// The claim that lists the user's groups. Defaults to `groups`.
    groups_claim: Option<String> => { groups_claim },
    /// The separator of a groups claim that is one string. If omitted, the string is one group.
    groups_separator: String => {
        /// The separator of a groups claim that is one string. If empty, the string is one group.
        groups_separator
    },
    /// Maps the provider's group names or IDs to registry groups.
    groups: BTreeMap<String, Vec<String>> => { groups },
    /// The URL to query when a user has more groups than fit in a token.
    groups_url: String => {
        /// The URL to query when a user has more groups than fit in a token. If empty, Microsoft Graph is used.
        groups_url
    },
    /// Claims or LDAP attributes that a user must have to sign in.
    claims: BTreeMap<String, String> => { claims },
    /// How long an account remains valid after a sign-in. Defaults to `30d`.
    stay: Option<String> => { stay_seconds: u64 = duration_text },
    /// A CA certificate to trust, in PEM format.
    ca: String,
    ldap: Option<LdapSpec> => {
        /// Settings for using an LDAP directory instead of OpenID Connect.
        ldap
    },
    /// The networks from which the provider's users may log in, in CIDR notation, or `[any]`. If omitted, an
    /// existing provider keeps its networks.
    from: Option<Vec<String>> => {},
}

/// Response of `POST /api/v1/providers/{name}/test`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ProviderTest {
    pub name: String,
    /// The reason the test failed; null if the provider is reachable and supports sign-in.
    pub why: Option<String>,
    /// The redirect URIs to register with the provider.
    pub callbacks: Vec<String>,
    /// Whether the provider supports the device authorization flow, which `roadstead login --provider` uses.
    pub has_device_flow: bool,
    /// Mapped names that several LDAP groups have. These mappings grant nothing.
    #[serde(default)]
    pub ambiguous_groups: Vec<String>,
}

/// The identity providers offered to users who are not signed in. Response of `GET /api/v1/sign-in`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SignInChoices {
    pub providers: Vec<SignInChoice>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SignInChoice {
    pub name: String,
    pub title: String,
}

/// A code for the user to enter at `verification_uri`. Response of `POST /api/v1/sign-in/{provider}/device`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct DeviceCode {
    /// The code that the client polls with. Do not show it to the user.
    pub device_code: String,
    pub user_code: String,
    pub verification_uri: String,
    /// The verification URI with the user code included.
    pub verification_uri_complete: Option<String>,
    pub expires_in_seconds: u64,
    pub interval_seconds: u64,
}

/// Request body of `POST /api/v1/sign-in/{provider}/token`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeviceRequest {
    pub device_code: String,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeviceState {
    /// The user has not entered the code yet.
    Pending,
    /// The user has not entered the code yet, and the client is polling too often.
    SlowDown,
    SignedIn,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct DeviceAnswer {
    pub state: DeviceState,
    /// The account name.
    pub name: Option<String>,
    /// An identity token of the kind that Docker stores. It is valid for as long as the account is.
    pub token: Option<String>,
}

/// The identity providers.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Providers {
    pub providers: Vec<Provider>,
    /// The networks from which the users of a provider may log in, for each provider that has a rule.
    #[serde(default)]
    pub from: BTreeMap<String, Vec<String>>,
}
