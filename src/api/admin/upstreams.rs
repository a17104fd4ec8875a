//! Routes that configure and test the upstream registries of the pull-through cache.
//!
//! An upstream's images are cached under a local repository prefix. Its `pins` are tags that stay
//! fully cached, and an `open` upstream also accepts pushes under that prefix.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Body, Caller, Route, update_field,
};
use crate::api::admin::upstream_pins;
use crate::api::types;
use crate::api::types::{
    Allowance, UpstreamPin, UpstreamRemoved, UpstreamRequest, UpstreamTest, Upstreams,
};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::upstream::{EcrApi, Upstream, parse_address};
use crate::util::budget::REQUEST_BUDGET;

const UPSTREAM_PATH: &str = "/api/v1/upstreams/{name}";
const NAME_DESCRIPTION: &str = "Upstream name";
const EXAMPLE_NAME: &str = "hub";

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/api/v1/upstreams",
            list,
            Access::GlobalAdmin("upstream-list"),
        )
        .summary("List upstream registries")
        .response::<Upstreams>(),
        Route::get(UPSTREAM_PATH, show, Access::GlobalAdmin("upstream-show"))
            .summary("Get an upstream registry")
            .response::<types::Upstream>()
            .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME),
        Route::put(UPSTREAM_PATH, set, Access::GlobalAdmin("upstream-set"))
            .summary("Add or update an upstream registry")
            .response::<types::Upstream>()
            .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME)
            .body::<UpstreamRequest>()
            .errors(&[409]),
        Route::delete(
            UPSTREAM_PATH,
            remove,
            Access::GlobalAdmin("upstream-remove"),
        )
        .summary("Remove an upstream registry")
        .response::<UpstreamRemoved>()
        .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME)
        .errors(&[409]),
        Route::post(
            "/api/v1/upstreams/{name}/test",
            test,
            Access::GlobalAdmin("upstream-test"),
        )
        .summary("Test the connection and credentials of an upstream registry")
        .response::<UpstreamTest>()
        .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME),
    ]
}

const HINT: &str = "see `roadstead upstream add --help` for the available settings";

fn find(api: &Api, name: &str) -> Result<Upstream, ApiError> {
    api.metadata.view().upstream(name)?.ok_or_else(|| {
        let hint = "list the upstreams with `roadstead upstream list`";
        ApiError::unknown(format!("upstream {name:?} does not exist"), hint)
    })
}

fn pin(pin: pb::Pin) -> UpstreamPin {
    UpstreamPin {
        image: pin.image,
        platforms: pin.platforms,
    }
}

fn describe_upstream(api: &Api, upstream: Upstream) -> types::Upstream {
    let registry = api.registry.as_ref();
    let last_error = registry.and_then(|registry| registry.upstream_cache().last_error(&upstream));
    let settings = upstream.settings;
    let ecr = EcrApi::of(&settings).ok().flatten();
    let (ecr_region, ecr_endpoint) = ecr.map(|api| (api.region, api.endpoint)).unzip();
    // The upstream's rate limit for each region: `left` of `most` requests remain in the window.
    let rate_limits = settings.allowances.into_iter().map(|limit| Allowance {
        region: limit.region,
        left: limit.left,
        most: limit.most,
        window_seconds: limit.window_s,
        at_ms: limit.at_ms,
    });
    types::Upstream {
        name: upstream.name,
        registry: settings.host,
        address: settings.address,
        prefix: settings.prefix,
        mirrors: settings.mirrors,
        user: Some(settings.user).filter(|user| !user.is_empty()),
        allow: settings.allow,
        tag_age_seconds: (settings.tag_age_ms > 0).then_some(settings.tag_age_ms / 1000),
        needs_login: settings.needs_login,
        keep_seconds: (settings.keep_ms > 0).then_some(settings.keep_ms / 1000),
        max_bytes: (settings.most_bytes > 0).then_some(settings.most_bytes),
        has_ca: !settings.ca.is_empty(),
        trouble: last_error,
        allowances: rate_limits.collect(),
        pins: settings.pins.into_iter().map(pin).collect(),
        open: settings.open,
        ecr: settings.ecr.is_some(),
        ecr_region,
        ecr_endpoint,
    }
}

async fn list(State(api): State<Api>) -> ApiResult<Upstreams> {
    let stored = api.metadata.view().upstreams()?.into_iter();
    let upstreams = stored
        .map(|upstream| describe_upstream(&api, upstream))
        .collect();
    Ok(Json(Upstreams { upstreams }))
}

async fn show(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<types::Upstream> {
    let upstream = find(&api, &name)?;
    Ok(Json(describe_upstream(&api, upstream)))
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<UpstreamRequest>,
) -> ApiResult<types::Upstream> {
    let before = api.metadata.view().upstream(&name)?;
    let mut record = before.as_ref().map_or_else(
        || pb::UpstreamRecord {
            prefix: name.clone(),
            ..pb::UpstreamRecord::default()
        },
        |before| before.settings.clone(),
    );
    let sets_pins = request.pins.is_some();
    apply_request(&mut record, request)?;
    let mut updated =
        Upstream::from_record(&name, record).map_err(|error| ApiError::invalid(error, HINT))?;
    if let Some(registry) = &api.registry {
        let usable = registry.upstream_cache().check_settings(&updated);
        usable.map_err(|error| ApiError::invalid(error, HINT))?;
    }
    let (prefix, is_open) = (updated.prefix.clone(), updated.settings.open);
    let pushed = api.walk(move |view| view.pushed_under(&prefix)).await?;
    if let Some(repository) = pushed.filter(|_| !is_open) {
        let reason = format!(
            "{repository} contains pushed images, so it cannot become part of a pull-through cache"
        );
        return Err(ApiError::conflict(
            reason,
            "choose another prefix with `--prefix`",
        ));
    }
    let deadline = tokio::time::Instant::now() + REQUEST_BUDGET;
    let mut images = Vec::new();
    if let Some(before) = before.filter(|_| sets_pins) {
        for pinned in upstream_pins::pins_to_verify(&before, &updated) {
            let digests = upstream_pins::resolve(&api, &pinned, deadline).await?;
            images.push((pinned, digests));
        }
        if !images.is_empty() {
            // Do not overwrite changes that were made while waiting for the upstream.
            let mut current = find(&api, &name)?;
            if current.settings.pins != before.settings.pins {
                return Err(ApiError::conflict(
                    "another request changed the pins",
                    "run the command again",
                ));
            }
            current.settings.pins = std::mem::take(&mut updated.settings.pins);
            updated = current;
        }
    }
    let detail = format!("{} under {}", updated.settings.host, updated.prefix);
    let put = Command::PutUpstream(pb::PutUpstream {
        name: name.clone(),
        upstream: Some(updated.settings),
    });
    caller.commit("upstream-set", &name, detail, put).await?;
    for (pinned, digests) in images {
        upstream_pins::fetch(&api, &pinned, digests, deadline).await?;
    }
    let upstream = find(&api, &name)?;
    Ok(Json(describe_upstream(&api, upstream)))
}

/// Applies the fields that `request` sets to `record`.
fn apply_request(
    record: &mut pb::UpstreamRecord,
    request: UpstreamRequest,
) -> Result<(), ApiError> {
    let parse = |text: &str| parse_address(text).map_err(|error| ApiError::invalid(error, HINT));
    let request_host =
        |record: &pb::UpstreamRecord| parse_address(&record.address).ok().map(|(_, host)| host);
    let before = request_host(record);
    let registry = request.registry.as_deref().unwrap_or(&record.host);
    if registry.is_empty() {
        return Err(ApiError::invalid("a registry address is required", HINT));
    }
    let (address, host) = parse(registry)?;
    // Repeating the same registry name must not reset a custom address.
    let has_custom_address = record.host == host && before.as_ref() != Some(&host);
    record.address = match request.address.as_deref() {
        Some("") => address,
        Some(mirror) => parse(mirror)?.0,
        None if request.registry.is_none() || has_custom_address => {
            std::mem::take(&mut record.address)
        }
        None => address,
    };
    record.host = host;
    // Credentials are valid for one server and one purpose: an AWS secret key must never be sent
    // as a registry password.
    if request_host(record) != before || request.ecr.is_some_and(|ecr| ecr != record.ecr.is_some())
    {
        record.user.clear();
        record.password.clear();
        // Otherwise a new access key for a moved ECR upstream would be used as a registry password.
        if record.ecr.is_some() && request.ecr.is_none() {
            let hint = "set the credentials again with `--ecr true`, or pass `--ecr false`";
            return Err(ApiError::invalid(
                "changing the address of an ECR upstream resets its authentication",
                hint,
            ));
        }
        record.ecr = (request.ecr == Some(true)).then(pb::EcrAuth::default);
    }
    if request.ecr_region.is_some() || request.ecr_endpoint.is_some() {
        let Some(ecr) = &mut record.ecr else {
            return Err(ApiError::invalid(
                "an ECR region or endpoint requires ECR authentication",
                "add `--ecr true`",
            ));
        };
        update_field(&mut ecr.region, request.ecr_region);
        match request.ecr_endpoint.as_deref() {
            None => {}
            Some("") => ecr.endpoint.clear(),
            Some(endpoint) => ecr.endpoint = parse(endpoint)?.0,
        }
    }
    if let Some(user) = request.user {
        record.user = user;
        record.password = request.password.unwrap_or_default();
    }
    update_field(&mut record.prefix, request.prefix);
    update_field(&mut record.ca, request.ca);
    update_field(&mut record.mirrors, request.mirrors);
    update_field(&mut record.allow, request.allow);
    update_field(&mut record.needs_login, request.needs_login);
    update_field(&mut record.open, request.open);
    if let Some(seconds) = request.keep_seconds {
        record.keep_ms = seconds.saturating_mul(1000);
    }
    update_field(&mut record.most_bytes, request.max_bytes);
    if let Some(pins) = request.pins {
        let pin = |pin: UpstreamPin| pb::Pin {
            image: pin.image,
            platforms: pin.platforms,
        };
        record.pins = pins.into_iter().map(pin).collect();
    }
    if let Some(seconds) = request.tag_age_seconds {
        record.tag_age_ms = seconds.saturating_mul(1000);
    }
    Ok(())
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<UpstreamRemoved> {
    let prefix = find(&api, &name)?.prefix;
    let remove = Command::RemoveUpstream(pb::RemoveUpstream { name: name.clone() });
    caller.commit("upstream-remove", &name, "", remove).await?;
    Ok(Json(UpstreamRemoved { name, prefix }))
}

async fn test(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<UpstreamTest> {
    let upstream = find(&api, &name)?;
    let Some(registry) = &api.registry else {
        let hint = "use `--server` to connect to a data region";
        return Err(ApiError::conflict(
            "a witness does not connect to upstream registries",
            hint,
        ));
    };
    let error = registry
        .upstream_cache()
        .test_connection(&upstream)
        .await
        .err();
    Ok(Json(UpstreamTest { name, why: error }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn updated_record(
        mut record: pb::UpstreamRecord,
        request: &Value,
    ) -> Option<pb::UpstreamRecord> {
        let request = serde_json::from_value(request.clone()).unwrap();
        apply_request(&mut record, request).ok()?;
        Some(record)
    }

    #[test]
    fn never_uses_aws_secret_key_as_registry_password() {
        let add = json!({"registry": "a.example", "ecr": true, "user": "KEY", "password": "old"});
        let added = updated_record(pb::UpstreamRecord::default(), &add).unwrap();
        for (request, expected) in [
            (json!({"ecr": true}), Some((true, "old"))),
            (
                json!({"user": "KEY", "password": "new"}),
                Some((true, "new")),
            ),
            (json!({"ecr": false}), Some((false, ""))),
            (
                json!({"address": "b.example", "ecr": true}),
                Some((true, "")),
            ),
            (
                json!({"address": "b.example", "user": "KEY", "password": "new"}),
                None,
            ),
            (json!({"ecr": false, "ecr_region": "eu-west-1"}), None),
        ] {
            let record = updated_record(added.clone(), &request);
            let login = record
                .as_ref()
                .map(|record| (record.ecr.is_some(), record.password.as_str()));
            assert_eq!(login, expected, "{request}");
        }
    }
}
