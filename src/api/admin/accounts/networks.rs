//! The route that limits an account to networks, and the rule that only a registry administrator
//! can give access from beyond their own networks.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::accounts::consent;
use crate::api::admin::accounts::records::invalid;
use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller, QueryParams, Route, route};
use crate::api::admin::configuration::parse_networks;
use crate::api::endpoints;
use crate::api::types::{AccountNetworks, Changed, ConsentQuery, WithEffects};
use crate::audit::Outcome;
use crate::model::access::networks::Networks;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::state::View;
use crate::state::query::access::extent::Extent;

pub(super) const ACTION: &str = "account-limit";

pub fn routes() -> Vec<Route> {
    vec![route::<endpoints::LimitAccount, _>(limit)]
}

pub(super) fn parse(items: &[String]) -> Result<Option<Networks>, ApiError> {
    parse_networks(items).map_err(|error| invalid(format!("`from` {error}")))
}

/// Fails if the account `name`, limited to `networks`, would let the caller leave their own.
pub(super) fn require_within_own(
    caller: &Caller,
    action: &str,
    name: &str,
    networks: Option<&Networks>,
) -> Result<(), ApiError> {
    let own = caller
        .networks
        .as_ref()
        .filter(|_| !caller.is_global_admin());
    let Some(own) = own.filter(|own| !networks.is_some_and(|networks| own.covers(networks))) else {
        return Ok(());
    };
    let message = format!(
        "you are limited to {}, so {name} must be limited to networks within these",
        own.rule()
    );
    caller.audit(
        caller
            .event(action, name, Outcome::Denied)
            .with_detail(&message),
    );
    Err(ApiError::denied(message))
}

/// Returns the command that limits the account `name`, and its text for the audit log.
pub(super) fn command(
    caller: &Caller,
    name: &str,
    networks: Option<&Networks>,
) -> (pb::SetNetworks, String) {
    let set = pb::SetNetworks {
        account: name.to_owned(),
        networks: networks.map(Networks::rule),
        authority: Some(caller.authority()),
        ..Default::default()
    };
    let detail = format!("from={}", set.networks.as_deref().unwrap_or("any"));
    (set, detail)
}

/// Returns the warnings about limiting the account `name` to `networks`.
pub(super) fn effects(
    api: &Api,
    caller: &Caller,
    name: &str,
    networks: Option<Networks>,
) -> Result<Vec<String>, ApiError> {
    let old = Extent::of_networks(api.metadata.view().account_networks(name)?);
    let mut effects = Vec::from_iter(
        networks
            .iter()
            .flat_map(|networks| caller.proxy_warnings(networks)),
    );
    effects.extend(Extent::of_networks(networks).warning(&old));
    Ok(effects)
}

async fn limit(
    State(api): State<Api>,
    query: QueryParams<ConsentQuery>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<AccountNetworks>,
) -> ApiResult<WithEffects<Changed>> {
    let networks = parse(&request.from)?;
    caller.guard_exempt_account(&name, ACTION)?;
    require_within_own(&caller, ACTION, &name, networks.as_ref())?;
    let (set, mut detail) = command(&caller, &name, networks.as_ref());
    let check = |view: &View| {
        view.consent_for_robot(
            &name,
            |new| new.networks.clone_from(&networks),
            caller.now_ms(),
        )
    };
    detail += &consent::require(&api, &caller, query, check).await?;
    let effects = effects(&api, &caller, &name, networks)?;
    let index = caller
        .commit(ACTION, &name, detail, Command::SetNetworks(set))
        .await?;
    Ok(Json(WithEffects {
        value: Changed { name, index },
        effects,
    }))
}
