//! Routes that list, set and remove keyless signers.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Body, Caller, Route, update_field,
};
use crate::api::admin::configuration::{Edit, MAX_ROOT_BYTES, respond, signer_summary};
use crate::api::types::{Changed, FileContent, SignerChange, SignerList, SignerSpec, WithEffects};
use crate::model::access::Pattern;
use crate::model::policy::{KeylessSigner, Prefix};
use crate::state::View;
use crate::util::budget::Budget;

const SIGNER_PATH: &str = "/api/v1/signers/{name}";

pub fn routes() -> Vec<Route> {
    vec![
        Route::get("/api/v1/signers", list, Access::Authenticated)
            .summary("List keyless signers")
            .response::<SignerList>(),
        Route::put(SIGNER_PATH, set, Access::GlobalAdmin("signer-set"))
            .summary("Add or update a keyless signer")
            .response::<WithEffects<SignerList>>()
            .path_param("name", "Signer name", "release")
            .body::<SignerChange>()
            .errors(&[409]),
        Route::delete(SIGNER_PATH, remove, Access::GlobalAdmin("signer-remove"))
            .summary("Remove a keyless signer")
            .response::<WithEffects<Changed>>()
            .path_param("name", "Signer name", "release")
            .errors(&[404]),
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
    body: axum::body::Body,
) -> ApiResult<WithEffects<SignerList>> {
    let Body(change) = Body::<SignerChange>::read_up_to(body, 4 * MAX_ROOT_BYTES).await?;
    let mut edit = open(&api, &caller, &name).await?;
    update_field(&mut edit.spec.prefix, change.prefix);
    update_field(
        &mut edit.spec.trusted_root,
        change.trusted_root.map(FileContent::Text),
    );
    update_field(&mut edit.spec.issuer, change.issuer);
    update_field(&mut edit.spec.identity, change.identity);
    update_field(&mut edit.spec.source_repository, change.source_repository);
    update_field(&mut edit.spec.provenance, change.provenance);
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
