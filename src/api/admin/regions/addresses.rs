//! The route that lists the addresses at which the regions serve clients.

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{Access, Api, ApiResult, Route, registry_addresses};
use crate::api::types::RegistryAddresses;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get("/api/v1/addresses", list, Access::Authenticated)
            .summary("List the addresses at which the regions serve clients")
            .response::<RegistryAddresses>(),
    ]
}

async fn list(State(api): State<Api>) -> ApiResult<RegistryAddresses> {
    Ok(Json(registry_addresses(&api).await?))
}
