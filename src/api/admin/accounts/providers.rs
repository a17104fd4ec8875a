//! Routes that configure and test identity providers (OpenID Connect and LDAP).
//!
//! In the stored settings, a group mapping leads from the provider's group (`theirs`) to a registry
//! group (`ours`), and `stay_ms` is how long an account remains valid after a sign-in.

use std::collections::BTreeMap;
use std::io;

use axum::Json;
use axum::extract::{Path, Request, State};

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Body, Caller, Route, update_field,
};
use crate::api::types;
use crate::api::types::{Changed, Ldap, LdapRequest, ProviderRequest, ProviderTest, Providers};
use crate::model::access::Provider;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::state::View;

const PROVIDER_PATH: &str = "/api/v1/providers/{name}";
const NAME_DESCRIPTION: &str = "Identity provider name";
const EXAMPLE_NAME: &str = "corp";
const HINT: &str = "see `roadstead provider add --help` for the available settings";
/// Default time that an account stays valid after a sign-in. Long enough to cover a vacation.
const DEFAULT_VALIDITY_SECONDS: u64 = 30 * 24 * 3600;
/// Default LDAP user filter. Matches both OpenLDAP and Active Directory schemas.
pub const DEFAULT_USER_FILTER: &str = "(|(uid={})(sAMAccountName={}))";
pub const DEFAULT_GROUP_FILTER: &str = "(|(member={})(uniqueMember={})(memberUid={name}))";
pub const LDAP_NAME_CLAIM: &str = "uid";

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/api/v1/providers",
            list,
            Access::GlobalAdmin("provider-list"),
        )
        .summary("List identity providers")
        .response::<Providers>(),
        Route::get(PROVIDER_PATH, show, Access::GlobalAdmin("provider-show"))
            .summary("Get an identity provider")
            .response::<types::Provider>()
            .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME)
            .errors(&[404]),
        Route::put(PROVIDER_PATH, set, Access::GlobalAdmin("provider-set"))
            .summary("Add or update an identity provider")
            .response::<types::Provider>()
            .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME)
            .body::<ProviderRequest>()
            .errors(&[409]),
        Route::delete(
            PROVIDER_PATH,
            remove,
            Access::GlobalAdmin("provider-remove"),
        )
        .summary("Remove an identity provider")
        .response::<Changed>()
        .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME)
        .errors(&[404, 409]),
        Route::post(
            "/api/v1/providers/{name}/test",
            test,
            Access::GlobalAdmin("provider-test"),
        )
        .summary("Test that an identity provider is reachable and supports sign-in")
        .response::<ProviderTest>()
        .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME)
        .errors(&[404]),
    ]
}

/// Returns the settings that a new provider starts from.
pub fn default_settings() -> pb::ProviderRecord {
    pb::ProviderRecord {
        name_claim: "preferred_username".to_owned(),
        groups_claim: "groups".to_owned(),
        scopes: ["profile", "email"].map(str::to_owned).into(),
        stay_ms: DEFAULT_VALIDITY_SECONDS * 1000,
        ..pb::ProviderRecord::default()
    }
}

/// Derives an issuer for an LDAP directory, because linked accounts are recorded by issuer.
pub fn ldap_issuer(name: &str) -> String {
    format!("ldap:{name}")
}

fn find(view: &View, name: &str) -> Result<Provider, ApiError> {
    view.provider(name)?.ok_or_else(|| {
        let hint = "list the identity providers with `roadstead provider list`";
        ApiError::unknown(format!("identity provider {name:?} does not exist"), hint)
    })
}

/// Counts the linked users of each provider.
fn users_by_provider(view: &View) -> io::Result<BTreeMap<String, usize>> {
    let mut counts = BTreeMap::new();
    for account in view.accounts()? {
        if let Some(identity) = account.record.identity
            && !identity.subject.is_empty()
        {
            *counts.entry(identity.provider).or_default() += 1;
        }
    }
    Ok(counts)
}

fn describe_provider(provider: Provider, user_counts: &BTreeMap<String, usize>) -> types::Provider {
    let title = provider.title().to_owned();
    let (name, settings) = (provider.name.to_string(), provider.settings);
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for group in settings.groups {
        groups.entry(group.theirs).or_default().push(group.ours);
    }
    types::Provider {
        people: user_counts.get(&name).copied().unwrap_or_default(),
        name,
        title,
        issuer: settings.issuer,
        client_id: settings.client_id,
        has_secret: !settings.client_secret.is_empty(),
        cli_client_id: Some(settings.cli_client_id).filter(|id| !id.is_empty()),
        scopes: settings.scopes,
        name_claim: settings.name_claim,
        groups_claim: settings.groups_claim,
        groups,
        claims: settings.claims.into_iter().collect(),
        stay_seconds: settings.stay_ms / 1000,
        has_ca: !settings.ca.is_empty(),
        ldap: settings.ldap.map(|ldap| Ldap {
            urls: ldap.urls,
            start_tls: ldap.start_tls,
            bind_dn: ldap.bind_dn,
            base: ldap.base,
            filter: ldap.filter,
            group_base: ldap.group_base,
            group_filter: ldap.group_filter,
        }),
    }
}

fn describe_stored(view: &View, name: &str) -> ApiResult<types::Provider> {
    let provider = find(view, name)?;
    Ok(Json(describe_provider(provider, &users_by_provider(view)?)))
}

async fn list(State(api): State<Api>) -> ApiResult<Providers> {
    let view = api.metadata.view();
    let user_counts = users_by_provider(&view)?;
    let stored = view.providers()?.into_iter();
    let providers = stored
        .map(|provider| describe_provider(provider, &user_counts))
        .collect();
    Ok(Json(Providers { providers }))
}

async fn show(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<types::Provider> {
    describe_stored(&api.metadata.view(), &name)
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<ProviderRequest>,
) -> ApiResult<types::Provider> {
    let view = api.metadata.view();
    let existing = view.provider(&name)?;
    let old_issuer = existing
        .as_ref()
        .map(|existing| existing.settings.issuer.clone());
    let mut record = existing.map_or_else(default_settings, |existing| existing.settings);
    if let Some(ldap) = request.ldap.clone() {
        apply_ldap_request(&mut record, &name, ldap)?;
    }
    let sets_groups = request.groups.is_some();
    apply_request(&mut record, request)?;
    let provider =
        Provider::from_record(&name, record).map_err(|error| ApiError::invalid(error, HINT))?;
    if old_issuer.is_some_and(|issuer| issuer != provider.settings.issuer) {
        check_no_account_is_revived(&view, &name, caller.now_ms())?;
    }
    let groups = view.groups()?;
    let exists = |name: &str| groups.iter().any(|group| group.name.as_str() == name);
    let mut local_groups = provider.settings.groups.iter().map(|group| &group.ours);
    // A stored mapping to a group that was deleted later must not block other changes.
    if sets_groups && let Some(local_group) = local_groups.find(|name| !exists(name)) {
        let reason = format!("group {local_group:?} does not exist in this registry");
        let hint = format!(
            "create the group first: roadstead group add {local_group} --grant 'PATTERN:PERMISSION'"
        );
        return Err(ApiError::invalid(reason, &hint));
    }
    let detail = audit_detail(&provider.settings);
    let put = Command::PutProvider(pb::PutProvider {
        name: name.clone(),
        provider: Some(provider.settings),
        now_ms: caller.now_ms(),
    });
    caller.commit("provider-set", &name, detail, put).await?;
    describe_stored(&view, &name)
}

/// Describes the settings that decide who can sign in, and with which permissions.
fn audit_detail(settings: &pb::ProviderRecord) -> String {
    let mut parts = vec![match &settings.ldap {
        Some(ldap) => format!("servers {}", ldap.urls.join(" ")),
        None => format!(
            "issuer {}, client ID {}",
            settings.issuer, settings.client_id
        ),
    }];
    for group in &settings.groups {
        parts.push(format!("group {}={}", group.theirs, group.ours));
    }
    for (name, value) in &settings.claims {
        parts.push(format!("claim {name}={value}"));
    }
    parts.join(", ")
}

/// Returns the error for a request that changes the server address but omits the secret. Sending
/// the stored secret to the new server would disclose it, and clearing it would break sign-ins.
fn secret_required(secret: &str, option: &str) -> ApiError {
    ApiError::invalid(
        format!("the {secret} is required, because the stored one is not sent to a new server"),
        &format!("repeat the command with `{option}`; an empty line removes the {secret}"),
    )
}

/// Applies the fields that `request` sets to `record`, except for the LDAP settings.
fn apply_request(
    record: &mut pb::ProviderRecord,
    request: ProviderRequest,
) -> Result<(), ApiError> {
    let differs = |new: &Option<String>, old: &str| new.as_deref().is_some_and(|new| new != old);
    if differs(&request.cli_client_id, &record.cli_client_id) {
        record.cli_client_secret.clear();
    }
    if differs(&request.issuer, &record.issuer) {
        if !record.client_secret.is_empty() && request.client_secret.is_none() {
            return Err(secret_required("client secret", "--client-secret-stdin"));
        }
        if !record.cli_client_secret.is_empty() && request.cli_client_secret.is_none() {
            return Err(secret_required(
                "CLI client secret",
                "--cli-client-secret-stdin",
            ));
        }
    }
    update_field(&mut record.title, request.title);
    update_field(&mut record.issuer, request.issuer);
    update_field(&mut record.client_id, request.client_id);
    update_field(&mut record.client_secret, request.client_secret);
    update_field(&mut record.cli_client_id, request.cli_client_id);
    update_field(&mut record.cli_client_secret, request.cli_client_secret);
    update_field(&mut record.name_claim, request.name_claim);
    update_field(&mut record.groups_claim, request.groups_claim);
    update_field(&mut record.ca, request.ca);
    update_field(&mut record.groups_url, request.groups_url);
    update_field(&mut record.scopes, request.scopes);
    update_field(&mut record.claims, request.claims);
    if let Some(groups) = request.groups {
        record.groups.clear();
        for (provider_group, local_groups) in groups {
            for ours in local_groups {
                let theirs = provider_group.clone();
                record.groups.push(pb::MappedGroup { theirs, ours });
            }
        }
    }
    if let Some(seconds) = request.stay_seconds {
        record.stay_ms = seconds.saturating_mul(1000);
    }
    Ok(())
}

/// Applies the LDAP settings that `request` sets, and makes `record` an LDAP provider.
fn apply_ldap_request(
    record: &mut pb::ProviderRecord,
    name: &str,
    request: LdapRequest,
) -> Result<(), ApiError> {
    if record.ldap.is_none() {
        record.issuer = ldap_issuer(name);
        record.name_claim = LDAP_NAME_CLAIM.to_owned();
        record.client_secret.clear();
        record.cli_client_secret.clear();
    }
    let ldap = record.ldap.get_or_insert_with(|| pb::LdapRecord {
        filter: DEFAULT_USER_FILTER.to_owned(),
        group_filter: DEFAULT_GROUP_FILTER.to_owned(),
        ..pb::LdapRecord::default()
    });
    if request.bind_dn.as_deref() == Some("") {
        ldap.bind_password.clear();
    }
    let mut urls = request.urls.iter().flatten();
    let has_new_server = urls.any(|url| !ldap.urls.contains(url));
    if has_new_server && !ldap.bind_password.is_empty() && request.bind_password.is_none() {
        return Err(secret_required("bind password", "--bind-password-stdin"));
    }
    update_field(&mut ldap.urls, request.urls);
    update_field(&mut ldap.start_tls, request.start_tls);
    update_field(&mut ldap.bind_dn, request.bind_dn);
    update_field(&mut ldap.bind_password, request.bind_password);
    update_field(&mut ldap.base, request.base);
    update_field(&mut ldap.filter, request.filter);
    update_field(&mut ldap.group_base, request.group_base);
    update_field(&mut ldap.group_filter, request.group_filter);
    if ldap.group_base.is_empty() {
        ldap.group_base.clone_from(&ldap.base);
    }
    Ok(())
}

/// Below cluster version 13, removing a provider or changing its issuer clears the expiry of every
/// linked account that has a password. Refuses the change if such an account has already expired.
fn check_no_account_is_revived(view: &View, provider: &str, now_ms: u64) -> Result<(), ApiError> {
    let Some(account) = view.account_revived_without(provider, now_ms)? else {
        return Ok(());
    };
    Err(ApiError::conflict(
        format!("this change would reactivate the expired account {account}"),
        "run `roadstead upgrade finalize` first, or remove the provider's expired users",
    ))
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Changed> {
    let view = api.metadata.view();
    find(&view, &name)?;
    check_no_account_is_revived(&view, &name, caller.now_ms())?;
    let remove = Command::RemoveProvider(pb::RemoveProvider {
        name: name.clone(),
        now_ms: caller.now_ms(),
    });
    let index = caller.commit("provider-remove", &name, "", remove).await?;
    Ok(Json(Changed { name, index }))
}

async fn test(
    State(api): State<Api>,
    Path(name): Path<String>,
    request: Request,
) -> ApiResult<ProviderTest> {
    let provider = find(&api.metadata.view(), &name)?;
    let (parts, _) = request.into_parts();
    let result = api.login.diagnose_provider(&provider).await;
    let error = result.as_ref().err().cloned();
    let diagnosis = result.unwrap_or_default();
    // LDAP sign-in has no browser redirect, so it needs no callback URL.
    let origins = match provider.settings.ldap {
        Some(_) => Vec::new(),
        None => api.login.origins(&parts),
    };
    // A request on the admin socket has no host name that a browser could use.
    let request = api.login.request_origin(&parts);
    let socket_origin = request.origin.filter(|_| request.client.is_none());
    let origins = origins.into_iter().map(|origin| {
        if socket_origin.as_ref() == Some(&origin) {
            "https://REGISTRY".to_owned()
        } else {
            origin
        }
    });
    Ok(Json(ProviderTest {
        callbacks: origins
            .map(|origin| crate::api::admin::accounts::sign_in::callback(&origin, &name))
            .collect(),
        has_device_flow: diagnosis.has_device_flow,
        ambiguous_groups: diagnosis.ambiguous_groups,
        why: error,
        name,
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Applies a request, and returns the changed record unless the request is refused.
    fn updated_record(record: &pb::ProviderRecord, request: Value) -> Option<pb::ProviderRecord> {
        let request: ProviderRequest = serde_json::from_value(request).unwrap();
        let mut record = record.clone();
        if let Some(ldap) = request.ldap.clone() {
            apply_ldap_request(&mut record, "corp", ldap).ok()?;
        }
        apply_request(&mut record, request).ok()?;
        Some(record)
    }

    #[test]
    fn requires_bind_password_only_for_new_servers() {
        let ldap = json!({"urls": ["a", "b"], "bind_dn": "cn=r", "bind_password": "old"});
        let record = updated_record(&pb::ProviderRecord::default(), json!({"ldap": ldap})).unwrap();
        for (ldap, expected) in [
            (json!({"urls": ["b"]}), Some("old")),
            (json!({"urls": ["b", "a"]}), Some("old")),
            (json!({"urls": ["a", "c"]}), None),
            (json!({"urls": ["c"], "bind_password": "new"}), Some("new")),
            (json!({"urls": ["c"], "bind_dn": ""}), Some("")),
        ] {
            let record = updated_record(&record, json!({"ldap": ldap}));
            let password = record.map(|record| record.ldap.unwrap().bind_password);
            assert_eq!(password.as_deref(), expected, "{ldap}");
        }
    }

    #[test]
    fn new_issuer_requires_client_secrets() {
        let request = json!({"issuer": "a", "client_secret": "w", "cli_client_id": "c", "cli_client_secret": "s"});
        let record = updated_record(&pb::ProviderRecord::default(), request).unwrap();
        for (request, expected) in [
            (json!({"issuer": "a", "cli_client_id": "c"}), Some("w s")),
            (json!({"cli_client_id": "public"}), Some("w ")),
            (json!({"issuer": "b", "cli_client_secret": "t"}), None),
            (json!({"issuer": "b", "client_secret": "x"}), None),
            (
                json!({"issuer": "b", "client_secret": "x", "cli_client_secret": ""}),
                Some("x "),
            ),
        ] {
            let record = updated_record(&record, request.clone());
            let secrets = record
                .map(|record| format!("{} {}", record.client_secret, record.cli_client_secret));
            assert_eq!(secrets.as_deref(), expected, "{request}");
        }
    }
}
