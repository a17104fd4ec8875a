//! Routes that list, set and remove keyless signers.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{Api, ApiError, ApiResult, Caller, Route, UnreadBody, route};
use crate::api::admin::configuration::{Edit, MAX_ROOT_BYTES, respond, signer_summary};
use crate::api::endpoints;
use crate::api::types::{Changed, SignerChange, SignerList, SignerSpec, WithEffects};
use crate::model::access::Pattern;
use crate::model::policy::{KeylessSigner, Prefix};
use crate::state::View;
use crate::util::budget::Budget;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListSigners, _>(list),
        route::<endpoints::PutSigner, _>(set),
        route::<endpoints::DeleteSigner, _>(remove),
    ]
}

/// Lists the signers that concern a repository which the caller administers.
async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<SignerList> {
    let is_visible = |prefix: Prefix| {
        let scope = Pattern::from(&prefix);
        caller
            .administers
            .iter()
            .any(|own| own.covers(&scope) || scope.covers(own))
    };
    let signers = api.metadata.read(View::signers).await?.value;
    let visible = signers
        .iter()
        .filter(|it| it.rules.prefix.parse().is_ok_and(is_visible));
    let mut list = describe(&Vec::from_iter(visible));
    if caller.is_global_admin() {
        list.sole_signer_of = api.walk(View::prefixes_by_sole_signer).await?;
    }
    Ok(Json(list))
}

fn describe(signers: &[&KeylessSigner]) -> SignerList {
    let start = |it: &&KeylessSigner| Some((it.name.clone(), it.newest_authority()?.0));
    SignerList {
        signers: signers
            .iter()
            .map(|it| (it.name.clone(), signer_summary(it)))
            .collect(),
        newest_authority_ms: signers.iter().filter_map(start).collect(),
        sole_signer_of: Default::default(),
    }
}

async fn open(api: &Api, caller: &Caller, name: &str) -> Result<Edit<SignerSpec>, ApiError> {
    // Outdated settings would bring back an identity that was just withdrawn.
    api.metadata.confirm(Budget::default(), |_| Ok(())).await?;
    Edit::open(api, caller, name, None)
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    body: UnreadBody<SignerChange>,
) -> ApiResult<WithEffects<SignerList>> {
    let change = body.read_up_to(4 * MAX_ROOT_BYTES).await?;
    let mut edit = open(&api, &caller, &name).await?;
    edit.update(change);
    let checked = edit
        .check(&api, "see `roadstead signer add --help`")
        .await?;
    let list = describe(&[&checked.record]);
    let summary = signer_summary(&checked.record);
    let effects = checked
        .commit(&api, &caller, &serde_json::json!(summary).to_string())
        .await?;
    respond(list, effects)
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<WithEffects<Changed>> {
    let edit = open(&api, &caller, &name).await?;
    if edit.old.is_none() {
        return Err(ApiError::unknown(
            format!("signer {name:?} does not exist"),
            "list the signers with `roadstead signer list`",
        ));
    }
    let (index, effects) = edit.remove(&api, &caller).await?;
    respond(Changed { name, index }, effects)
}
