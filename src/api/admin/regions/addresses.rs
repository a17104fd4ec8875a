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
    api.metadata.refresh().await;
    let is_current = api.metadata.check_fresh().is_ok();
    let cluster = api.metadata.identity().cluster();
    Ok(Json(RegistryAddresses {
        cluster_id: cluster.map(|known| known.cluster_id).unwrap_or_default(),
        is_current,
        ..registry_addresses(&api).await?
    }))
}
