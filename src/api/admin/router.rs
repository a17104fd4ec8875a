//! Collects the routes of all resource modules, and serves them and their OpenAPI document.

use axum::Json;
use axum::http::{Method, StatusCode};
use serde_json::{Map, Value};

use crate::api::admin::call::{Api, ApiError, Caller, Route, route};
use crate::api::admin::{
    accounts, backup, configuration, drills, gc, images, in_use, jobs, openapi, policies, regions,
    retention, risk, scanners, scrub, secrets, signers, status, transfers, upgrade, upstreams,
    usage, verify, webhooks,
};
use crate::api::endpoints::GetOpenApi;

/// Returns the admin API and the browser sign-in routes. All other requests go to `registry`.
pub fn router(api: Api, registry: axum::routing::MethodRouter) -> axum::Router {
    let sign_in = accounts::sign_in::browser_routes(api.clone());
    routes(api).merge(sign_in).fallback_service(registry)
}

/// Returns only the admin API. A witness serves this, because it has no registry.
pub fn routes(api: Api) -> axum::Router {
    let mut routes = all_routes();
    // The `Allow` header of a 405 response lists a path's methods in registration order.
    routes.sort_by_key(|route| (route.method != Method::GET, route.method == Method::DELETE));
    let mut router = axum::Router::new();
    for route in routes {
        router = router.route(route.path, route.into_service(&api));
    }
    router
        .route("/api/{*rest}", axum::routing::any(unknown_endpoint))
        .layer(axum::middleware::map_response(forbid_caching))
        .with_state(api)
}

/// Responses depend on the caller and on the current state, and some contain secrets.
async fn forbid_caching(mut response: axum::response::Response) -> axum::response::Response {
    let directives = http::HeaderValue::from_static("no-store");
    response
        .headers_mut()
        .insert(http::header::CACHE_CONTROL, directives);
    response
}

/// Returns every route of the admin API.
pub(super) fn all_routes() -> Vec<Route> {
    let by_module = [
        vec![route::<GetOpenApi, _>(openapi_document)],
        accounts::account::routes(),
        accounts::audit::routes(),
        accounts::checks::routes(),
        accounts::groups::routes(),
        accounts::networks::routes(),
        accounts::providers::routes(),
        accounts::session::routes(),
        accounts::sign_in::routes(),
        accounts::signing_keys::routes(),
        backup::routes(),
        configuration::routes::routes(),
        drills::drill::routes(),
        drills::images::routes(),
        drills::maintenance::routes(),
        drills::plan::routes(),
        gc::routes(),
        status::routes(),
        images::recycle_bin::routes(),
        images::blocks::routes(),
        images::comparison::routes(),
        images::contents::routes(),
        images::copy::routes(),
        images::deletions::routes(),
        images::scan_results::routes(),
        images::history::routes(),
        images::holds::routes(),
        images::names::routes(),
        images::pins::routes(),
        images::pulls::routes(),
        images::repositories::routes(),
        images::search::routes(),
        images::tags::routes(),
        images::untagged::routes(),
        in_use::list::routes(),
        in_use::report::routes(),
        in_use::running::routes(),
        jobs::routes(),
        policies::routes(),
        regions::addresses::routes(),
        regions::changes::routes(),
        regions::first_fill::routes(),
        regions::remote::routes(),
        regions::replacement::routes(),
        regions::join_tokens::routes(),
        regions::store::routes(),
        regions::reclaim::routes(),
        regions::members::routes(),
        regions::location::routes(),
        regions::preferred_leader::routes(),
        retention::routes(),
        risk::routes(),
        scanners::routes(),
        scrub::routes(),
        secrets::routes(),
        signers::routes(),
        transfers::reports::routes(),
        transfers::rules::routes(),
        transfers::sync::routes(),
        upgrade::routes(),
        upstreams::routes(),
        usage::routes(),
        verify::routes(),
        webhooks::routes(),
    ];
    by_module.into_iter().flatten().collect()
}

/// Requires authentication, because a caller that cannot use the API needs no description of it.
async fn openapi_document() -> Json<Map<String, Value>> {
    let document = openapi::document(&all_routes());
    Json(document.as_object().cloned().unwrap_or_default())
}

async fn unknown_endpoint(_caller: Caller) -> ApiError {
    ApiError::new(
        StatusCode::NOT_FOUND,
        "UNKNOWN",
        "this server does not have the requested API endpoint",
        "compare the client and server versions with `roadstead version` and `roadstead status`",
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use schemars::generate::SchemaSettings;

    use super::*;

    #[test]
    fn routes_are_unique() {
        let mut seen = BTreeSet::new();
        for Route { method, path, .. } in all_routes() {
            assert!(seen.insert((method.to_string(), path)), "{method} {path}");
        }
    }

    #[test]
    fn routes_are_fully_documented() {
        let mut generator = SchemaSettings::draft2020_12().into_generator();
        for route in all_routes() {
            let in_path = route.path.split('{').skip(1);
            let in_path = in_path.flat_map(|rest| rest.trim_start_matches('*').split('}').next());
            let operation = route.operation(&mut generator);
            let parameters = operation["parameters"].as_array().unwrap().iter();
            let documented = parameters.filter(|p| p["in"] == "path" && p["example"] != "");
            let documented = documented.map(|p| p["name"].as_str().unwrap());
            let name = format!("{} {}", route.method, route.path);
            assert!(in_path.eq(documented), "{name} declares other parameters");
        }
    }

    #[test]
    fn openapi_references_resolve() {
        let document = openapi::document(&all_routes());
        let text = document.to_string();
        for reference in text.split("\"$ref\":\"").skip(1) {
            let (pointer, _) = reference.split_once('"').unwrap();
            let pointer = pointer.strip_prefix('#').unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
        assert!(!text.contains("$defs"), "schemas belong in `components`");
        let names = &document["components"]["schemas"];
        assert!(
            names.get("Where").is_some() && names.get("Status").is_some(),
            "{names}"
        );
    }
}
