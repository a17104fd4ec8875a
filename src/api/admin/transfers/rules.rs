//! Routes that manage replication rules, which are imports and exports that the cluster runs on a
//! schedule.

use axum::Json;
use axum::extract::{Path, State};

use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller, Route, route};
use crate::api::admin::configuration::{Edit, remote};
use crate::api::endpoints;
use crate::api::types::ReplicationSpec;
use crate::api::types::{
    Changed, ReplicationDirection, ReplicationRule, ReplicationRuleRequest, ReplicationRules,
};
use crate::jobs::replication::rule_status;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::transfer::parse_remote;

const HINT: &str = "see `roadstead replication add --help` for the available settings";

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListReplicationRules, _>(list),
        route::<endpoints::GetReplicationRule, _>(show),
        route::<endpoints::PutReplicationRule, _>(set).adds("replication rule", |view, name| {
            Ok(view.replication_rule(name)?.is_some())
        }),
        route::<endpoints::DeleteReplicationRule, _>(remove),
        route::<endpoints::RunReplicationRule, _>(run),
    ]
}

fn find(api: &Api, name: &str) -> Result<pb::ReplicationRuleRecord, ApiError> {
    api.metadata.view().replication_rule(name)?.ok_or_else(|| {
        let hint = "list the rules with `roadstead replication list`";
        ApiError::unknown(format!("replication rule {name:?} does not exist"), hint)
    })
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
    let mut edit = Edit::<ReplicationSpec>::open(&api, &caller, &name, None)?;
    let before = edit.old.clone();
    apply_request(&mut edit, request);
    let checked = edit.check(&api, HINT).await?;
    // Stale state cannot show that the request changes nothing.
    if before.as_ref() != Some(&checked.record) || !api.metadata.is_fresh() {
        let direction = if checked.record.is_export {
            "export to"
        } else {
            "import from"
        };
        let detail = format!("{direction} {}", remote(&checked.record));
        checked.commit(&api, &caller, &detail).await?;
    }
    let record = find(&api, &name)?;
    Ok(Json(describe(name, record, caller.now_ms())))
}

/// Applies the fields that `request` sets.
fn apply_request(edit: &mut Edit<ReplicationSpec>, request: ReplicationRuleRequest) {
    let spec = &mut edit.spec;
    let address = |remote: &str| parse_remote(remote).ok().map(|(address, _)| address);
    // Credentials are valid for one server, and must not follow a downgrade to HTTP.
    if request
        .remote
        .as_ref()
        .is_some_and(|new| address(new) != address(&spec.remote))
    {
        spec.user.clear();
    }
    // Either kind of schedule replaces the other.
    if request.every_seconds.is_some_and(|seconds| seconds > 0)
        || request.cron.as_ref().is_some_and(|cron| !cron.is_empty())
    {
        (spec.every, spec.cron) = Default::default();
    }
    edit.update(request);
    let spec = &mut edit.spec;
    for list in [
        &mut spec.only,
        &mut spec.except,
        &mut spec.labels,
        &mut spec.platforms,
        &mut spec.repositories,
    ] {
        list.retain(|item| !item.is_empty());
    }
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

    fn update(
        before: Option<pb::ReplicationSettings>,
        request: Value,
    ) -> Option<pb::ReplicationSettings> {
        Edit::simulate(before, |edit| {
            apply_request(edit, serde_json::from_value(request).unwrap());
            Ok(())
        })
    }

    #[test]
    fn password_stays_only_with_its_registry_and_user() {
        let add =
            json!({"direction": "import", "remote": "a.example", "user": "ann", "password": "old"});
        let added = update(None, add);
        for (request, password) in [
            (
                json!({"remote": "a.example/app", "user": "ann"}),
                Some("old"),
            ),
            (json!({"password": "new"}), Some("new")),
            (json!({"user": "bob"}), None),
            (json!({"remote": "b.example", "user": "ann"}), None),
            (json!({"remote": "http://a.example"}), Some("")),
        ] {
            let settings = update(added.clone(), request.clone());
            assert_eq!(
                settings.map(|settings| settings.password).as_deref(),
                password,
                "{request}"
            );
        }
    }

    #[test]
    fn new_schedule_replaces_the_other_kind() {
        let add = json!({"direction": "export", "remote": "a.example", "every_seconds": 60});
        let cron = update(update(None, add), json!({"cron": "@daily"})).unwrap();
        assert_eq!((cron.every_seconds, cron.cron.as_str()), (0, "@daily"));
        let interval = update(Some(cron), json!({"every_seconds": 5})).unwrap();
        assert_eq!((interval.every_seconds, interval.cron.as_str()), (5, ""));
    }
}
