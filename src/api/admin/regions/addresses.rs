//! The route that lists the addresses at which the regions serve clients.

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{Api, ApiResult, Route, registry_addresses, route};
use crate::api::endpoints::ListAddresses;
use crate::api::types::RegistryAddresses;

pub fn routes() -> Vec<Route> {
    vec![route::<ListAddresses, _>(list)]
}

async fn list(State(api): State<Api>) -> ApiResult<RegistryAddresses> {
    Ok(Json(registry_addresses(&api).await?))
}
