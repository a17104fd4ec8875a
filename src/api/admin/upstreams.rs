//! Routes that configure and test the upstream registries of the pull-through cache.
//!
//! An upstream's images are cached under a local repository prefix. Its `pins` are tags that stay
//! fully cached, and an `open` upstream also accepts pushes under that prefix.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Body, Caller, QueryParams, Route, data_nodes, node_statuses,
    parse_query, route,
};
use crate::api::admin::configuration::{Edit, respond};
use crate::api::admin::upstream_pins;
use crate::api::endpoints;
use crate::api::types;
use crate::api::types::{
    Allowance, UpstreamErrors, UpstreamPin, UpstreamRemoved, UpstreamRequest, UpstreamTest,
    UpstreamTestQuery, Upstreams,
};
use crate::api::types::{UpstreamSpec, WithEffects};
use crate::model::oci::ImageName;
use crate::model::proto::peer::v1::NodeStatusResponse;
use crate::model::proto::state::v1 as pb;
use crate::model::upstream::{EcrApi, RemoteName, StepResult, Upstream, parse_address};
use crate::transfer::reference::{parse_runtime_reference, split_host};
use crate::util::budget::REQUEST_BUDGET;

/// How long the figure of a rate limit is shown if the upstream states no window.
const DEFAULT_WINDOW_SECONDS: u64 = 3600;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListUpstreams, _>(list),
        route::<endpoints::GetUpstream, _>(show),
        route::<endpoints::PutUpstream, _>(set)
            .adds("upstream", |view, name| Ok(view.upstream(name)?.is_some())),
        route::<endpoints::DeleteUpstream, _>(remove),
        route::<endpoints::PreviewUpstreamRemoval, _>(preview_removal),
        route::<endpoints::TestUpstream, _>(test),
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

fn describe_upstream(api: &Api, upstream: Upstream) -> std::io::Result<types::Upstream> {
    let running = api.metadata.view().running_cache(&upstream.name)?;
    let token_hosts = api.metadata.view().token_hosts(&upstream.name)?;
    let acr = api.metadata.view().uses_acr_login(&upstream.name)?;
    let registry = api.registry.as_ref();
    let last_error = registry.and_then(|registry| registry.upstream_cache().last_error(&upstream));
    let settings = upstream.settings;
    let ecr = EcrApi::of(&settings).ok().flatten();
    let (ecr_region, ecr_endpoint) = ecr.map(|api| (api.region, api.endpoint)).unzip();
    // The upstream's rate limit for each region: `left` of `most` requests remain in the window.
    let rate_limits = settings.allowances.into_iter().filter(|limit| {
        let window_s = Some(limit.window_s)
            .filter(|it| *it > 0)
            .unwrap_or(DEFAULT_WINDOW_SECONDS);
        api.metadata.wall_ms().saturating_sub(limit.at_ms) / 1000 < window_s
    });
    let rate_limits = rate_limits.map(|limit| Allowance {
        region: limit.region,
        left: limit.left,
        most: limit.most,
        window_seconds: limit.window_s,
        at_ms: limit.at_ms,
    });
    Ok(types::Upstream {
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
        running,
        token_hosts,
        acr,
    })
}

/// Returns the errors in a node's status by upstream name, unless it has errors without names, as
/// release 0.8.0 reports them.
fn named_errors(status: &NodeStatusResponse) -> Option<BTreeMap<String, String>> {
    let is_known = !status.upstream_errors.is_empty() || status.upstream_troubles.is_empty();
    is_known.then(|| status.upstream_errors.clone())
}

async fn errors_by_region(api: &Api) -> Result<Vec<UpstreamErrors>, ApiError> {
    let nodes = data_nodes(api, None)?;
    let ids = Vec::from_iter(nodes.iter().map(|node| node.id));
    let statuses = node_statuses(api, &ids).await?;
    let regions = nodes.iter().map(|node| UpstreamErrors {
        region: node.region.to_string(),
        errors: statuses.get(&node.id).and_then(named_errors),
    });
    Ok(regions.collect())
}

async fn list(State(api): State<Api>) -> ApiResult<Upstreams> {
    let stored = api.metadata.view().upstreams()?.into_iter();
    let upstreams: Vec<types::Upstream> = stored
        .map(|upstream| describe_upstream(&api, upstream))
        .collect::<Result<_, _>>()?;
    let regions = match upstreams.is_empty() {
        true => Vec::new(),
        false => errors_by_region(&api).await?,
    };
    Ok(Json(Upstreams { upstreams, regions }))
}

async fn show(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<types::Upstream> {
    let upstream = find(&api, &name)?;
    Ok(Json(describe_upstream(&api, upstream)?))
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<UpstreamRequest>,
) -> ApiResult<WithEffects<types::Upstream>> {
    let (before, pins) = (api.metadata.view().upstream(&name)?, request.pins.clone());
    let mut edit = Edit::<UpstreamSpec>::open(&api, &caller, &name, None)?;
    apply_request(&mut edit, request)?;
    let mut checked = edit.check(&api, HINT).await?;
    let deadline = tokio::time::Instant::now() + REQUEST_BUDGET;
    let mut images = Vec::new();
    if let (Some(before), Some(pins)) = (before, pins) {
        let updated = Upstream::from_record(&name, checked.record.record.clone());
        let updated = updated.map_err(|error| ApiError::invalid(error, HINT))?;
        for pinned in upstream_pins::pins_to_verify(&before, &updated) {
            let digests = upstream_pins::resolve(&api, &pinned, deadline).await?;
            images.push((pinned, digests));
        }
        if !images.is_empty() {
            // Do not overwrite changes that were made while waiting for the upstream.
            let mut edit = Edit::<UpstreamSpec>::open(&api, &caller, &name, None)?;
            if find(&api, &name)?.settings.pins != before.settings.pins {
                return Err(ApiError::conflict(
                    "another request changed the pins",
                    "run the command again",
                ));
            }
            edit.spec.pins = pins;
            checked = edit.check(&api, HINT).await?;
        }
    }
    let (record, token_hosts) = (&checked.record.record, &checked.record.token_hosts);
    let mut detail = format!("{} under {}", record.host, record.prefix);
    if checked.record.acr {
        detail += ", with the nodes' Azure identities";
    }
    // These hosts receive the upstream's password.
    if !token_hosts.is_empty() {
        detail = format!("{detail}, token hosts {}", token_hosts.join(" "));
    }
    let effects = checked.commit(&api, &caller, &detail).await?;
    for (pinned, digests) in images {
        upstream_pins::fetch(&api, &pinned, digests, deadline).await?;
    }
    respond(describe_upstream(&api, find(&api, &name)?)?, effects)
}

/// Applies the fields that `request` sets.
fn apply_request(
    edit: &mut Edit<UpstreamSpec>,
    mut request: UpstreamRequest,
) -> Result<(), ApiError> {
    // A password is set only together with its user.
    let password = request.password.take().unwrap_or_default();
    request.password = request.user.is_some().then_some(password);
    let spec = &mut edit.spec;
    let host = |text: &str| parse_address(text).ok().map(|(_, host)| host);
    let server = |spec: &UpstreamSpec| host(spec.address.as_ref().unwrap_or(&spec.registry));
    let before = server(spec);
    // Repeating the same registry name must not reset a custom address.
    if let Some(registry) = &request.registry
        && (host(registry) != host(&spec.registry) || before == host(registry))
    {
        spec.address = None;
    }
    edit.update(UpstreamRequest {
        registry: request.registry.take(),
        address: request.address.take(),
        ..UpstreamRequest::default()
    });
    let spec = &mut edit.spec;
    // Credentials are valid for one server and one purpose: an AWS secret key must never be sent
    // as a registry password.
    let is_moved = server(spec) != before;
    if is_moved && spec.acr && request.acr.is_none() {
        return Err(ApiError::invalid(
            "changing the address of an ACR upstream resets its authentication",
            "pass `--acr true` again, or `--acr false`",
        ));
    }
    if request.acr.is_some_and(|acr| acr != spec.acr) {
        spec.user.clear();
        spec.token_hosts.clear();
    }
    if is_moved || request.ecr.is_some_and(|ecr| ecr != spec.ecr) {
        // Otherwise a new access key for a moved ECR upstream would be used as a registry password.
        if spec.ecr && request.ecr.is_none() {
            let hint = "set the credentials again with `--ecr true`, or pass `--ecr false`";
            return Err(ApiError::invalid(
                "changing the address of an ECR upstream resets its authentication",
                hint,
            ));
        }
        (spec.user, spec.ecr_region, spec.ecr_endpoint) = Default::default();
        spec.token_hosts.clear();
        spec.ecr = request.ecr == Some(true);
    }
    // Anonymous fetches were allowed for one server's images, or only for some of them.
    let lifts_allow = !spec.allow.is_empty() && request.allow.as_ref().is_some_and(Vec::is_empty);
    if is_moved || lifts_allow {
        spec.needs_login.take_if(|needs_login| !*needs_login);
    }
    edit.update(request);
    Ok(())
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<WithEffects<UpstreamRemoved>> {
    let prefix = find(&api, &name)?.prefix;
    let edit = Edit::<UpstreamSpec>::open(&api, &caller, &name, None)?;
    let (_, effects) = edit.remove(&api, &caller).await?;
    respond(UpstreamRemoved { name, prefix }, effects)
}

async fn preview_removal(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<WithEffects<UpstreamRemoved>> {
    let prefix = find(&api, &name)?.prefix;
    let edit = Edit::<UpstreamSpec>::open(&api, &caller, &name, None)?;
    let effects = edit.preview_removal(&api, &caller).await?;
    respond(UpstreamRemoved { name, prefix }, effects)
}

/// Parses the image of a test: a name with the upstream's prefix, or a reference with its host.
fn image_to_test(upstream: &Upstream, text: &str) -> Result<ImageName, ApiError> {
    let local = parse_runtime_reference(text).and_then(|(host, image)| {
        let remote = match split_host(text).0 {
            Some(_) if upstream.serves_host(host) => RemoteName::from_reference(&image.repository),
            _ => upstream.source_of(&image.repository)?,
        };
        let repository = upstream.cache_of(&remote)?;
        Some(ImageName {
            repository,
            ..image
        })
    });
    local.ok_or_else(|| {
        let (name, prefix, host) = (&upstream.name, &upstream.prefix, &upstream.settings.host);
        ApiError::invalid(
            format!("{text:?} is not an image of upstream {name}"),
            &format!("write it as {prefix}/REPOSITORY:TAG or {host}/REPOSITORY:TAG"),
        )
    })
}

async fn test(
    State(api): State<Api>,
    Path(name): Path<String>,
    params: QueryParams<UpstreamTestQuery>,
) -> ApiResult<UpstreamTest> {
    let upstream = find(&api, &name)?;
    let UpstreamTestQuery { image } = parse_query(params, "see `roadstead upstream test --help`")?;
    let image = image.map(|it| image_to_test(&upstream, &it)).transpose()?;
    let Some(registry) = &api.registry else {
        let hint = "use `--server` to connect to a data region";
        return Err(ApiError::conflict(
            "a witness does not connect to upstream registries",
            hint,
        ));
    };
    let steps = Box::pin(registry.upstream_cache().test_pull(&upstream, image)).await;
    let steps = steps.map_err(|error| ApiError::service_unavailable(error.to_string(), HINT))?;
    let failed = steps.iter().find(|it| it.result == StepResult::Failed);
    let why = failed.map(|it| it.detail.clone());
    Ok(Json(UpstreamTest { name, why, steps }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::api::admin::configuration::integrations::StoredUpstream;

    fn updated_record(
        record: Option<pb::UpstreamRecord>,
        request: &Value,
    ) -> Option<pb::UpstreamRecord> {
        let stored = record.map(|record| StoredUpstream {
            record,
            ..StoredUpstream::default()
        });
        let updated = Edit::simulate(stored, |edit| {
            apply_request(edit, serde_json::from_value(request.clone()).unwrap())
        });
        updated.map(|it| it.record)
    }

    #[test]
    fn errors_without_upstream_names_are_unknown() {
        let mut status = NodeStatusResponse::default();
        assert_eq!(named_errors(&status), Some(BTreeMap::new()));
        status.upstream_troubles = vec!["timeout".to_owned()];
        assert_eq!(named_errors(&status), None);
        status.upstream_errors = BTreeMap::from([("hub".to_owned(), "timeout".to_owned())]);
        assert_eq!(named_errors(&status).unwrap()["hub"], "timeout");
    }

    #[test]
    fn credentials_imply_a_login_unless_the_operator_chooses_otherwise() {
        let login = json!({"user": "ann", "password": "secret"});
        let ecr = json!({"ecr": true, "registry": "123456789012.dkr.ecr.eu-west-1.amazonaws.com"});
        let lend = json!({"needs_login": false});
        let moved = json!({"address": "b.example", "user": "ann", "password": "secret"});
        let [limit, lift] = [json!({"allow": ["library/*"]}), json!({"allow": []})];
        for (requests, expected) in [
            (vec![], false),
            (vec![&login], true),
            (vec![&ecr], true),
            (vec![&limit, &login], true),
            (vec![&login, &json!({"user": ""})], false),
            (vec![&login, &lend, &login, &limit], false),
            (vec![&login, &lend, &moved], true),
            (vec![&login, &lend, &limit, &lift], true),
        ] {
            let mut record = updated_record(None, &json!({"registry": "a.example"}));
            for request in &requests {
                record = updated_record(record, request);
            }
            assert_eq!(record.unwrap().needs_login, expected, "{requests:?}");
        }
    }

    #[test]
    fn never_uses_aws_secret_key_as_registry_password() {
        let add = json!({"registry": "a.example", "ecr": true, "ecr_region": "eu-west-1", "user": "KEY", "password": "old"});
        let added = updated_record(None, &add).unwrap();
        for (request, expected) in [
            (json!({"ecr": true}), Some((true, "old"))),
            (
                json!({"user": "KEY", "password": "new"}),
                Some((true, "new")),
            ),
            (json!({"ecr": false}), Some((false, ""))),
            (
                json!({"address": "b.example", "ecr": true, "ecr_region": "eu-west-1"}),
                None,
            ),
            (
                json!({"address": "b.example", "user": "KEY", "password": "new"}),
                None,
            ),
            (json!({"ecr": false, "ecr_region": "eu-west-1"}), None),
        ] {
            let record = updated_record(Some(added.clone()), &request);
            let login = record
                .as_ref()
                .map(|record| (record.ecr.is_some(), record.password.as_str()));
            assert_eq!(login, expected, "{request}");
        }
    }
}
