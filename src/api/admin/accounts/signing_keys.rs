//! Routes that list and rotate the token signing keys.

use axum::Json;
use axum::extract::State;

use crate::api::admin::accounts::records::HINT;
use crate::api::admin::call::{Api, ApiResult, Caller, QueryParams, Route, parse_query, route};
use crate::api::endpoints;
use crate::api::types::{KeyRotationQuery, SigningKey, SigningKeys};
use crate::auth::new_signing_key;
use crate::model::proto::state::v1::command::Body as Command;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListSigningKeys, _>(list),
        route::<endpoints::RotateSigningKey, _>(rotate),
    ]
}

async fn list(State(api): State<Api>) -> ApiResult<SigningKeys> {
    let keys = api.metadata.view().signing_keys()?;
    let describe = |key: crate::state::query::accounts::SigningKey| SigningKey {
        kid: key.kid,
        created_at_ms: key.record.created_at_ms,
        retired_at_ms: (key.record.retired_at_ms != 0).then_some(key.record.retired_at_ms),
    };
    Ok(Json(SigningKeys {
        keys: keys.into_iter().map(describe).collect(),
    }))
}

/// Creates a key that signs all new tokens. Tokens signed with older keys stay valid unless
/// `drop_old` is set, which is needed after a leak: a leaked key can forge tokens until it is
/// deleted.
async fn rotate(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<KeyRotationQuery>,
) -> ApiResult<SigningKeys> {
    let KeyRotationQuery { drop_old } = parse_query(query, HINT)?;
    let mut put = new_signing_key(caller.now_ms(), false)?;
    put.drop_others = drop_old;
    let kid = put.kid.clone();
    let detail = if drop_old { "old keys deleted" } else { "" };
    let put = Command::PutSigningKey(put);
    caller
        .commit("signing-key-rotate", kid, detail, put)
        .await?;
    list(State(api)).await
}
