//! Routes that list, show, set and unset repository policies.
//!
//! A policy is a set of keys on a repository name prefix, and nested prefixes inherit it. Among the
//! keys, `ack` is the number of regions that must store a push before it is acknowledged,
//! `on-unmet` what happens if too few can, `copies` the number of replicas to maintain, and
//! `findings` the vulnerabilities that block a pull.
//!
//! A request is fully validated before it is proposed, so an invalid one changes nothing.

use std::collections::BTreeMap;
use std::io;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use futures_util::StreamExt;
use serde_json::Value;

use crate::api::admin::call::{
    Access, Api, ApiError, ApiResult, Caller, PREFIX_PARAM, PathParam, QueryParams, Route,
    milliseconds, parse_query,
};
use crate::api::admin::policy_preview;
use crate::api::types::{Policies, Policy, PolicyAt, PolicyChange, PolicyValue, PolicyValues};
use crate::model::access::Pattern;
use crate::model::policy::{Effective, Key, Prefix, Settings, Unsigned};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::scanner::Scanner;
use crate::state::View;
use crate::util::audit::Outcome;

const POLICY_PATH: &str = "/api/v1/policies/{*prefix}";

pub fn routes() -> Vec<Route> {
    vec![
        Route::get("/api/v1/policies", list, Access::Authenticated)
            .summary("List the policies set on each prefix")
            .response::<Policies>(),
        Route::get(POLICY_PATH, show, Access::PrefixAdmin)
            .summary("Get the effective policy of a prefix or repository")
            .response::<PolicyAt>()
            .path_param("prefix", PREFIX_PARAM, "team")
            .query_param(
                "set",
                "Preview the effect of setting `KEY=VALUE`; repeatable",
            )
            .query_param(
                "unset",
                "Preview the effect of unsetting this key; repeatable",
            ),
        Route::put(POLICY_PATH, set, Access::PrefixAdmin)
            .summary("Set policy keys on a prefix")
            .response::<PolicyChange>()
            .path_param("prefix", PREFIX_PARAM, "team")
            .body::<PolicyValues>(),
        Route::delete(POLICY_PATH, unset, Access::PrefixAdmin)
            .summary("Unset policy keys on a prefix")
            .response::<PolicyChange>()
            .path_param("prefix", PREFIX_PARAM, "team")
            .query_param("key", "Policy key to unset; repeatable"),
    ]
}

const HINT: &str = "see `roadstead policy set --help` for valid prefixes, keys and values";
const MAX_BODY_BYTES: usize = 16 << 10;

fn invalid(message: impl ToString) -> ApiError {
    ApiError::invalid(message, HINT)
}

fn parse_prefix(path: PathParam) -> Result<Prefix, ApiError> {
    let Path(text) = path.map_err(|error| invalid(error.body_text()))?;
    Prefix::from_input(&text).map_err(invalid)
}

async fn read_body(body: Body) -> Result<Vec<u8>, ApiError> {
    let mut bytes = Vec::new();
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk =
            chunk.map_err(|error| invalid(format!("failed to read the request body: {error}")))?;
        if bytes.len() + chunk.len() > MAX_BODY_BYTES {
            let message = format!("the request body exceeds {MAX_BODY_BYTES} bytes");
            return Err(invalid(message));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Parses a JSON object of policy keys and values. Numbers may also be given as strings.
fn parse_settings(body: &[u8]) -> Result<Settings, ApiError> {
    let parsed: BTreeMap<String, Value> = serde_json::from_slice(body).map_err(|error| {
        invalid(format!(
            "the request body must be a JSON object of policy keys and values: {error}"
        ))
    })?;
    let mut settings = Settings::default();
    for (key, value) in parsed {
        let key: Key = key.parse().map_err(invalid)?;
        let value = match value {
            Value::String(text) => text,
            Value::Number(_) | Value::Bool(_) => value.to_string(),
            _ => {
                return Err(invalid(format!(
                    "the value of {key} must be a single string, number or boolean"
                )));
            }
        };
        settings.set(key, &value).map_err(invalid)?;
    }
    if settings.is_empty() {
        return Err(invalid("specify at least one policy key"));
    }
    Ok(settings)
}

/// Converts a policy value to JSON: a number for numeric keys, and otherwise a string.
fn value(key: Key, text: &str) -> Value {
    match key {
        Key::Ack | Key::Copies | Key::QuotaTags if text != "none" => {
            text.parse().map_or(Value::Null, |n: u32| n.into())
        }
        Key::Ack
        | Key::Copies
        | Key::QuotaTags
        | Key::Sparse
        | Key::Immutable
        | Key::Visibility
        | Key::Regions
        | Key::OnUnmet
        | Key::TagReads
        | Key::Untagged
        | Key::MinAge
        | Key::SignedBy
        | Key::Keep
        | Key::Bin
        | Key::Quota
        | Key::Scanners
        | Key::Findings
        | Key::Excepted
        | Key::Unsigned
        | Key::Delegate => text.into(),
    }
}

fn settings_json(settings: &Settings) -> BTreeMap<String, Value> {
    let entry = |key: Key| Some((key.to_string(), value(key, &settings.get(key)?)));
    Key::all().filter_map(entry).collect()
}

fn effective_json(policy: &Effective) -> BTreeMap<String, PolicyValue> {
    let entry = |(key, text, from): (Key, String, Option<&str>)| {
        let from = from.map(str::to_owned);
        let value = value(key, &text);
        (key.to_string(), PolicyValue { value, from })
    };
    policy.entries().into_iter().map(entry).collect()
}

/// Requires the admin permission on the repositories under `prefix`.
fn require_prefix_admin(caller: &Caller, prefix: &Prefix, action: &str) -> Result<(), ApiError> {
    caller.require_admin(&Pattern::from(prefix), action)
}

/// The source of a caller's permission to change policy keys.
enum Permission {
    Grant,
    /// The `delegate` policy, which the state machine must check again.
    Delegation,
}

/// Checks that the caller may change `keys`. The admin of a prefix may change its visibility, and
/// its retention if that is delegated. The other keys affect durability or security, and require
/// `*:admin`.
fn authorize_change(
    view: &View,
    caller: &Caller,
    prefix: &Prefix,
    keys: &[Key],
    action: &str,
) -> Result<Permission, ApiError> {
    if keys.iter().all(|key| *key == Key::Visibility) {
        require_prefix_admin(caller, prefix, action)?;
        return Ok(Permission::Grant);
    }
    if caller.is_global_admin() || !caller.is_admin_of(&Pattern::from(prefix)) {
        caller.require_global_admin(action)?;
        return Ok(Permission::Grant);
    }
    if let Some(refused) = view.check_delegation(prefix, keys)? {
        let event = caller.event(action, prefix, Outcome::Denied);
        caller.audit(event.with_detail(&refused.message));
        return Err(ApiError::from_rejection(&refused));
    }
    Ok(Permission::Delegation)
}

/// Returns the keys that the caller, an admin of `prefix`, may change there.
fn editable_keys(view: &View, caller: &Caller, prefix: &Prefix) -> io::Result<Vec<String>> {
    let mut editable = Vec::new();
    for key in Key::all() {
        if caller.is_global_admin() || view.check_delegation(prefix, &[key])?.is_none() {
            editable.push(key.to_string());
        }
    }
    Ok(editable)
}

async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<Policies> {
    let lookup = |view: &View| Ok((view.policy_defaults()?, view.policies()?));
    let result = api.metadata.read(lookup).await?;
    let (defaults, mut stored) = result.value;
    let defaults = effective_json(&Effective::from(defaults));
    let policy = |(prefix, settings): (String, Settings)| Policy {
        prefix,
        set: settings_json(&settings),
    };
    stored.retain(|(prefix, _)| {
        let prefix = prefix.parse::<Prefix>();
        prefix.is_ok_and(|prefix| caller.is_admin_of(&Pattern::from(&prefix)))
    });
    Ok(Json(Policies {
        defaults: defaults.into_iter().map(|(k, v)| (k, v.value)).collect(),
        policies: stored.into_iter().map(policy).collect(),
        staleness_ms: result.staleness.map(milliseconds),
    }))
}

/// Previews the change in `query`, if there is one. This is part of a GET because a node of an
/// earlier release would ignore a dry-run parameter on a PUT, and apply the change.
async fn preview(
    api: &Api,
    prefix: &Prefix,
    before: &Settings,
    query: Vec<(String, String)>,
) -> Result<Option<PolicyChange>, ApiError> {
    let (mut keys, mut after) = (Vec::new(), before.clone());
    for (name, text) in &query {
        let (key, value) = match (name.as_str(), text.split_once('=')) {
            ("set", Some((key, value))) => (key, Some(value)),
            ("set", None) => return Err(invalid(format!("{text:?} is not KEY=VALUE"))),
            ("unset", _) => (text.as_str(), None),
            _ => continue,
        };
        let key: Key = key.parse().map_err(invalid)?;
        match value {
            Some(value) => after.set(key, value).map_err(invalid)?,
            None => after.unset(key),
        }
        keys.push(key);
    }
    if keys.is_empty() {
        return Ok(None);
    }
    if let Some(refused) = api.metadata.view().check_policy(prefix, &after)? {
        return Err(ApiError::from_rejection(&refused));
    }
    describe_change(api, prefix, &keys, before, &after)
        .await
        .map(Some)
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    query: QueryParams<Vec<(String, String)>>,
) -> ApiResult<PolicyAt> {
    let prefix = parse_prefix(path)?;
    require_prefix_admin(&caller, &prefix, "policy-show")?;
    let lookup = |view: &View| Ok((view.policy_set(&prefix)?, view.policy(&prefix)?));
    let result = api.metadata.read(lookup).await?;
    let (set, policy) = result.value;
    let editable_keys = editable_keys(&api.metadata.view(), &caller, &prefix)?;
    Ok(Json(PolicyAt {
        editable_keys,
        preview: preview(&api, &prefix, &set, parse_query(query, HINT)?).await?,
        prefix: prefix.to_string(),
        set: settings_json(&set),
        effective: effective_json(&policy),
        staleness_ms: result.staleness.map(milliseconds),
    }))
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    body: Body,
) -> ApiResult<PolicyChange> {
    let prefix = parse_prefix(path)?;
    let changes = parse_settings(&read_body(body).await?)?;
    let keys = Key::all().filter(|key| changes.get(*key).is_some());
    let keys: Vec<Key> = keys.collect();
    let view = api.metadata.view();
    let permission = authorize_change(&view, &caller, &prefix, &keys, "policy-set")?;
    let detail = keys
        .iter()
        .filter_map(|key| Some(format!("{key}={}", changes.get(*key)?)));
    let detail: Vec<String> = detail.collect();
    let set = Some(pb::PolicyRecord::from(&changes));
    let command = match permission {
        Permission::Grant => Command::SetPolicy(pb::SetPolicy {
            prefix: prefix.to_string(),
            set,
        }),
        Permission::Delegation => Command::ChangeDelegatedPolicy(pb::ChangeDelegatedPolicy {
            prefix: prefix.to_string(),
            set,
            unset: Vec::new(),
            authority: Some(caller.authority()),
        }),
    };
    let before = view.policy_set(&prefix)?;
    caller
        .commit("policy-set", &prefix, detail.join(" "), command)
        .await?;
    change_response(&api, &prefix, &keys, &before).await
}

async fn unset(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    query: QueryParams<Vec<(String, String)>>,
) -> ApiResult<PolicyChange> {
    let prefix = parse_prefix(path)?;
    let mut keys: Vec<Key> = Vec::new();
    for (name, value) in parse_query(query, HINT)? {
        if name != "key" {
            return Err(invalid(format!(
                "unknown query parameter {name:?}; specify keys with `?key=`"
            )));
        }
        keys.push(value.parse().map_err(invalid)?);
    }
    if keys.is_empty() {
        return Err(invalid("specify at least one policy key"));
    }
    let view = api.metadata.view();
    let permission = authorize_change(&view, &caller, &prefix, &keys, "policy-unset")?;
    let key_names: Vec<String> = keys.iter().map(Key::to_string).collect();
    let detail = key_names.join(" ");
    let command = match permission {
        Permission::Grant => Command::UnsetPolicy(pb::UnsetPolicy {
            prefix: prefix.to_string(),
            keys: key_names,
        }),
        Permission::Delegation => Command::ChangeDelegatedPolicy(pb::ChangeDelegatedPolicy {
            prefix: prefix.to_string(),
            set: None,
            unset: key_names,
            authority: Some(caller.authority()),
        }),
    };
    let before = view.policy_set(&prefix)?;
    caller
        .commit("policy-unset", &prefix, detail, command)
        .await?;
    change_response(&api, &prefix, &keys, &before).await
}

/// Builds the response to a committed change. Unlike a preview, it does not list each deletion.
async fn change_response(
    api: &Api,
    prefix: &Prefix,
    keys: &[Key],
    before: &Settings,
) -> ApiResult<PolicyChange> {
    let after = api.metadata.view().policy_set(prefix)?;
    let mut change = describe_change(api, prefix, keys, before, &after).await?;
    if let Some(deletions) = &mut change.deletions {
        deletions.items.clear();
    }
    Ok(Json(change))
}

/// Describes a change of `keys` from `before` to `after`, with its warnings and deletions.
async fn describe_change(
    api: &Api,
    prefix: &Prefix,
    keys: &[Key],
    before: &Settings,
    after: &Settings,
) -> Result<PolicyChange, ApiError> {
    let view = api.metadata.view();
    let policy = view.policy_with(prefix, (prefix, after))?;
    let mut warnings = value_warnings(keys, &policy, &view)?;
    warnings.extend(override_warnings(prefix, keys, &view)?);
    let now_ms = api.metadata.wall_ms();
    warnings.extend(pull_policy_warnings(&view, prefix, keys, after, now_ms)?);
    let deletions = policy_preview::deletions(api, prefix, keys, before, after, &mut warnings);
    Ok(PolicyChange {
        deletions: deletions.await?,
        prefix: prefix.to_string(),
        before: settings_json(before),
        set: settings_json(after),
        effective: effective_json(&policy),
        warnings,
    })
}

/// Warns about effects of changing `keys` that the operator may not intend.
pub fn value_warnings(keys: &[Key], policy: &Effective, view: &View) -> io::Result<Vec<String>> {
    let mut warnings = Vec::new();
    let (ack, copies) = (policy.ack.value, policy.copies.value);
    let data_regions = view.regions_with_blobs()?;
    let regions = data_regions
        .iter()
        .filter(|r| policy.regions.value.has(r))
        .count();
    let is_changed = |key| keys.contains(&key);
    if is_changed(Key::Ack) || is_changed(Key::Copies) {
        if copies < ack {
            warnings.push(format!(
                "copies={copies} is below ack={ack}: a push waits for {ack} regions, but the \
                 cluster maintains only {copies} replica(s) afterward"
            ));
        }
        if data_regions.len() > 1 && (ack == 1 || copies == 1) {
            warnings.push(format!(
                "with ack={ack} and copies={copies}, acknowledged images can be lost if one region is lost"
            ));
        }
    }
    for (key, number) in [(Key::Ack, ack), (Key::Copies, copies)] {
        if is_changed(key) && number as usize > regions {
            warnings.push(format!(
                "{key}={number} exceeds the number of regions that can store these blobs; the \
                 effective value is {regions} until more regions join"
            ));
        }
    }
    if is_changed(Key::OnUnmet) && policy.accept_unmet.value {
        warnings.push(
            "on-unmet=accept: if no other region is reachable, a push is acknowledged with a \
             single replica and is lost if that region is lost"
                .to_owned(),
        );
    }
    if is_changed(Key::Untagged) && policy.untagged_days.value > 0 {
        warnings.push(
            "untagged images are deleted even if clients pull them by digest; `roadstead repo \
             untagged REPOSITORY` lists them with their expiration times"
                .to_owned(),
        );
    }
    Ok(warnings)
}

/// Warns about the nested prefixes that override `keys`.
fn override_warnings(prefix: &Prefix, keys: &[Key], view: &View) -> io::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for (other, settings) in view.policies()? {
        let is_below = match prefix {
            Prefix::All => other != crate::model::policy::ALL,
            Prefix::Under(name) => {
                let rest = other.strip_prefix(name.as_str());
                rest.is_some_and(|rest| rest.starts_with('/'))
            }
        };
        let overrides = keys
            .iter()
            .filter_map(|key| Some((key, settings.get(*key)?)));
        for (key, value) in overrides.filter(|_| is_below) {
            warnings.push(format!("{other} overrides this setting with {key}={value}"));
        }
    }
    Ok(warnings)
}

/// Warns about pull policies that cannot work once `prefix` has the settings `after`.
pub fn pull_policy_warnings(
    view: &View,
    prefix: &Prefix,
    keys: &[Key],
    after: &Settings,
    now_ms: u64,
) -> io::Result<Vec<String>> {
    const MAX_NAMES: usize = 10;
    let mut warnings = Vec::new();
    if keys.contains(&Key::Unsigned) || keys.contains(&Key::SignedBy) {
        // A nested prefix may inherit its `signed-by` key from this prefix.
        let others = view.policies()?.into_iter();
        let others = others.filter(|(_, settings)| settings.unsigned.is_some());
        let others = others.filter_map(|(other, _)| other.parse::<Prefix>().ok());
        let below =
            others.filter(|other| other.ancestors().skip(1).any(|up| up == prefix.as_str()));
        for affected in std::iter::once(prefix.clone()).chain(below) {
            let policy = view.policy_with(&affected, (prefix, after))?;
            if policy.unsigned.value != Unsigned::Allow && !policy.checks_signatures() {
                warnings.push(format!(
                    "unsigned={} has no effect for {affected} without a trusted key, so unsigned \
                     images can be pulled; set signed-by=@FILE",
                    policy.unsigned.value.as_str()
                ));
            }
        }
    }
    let policy = view.policy_with(prefix, (prefix, after))?;
    let covers = |scanner: &Scanner| prefix.ancestors().any(|up| up == scanner.settings.prefix);
    if keys.contains(&Key::Findings)
        && policy.findings.value.from.is_some()
        && !view.scanners()?.iter().any(covers)
    {
        warnings.push(format!(
            "no scanner covers all of {prefix}, and an image without a scan result violates \
             findings={}; add a scanner with `roadstead scanner add`",
            policy.findings.value
        ));
    }
    if keys.contains(&Key::Scanners) {
        let mut ignored = Vec::new();
        for account in view.accounts()? {
            if ignored.len() < MAX_NAMES
                && policy.scanners.value.has(account.name.as_str())
                && !view.is_admin_issued(&account, now_ms)?
            {
                ignored.push(account.name.to_string());
            }
        }
        if !ignored.is_empty() {
            warnings.push(format!(
                "scanners does not exempt {} from the pull policies: list a robot account that \
                 was created with `*:admin`",
                ignored.join(", ")
            ));
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_body_with_any_invalid_setting() {
        let settings = parse_settings(br#"{"ack": 1, "copies": "2", "immutable": true}"#);
        let settings = settings.ok().unwrap();
        let json = serde_json::json!(settings_json(&settings));
        assert_eq!(
            json,
            serde_json::json!({"ack": 1, "copies": 2, "immutable": "true"})
        );
        for bad in [
            "",
            "[]",
            "{}",
            "null",
            r#"{"ack": 1.5}"#,
            r#"{"ack": 0}"#,
            r#"{"ack": null}"#,
            r#"{"ack": [1]}"#,
            r#"{"ack": 1, "acks": 1}"#,
            r#"{"sparse": true}"#,
        ] {
            assert!(parse_settings(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
