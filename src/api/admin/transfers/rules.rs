//! Routes that manage replication rules, which are imports and exports that the cluster runs on a
//! schedule.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Body, Caller, Route, update_field,
};
use crate::api::types::{
    Changed, ReplicationDirection, ReplicationRule, ReplicationRuleRequest, ReplicationRules,
};
use crate::jobs::replication::rule_status;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::sync::check_rule_name;
use crate::transfer::{StoredRule, parse_remote};

const RULE_PATH: &str = "/api/v1/replication-rules/{name}";
const RUN_PATH: &str = "/api/v1/replication-rules/{name}/run";
const NAME_DESCRIPTION: &str = "Rule name";
const EXAMPLE_NAME: &str = "nightly";
const HINT: &str = "see `roadstead replication add --help` for the available settings";

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/api/v1/replication-rules",
            list,
            Access::GlobalAdmin("replication-list"),
        )
        .summary("List replication rules")
        .response::<ReplicationRules>(),
        Route::get(RULE_PATH, show, Access::GlobalAdmin("replication-show"))
            .summary("Get a replication rule")
            .response::<ReplicationRule>()
            .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME),
        Route::put(RULE_PATH, set, Access::GlobalAdmin("replication-set"))
            .summary("Add or update a replication rule")
            .response::<ReplicationRule>()
            .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME)
            .body::<ReplicationRuleRequest>()
            .errors(&[409]),
        Route::delete(RULE_PATH, remove, Access::GlobalAdmin("replication-remove"))
            .summary("Remove a replication rule and cancel its run")
            .response::<Changed>()
            .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME),
        Route::post(RUN_PATH, run, Access::GlobalAdmin("replication-run"))
            .summary("Request a run of a replication rule")
            .response::<Changed>()
            .path_param("name", NAME_DESCRIPTION, EXAMPLE_NAME),
    ]
}

fn find(api: &Api, name: &str) -> Result<pb::ReplicationRuleRecord, ApiError> {
    api.metadata.view().replication_rule(name)?.ok_or_else(|| {
        let hint = "list the rules with `roadstead replication list`";
        ApiError::unknown(format!("replication rule {name:?} does not exist"), hint)
    })
}

/// Returns the remote registry of a rule, with its path.
pub fn remote(settings: &pb::ReplicationSettings) -> String {
    let slash = if settings.path.is_empty() { "" } else { "/" };
    format!("{}{slash}{}", settings.address, settings.path)
}

fn describe(name: String, record: pb::ReplicationRuleRecord, now_ms: u64) -> ReplicationRule {
    let status = rule_status(&name, &record, now_ms);
    let settings = record.settings.unwrap_or_default();
    let text = |text: String| (!text.is_empty()).then_some(text);
    let number = |number: u64| (number > 0).then_some(number);
    ReplicationRule {
        name,
        direction: if settings.is_export {
            ReplicationDirection::Export
        } else {
            ReplicationDirection::Import
        },
        remote: remote(&settings),
        prefix: settings.prefix,
        only: settings.only,
        except: settings.except,
        labels: settings.labels,
        platforms: settings.platforms,
        repositories: settings.repositories,
        flatten: settings.flatten,
        bytes_per_second: number(settings.bytes_per_second),
        overwrite: settings.overwrite,
        only_new: settings.only_new,
        every_seconds: number(settings.every_seconds),
        cron: text(settings.cron),
        region: text(settings.region),
        paused: settings.paused,
        user: text(settings.user),
        ca: text(settings.ca),
        status,
    }
}

async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<ReplicationRules> {
    let stored = api.metadata.view().replication_rules()?.into_iter();
    let rules = stored
        .map(|(name, record)| describe(name, record, caller.now_ms()))
        .collect();
    Ok(Json(ReplicationRules { rules }))
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<ReplicationRule> {
    let record = find(&api, &name)?;
    Ok(Json(describe(name, record, caller.now_ms())))
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(request): Body<ReplicationRuleRequest>,
) -> ApiResult<ReplicationRule> {
    let invalid = |reason: String| ApiError::invalid(reason, HINT);
    check_rule_name(&name).map_err(invalid)?;
    let before = api.metadata.view().replication_rule(&name)?;
    let before = before.and_then(|record| record.settings);
    let settings = updated(before.clone(), request).map_err(invalid)?;
    StoredRule::new(&settings).map(drop).map_err(invalid)?;
    // A rule whose region was removed can still be changed.
    if before.as_ref().map(|old| &old.region) != Some(&settings.region) {
        check_region(&api, &settings.region)?;
    }
    // Stale state cannot show that the request changes nothing.
    if before.as_ref() != Some(&settings) || !api.metadata.is_fresh() {
        let direction = if settings.is_export {
            "export to"
        } else {
            "import from"
        };
        let detail = format!("{direction} {}", remote(&settings));
        let put = Command::PutReplicationRule(pb::PutReplicationRule {
            name: name.clone(),
            settings: Some(settings),
            at_ms: caller.now_ms(),
        });
        caller.commit("replication-set", &name, detail, put).await?;
    }
    let record = find(&api, &name)?;
    Ok(Json(describe(name, record, caller.now_ms())))
}

fn check_region(api: &Api, region: &str) -> Result<(), ApiError> {
    let mut nodes = api.metadata.view().nodes()?.into_iter();
    if region.is_empty() || nodes.any(|node| node.keeps_blobs() && node.region.as_str() == region) {
        return Ok(());
    }
    Err(ApiError::invalid(
        format!("{region:?} is not a data region of this cluster"),
        "list the regions with `roadstead region list`",
    ))
}

/// Returns the settings `before` with the fields that `request` sets.
fn updated(
    before: Option<pb::ReplicationSettings>,
    request: ReplicationRuleRequest,
) -> Result<pb::ReplicationSettings, String> {
    if before.is_none() && (request.direction.is_none() || request.remote.is_none()) {
        return Err("a new rule requires a direction and a remote registry".to_owned());
    }
    let mut settings = before.unwrap_or_default();
    if let Some(direction) = request.direction {
        settings.is_export = direction == ReplicationDirection::Export;
    }
    if let Some(remote) = &request.remote {
        let (address, path) = parse_remote(remote)?;
        // Credentials are valid for one server, and must not follow a downgrade to HTTP.
        if address != settings.address {
            settings.user.clear();
            settings.password.clear();
        }
        (settings.address, settings.path) = (address, path);
    }
    if let Some(user) = request.user.filter(|user| *user != settings.user) {
        settings.user = user;
        settings.password.clear();
    }
    update_field(&mut settings.password, request.password);
    let has_interval = request.every_seconds.is_some_and(|seconds| seconds > 0);
    let has_cron = request.cron.as_ref().is_some_and(|cron| !cron.is_empty());
    match (has_interval, has_cron) {
        (true, true) => return Err("a rule can have an interval or a cron schedule".to_owned()),
        (true, false) => settings.cron.clear(),
        (false, true) => settings.every_seconds = 0,
        (false, false) => {}
    }
    update_field(&mut settings.every_seconds, request.every_seconds);
    update_field(&mut settings.cron, request.cron);
    for (list, new) in [
        (&mut settings.only, request.only),
        (&mut settings.except, request.except),
        (&mut settings.labels, request.labels),
        (&mut settings.platforms, request.platforms),
        (&mut settings.repositories, request.repositories),
    ] {
        update_field(list, new);
        list.retain(|item| !item.is_empty());
    }
    if let Some(prefix) = request.prefix {
        prefix.trim_matches('/').clone_into(&mut settings.prefix);
    }
    update_field(&mut settings.flatten, request.flatten);
    update_field(&mut settings.bytes_per_second, request.bytes_per_second);
    update_field(&mut settings.overwrite, request.overwrite);
    update_field(&mut settings.only_new, request.only_new);
    update_field(&mut settings.region, request.region);
    update_field(&mut settings.paused, request.paused);
    update_field(&mut settings.ca, request.ca);
    Ok(settings)
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Changed> {
    let action = "replication-remove";
    find(&api, &name)?;
    let remove = Command::RemoveReplicationRule(pb::RemoveReplicationRule { name: name.clone() });
    let index = caller.commit(action, &name, "", remove).await?;
    Ok(Json(Changed { name, index }))
}

async fn run(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Changed> {
    find(&api, &name)?;
    let request = Command::RequestReplicationRun(pb::RequestReplicationRun {
        name: name.clone(),
        at_ms: caller.now_ms(),
    });
    let index = caller.commit("replication-run", &name, "", request).await?;
    Ok(Json(Changed { name, index }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn update(before: Option<pb::ReplicationSettings>, request: Value) -> pb::ReplicationSettings {
        updated(before, serde_json::from_value(request).unwrap()).unwrap()
    }

    #[test]
    fn password_stays_only_with_its_registry_and_user() {
        let add =
            json!({"direction": "import", "remote": "a.example", "user": "ann", "password": "old"});
        let added = update(None, add);
        for (request, password) in [
            (json!({"remote": "a.example/app", "user": "ann"}), "old"),
            (json!({"password": "new"}), "new"),
            (json!({"user": "bob"}), ""),
            (json!({"remote": "b.example", "user": "ann"}), ""),
            (json!({"remote": "http://a.example"}), ""),
        ] {
            let settings = update(Some(added.clone()), request.clone());
            assert_eq!(settings.password, password, "{request}");
        }
    }

    #[test]
    fn new_schedule_replaces_the_other_kind() {
        let add = json!({"direction": "export", "remote": "a.example", "every_seconds": 60});
        let cron = update(Some(update(None, add)), json!({"cron": "@daily"}));
        assert_eq!((cron.every_seconds, cron.cron.as_str()), (0, "@daily"));
        let interval = update(Some(cron), json!({"every_seconds": 5}));
        assert_eq!((interval.every_seconds, interval.cron.as_str()), (5, ""));
    }
}
