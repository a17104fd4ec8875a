//! Routes that configure and test identity providers (OpenID Connect and LDAP).
//!
//! In the stored settings, a group mapping leads from the provider's group (`theirs`) to a registry
//! group (`ours`), and `stay_ms` is how long an account remains valid after a sign-in.

use std::collections::BTreeMap;
use std::io;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::request::Parts;

use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller, Route, route};
use crate::api::admin::configuration::{Edit, respond};
use crate::api::endpoints;
use crate::api::types;
use crate::api::types::{Changed, Ldap, ProviderRequest, ProviderTest, Providers};
use crate::api::types::{ProviderSpec, WithEffects};
use crate::model::access::Provider;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::state::{View, keys};

const HINT: &str = "see `roadstead sso add --help` for the available settings";

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListProviders, _>(list),
        route::<endpoints::GetProvider, _>(show),
        route::<endpoints::PutProvider, _>(set),
        route::<endpoints::DeleteProvider, _>(remove),
        route::<endpoints::TestProvider, _>(test),
    ]
}

fn find(view: &View, name: &str) -> Result<Provider, ApiError> {
    view.provider(name)?.ok_or_else(|| {
        let hint = "list the identity providers with `roadstead sso list`";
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
        groups_separator: Some(settings.groups_separator).filter(|text| !text.is_empty()),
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
    let rules = view.network_rules(keys::ACCOUNT_NETWORKS)?.into_iter();
    let from = rules
        .filter_map(|(name, rule)| Some((keys::provider_of_rule(&name)?.to_owned(), rule.items())))
        .collect();
    Ok(Json(Providers { providers, from }))
}

async fn show(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<types::Provider> {
    describe_stored(&api.metadata.view(), &name)
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<ProviderRequest>,
) -> ApiResult<WithEffects<types::Provider>> {
    let mut edit = Edit::<ProviderSpec>::open(&api, &caller, &name, None)?;
    apply_request(&mut edit, request);
    let checked = edit.check(&api, HINT).await?;
    let detail = audit_detail(&checked.record.0);
    let effects = checked.commit(&api, &caller, &detail).await?;
    respond(describe_stored(&api.metadata.view(), &name)?.0, effects)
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
    if !settings.groups_separator.is_empty() {
        parts.push(format!("groups separator {:?}", settings.groups_separator));
    }
    for group in &settings.groups {
        parts.push(format!("group {}={}", group.theirs, group.ours));
    }
    for (name, value) in &settings.claims {
        parts.push(format!("claim {name}={value}"));
    }
    parts.join(", ")
}

/// Applies the fields that `request` sets.
fn apply_request(edit: &mut Edit<ProviderSpec>, mut request: ProviderRequest) {
    // A secret is dropped with the client that it belongs to.
    let becomes_ldap = request.ldap.is_some() && edit.spec.ldap.is_none();
    let has_new_client = request
        .cli_client_id
        .as_ref()
        .is_some_and(|id| *id != edit.spec.cli_client_id);
    if becomes_ldap || has_new_client {
        request.cli_client_secret.get_or_insert_default();
    }
    if becomes_ldap {
        request.client_secret.get_or_insert_default();
        (edit.spec.issuer, edit.spec.name_claim) = Default::default();
    }
    // A stored mapping to a group that was deleted later must not block other changes.
    if request.groups.is_none() {
        edit.groups
            .extend(edit.spec.groups.values().flatten().cloned());
    }
    edit.update(request);
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Changed> {
    let view = api.metadata.view();
    find(&view, &name)?;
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
    parts: Parts,
) -> ApiResult<ProviderTest> {
    let provider = find(&api.metadata.view(), &name)?;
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
    fn updated_record(
        record: Option<&pb::ProviderRecord>,
        request: Value,
    ) -> Option<pb::ProviderRecord> {
        Edit::simulate(record.cloned().map(|old| (old, None)), |edit| {
            apply_request(edit, serde_json::from_value(request).unwrap());
            Ok(())
        })
        .map(|(record, _)| record)
    }

    #[test]
    fn requires_bind_password_only_for_new_servers() {
        let ldap = json!({"urls": ["ldaps://a", "ldaps://b"], "base": "dc=x", "bind_dn": "cn=r", "bind_password": "old"});
        let record = updated_record(None, json!({"ldap": ldap})).unwrap();
        for (ldap, expected) in [
            (json!({"urls": ["ldaps://b"]}), Some("old")),
            (json!({"urls": ["ldaps://b", "ldaps://a"]}), Some("old")),
            (json!({"urls": ["ldaps://a", "ldaps://c"]}), None),
            (
                json!({"urls": ["ldaps://c"], "bind_password": "new"}),
                Some("new"),
            ),
            (json!({"urls": ["ldaps://c"], "bind_dn": ""}), Some("")),
        ] {
            let record = updated_record(Some(&record), json!({"ldap": ldap}));
            let password = record.map(|record| record.ldap.unwrap().bind_password);
            assert_eq!(password.as_deref(), expected, "{ldap}");
        }
    }

    #[test]
    fn new_issuer_requires_client_secrets() {
        let request = json!({"issuer": "https://a", "client_id": "id", "client_secret": "w", "cli_client_id": "c", "cli_client_secret": "s"});
        let record = updated_record(None, request).unwrap();
        for (request, expected) in [
            (
                json!({"issuer": "https://a", "cli_client_id": "c"}),
                Some("w s"),
            ),
            (json!({"cli_client_id": "public"}), Some("w ")),
            (
                json!({"issuer": "https://b", "cli_client_secret": "t"}),
                None,
            ),
            (json!({"issuer": "https://b", "client_secret": "x"}), None),
            (
                json!({"issuer": "https://b", "client_secret": "x", "cli_client_secret": ""}),
                Some("x "),
            ),
        ] {
            let record = updated_record(Some(&record), request.clone());
            let secrets = record
                .map(|record| format!("{} {}", record.client_secret, record.cli_client_secret));
            assert_eq!(secrets.as_deref(), expected, "{request}");
        }
    }
}
