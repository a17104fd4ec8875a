//! Routes that list, show, set and unset repository policies.
//!
//! A policy is a set of keys on a repository name prefix, and nested prefixes inherit it. Among the
//! keys, `ack` is the number of regions that must store a push before it is acknowledged,
//! `on-unmet` what happens if too few can, `copies` the number of replicas to maintain, and
//! `findings` the vulnerabilities that block a pull.
//!
//! A request is fully validated before it is proposed, so an invalid one changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{FromRequestParts, Path, State};
use axum::http::Uri;
use axum::http::request::Parts;
use serde_json::Value;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, Input, PathParam, Route, UnreadBody, route,
};
use crate::api::admin::configuration::{check_new_values, policy_step};
use crate::api::admin::effects::Transition;
use crate::api::endpoints;
use crate::api::types::{Policies, Policy, PolicyAt, PolicyChange, PolicyValue, PolicyValues};
use crate::audit::Outcome;
use crate::consensus;
use crate::model::access::Pattern;
use crate::model::policy::{Effective, Key, Prefix, Settings};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::state::View;
use crate::state::machine::configuration::command_of;
use crate::state::machine::version;
use crate::state::policy_keys::{AnyKey, FURTHER_KEYS, FurtherKey, Storage};
use crate::util::budget::Budget;
use crate::util::clock::milliseconds;

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListPolicies, _>(list),
        route::<endpoints::GetPolicy, _>(show),
        route::<endpoints::SetPolicy, _>(set),
        route::<endpoints::UnsetPolicy, _>(unset),
    ]
}

const HINT: &str = "see `roadstead policy set --help` for valid prefixes, keys and values";
const MAX_BODY_BYTES: usize = 16 << 10;
/// Of the cluster's 1000 policies, prefix administrators can fill this many.
const MAX_DELEGATED_POLICIES: usize = 900;
const MAX_TEAM_POLICIES: usize = 300;

fn invalid(message: impl ToString) -> ApiError {
    ApiError::invalid(message, HINT)
}

fn parse_prefix(path: PathParam) -> Result<Prefix, ApiError> {
    let Path(text) = path.map_err(|error| invalid(error.body_text()))?;
    Prefix::from_input(&text).map_err(invalid)
}

async fn read_body(body: Body) -> Result<Bytes, ApiError> {
    let bytes = axum::body::to_bytes(body, MAX_BODY_BYTES).await;
    bytes.map_err(|_| {
        invalid(format!(
            "the request body is incomplete, or exceeds {MAX_BODY_BYTES} bytes"
        ))
    })
}

/// The parameters of a policy query, in their order. `Query` cannot parse one that repeats.
struct QueryPairs(Vec<(String, String)>);

impl Input<endpoints::GetPolicy> for QueryPairs {}
impl Input<endpoints::UnsetPolicy> for QueryPairs {}

impl FromRequestParts<Api> for QueryPairs {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<QueryPairs, Infallible> {
        Ok(QueryPairs::of(&parts.uri))
    }
}

impl QueryPairs {
    fn of(uri: &Uri) -> QueryPairs {
        let query = uri.query().unwrap_or_default();
        QueryPairs(
            form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect(),
        )
    }

    /// Parses a `PolicyPreviewQuery`.
    fn previewed_changes(self) -> Result<Changes, ApiError> {
        let mut changes = Changes::default();
        for (name, text) in &self.0 {
            match (name.as_str(), text.split_once('=')) {
                ("set", Some((key, value))) => changes.add(key, Some(value))?,
                ("set", None) => return Err(invalid(format!("{text:?} is not KEY=VALUE"))),
                ("unset", _) => changes.add(text, None)?,
                _ => {}
            }
        }
        Ok(changes)
    }

    /// Parses a `PolicyKeysQuery`.
    fn keys_to_unset(self) -> Result<Changes, ApiError> {
        let mut changes = Changes::default();
        for (name, value) in self.0 {
            if name != "key" {
                return Err(invalid(format!(
                    "unknown query parameter {name:?}; specify keys with `?key=`"
                )));
            }
            changes.add(&value, None)?;
        }
        Ok(changes)
    }
}

/// The keys that a request sets or unsets.
#[derive(Default)]
struct Changes {
    keys: Vec<Key>,
    /// The values of the keys that are set.
    set: Settings,
    /// The further keys, each with its value unless it is unset.
    further: Vec<(&'static FurtherKey, Option<String>)>,
}

impl Changes {
    /// Sets `key` to `value`, or unsets it.
    fn add(&mut self, key: &str, value: Option<&str>) -> Result<(), ApiError> {
        match AnyKey::parse(key).map_err(invalid)? {
            AnyKey::Released(key) => {
                match value {
                    Some(value) => self.set.set(key, value).map_err(invalid)?,
                    None => self.set.unset(key),
                }
                self.keys.push(key);
            }
            AnyKey::Further(key) => {
                let value = value.map_or(Ok(None), |text| key.parse_value(text));
                self.further.retain(|(other, _)| other.name != key.name);
                self.further.push((key, value.map_err(invalid)?));
            }
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.further.is_empty()
    }

    /// Returns the settings that result from `before`.
    fn apply_to(&self, mut before: Settings) -> Result<Settings, ApiError> {
        check_new_values(&self.set, &before).map_err(|(_, message)| invalid(message))?;
        self.keys.iter().for_each(|key| before.unset(*key));
        before.merge(self.set.clone());
        Ok(before)
    }
}

/// Parses a JSON object of policy keys and values. Numbers may also be given as strings.
fn parse_settings(body: &[u8]) -> Result<Changes, ApiError> {
    let parsed: BTreeMap<String, Value> = serde_json::from_slice(body).map_err(|error| {
        invalid(format!(
            "the request body must be a JSON object of policy keys and values: {error}"
        ))
    })?;
    let mut changes = Changes::default();
    for (key, value) in parsed {
        AnyKey::parse(&key).map_err(invalid)?;
        let value = match value {
            Value::String(text) => text,
            Value::Number(_) | Value::Bool(_) => value.to_string(),
            _ => {
                return Err(invalid(format!(
                    "the value of {key} must be a single string, number or boolean"
                )));
            }
        };
        changes.add(&key, Some(&value))?;
    }
    changes.keys.sort();
    if changes.is_empty() {
        return Err(invalid("specify at least one policy key"));
    }
    Ok(changes)
}

/// Converts a policy value to JSON: a number for a count, and otherwise a string.
fn value(key: Key, text: &str) -> Value {
    match key {
        Key::Ack | Key::Copies | Key::QuotaTags if !matches!(text, "none" | "all") => {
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

/// Returns the keys that exactly this prefix sets.
fn own_json(view: &View, prefix: &Prefix) -> io::Result<BTreeMap<String, Value>> {
    let mut keys = settings_json(&view.policy_set(prefix)?);
    for key in FURTHER_KEYS {
        let own = key.own_value(view, prefix.as_str())?;
        keys.extend(own.map(|value| (key.name.to_owned(), value.into())));
    }
    Ok(keys)
}

fn effective_json(view: &View, prefix: &Prefix) -> io::Result<BTreeMap<String, PolicyValue>> {
    let mut values = BTreeMap::new();
    for (key, text, from) in view.policy(prefix)?.entries() {
        let (value, from) = (value(key, &text), from.map(str::to_owned));
        values.insert(key.to_string(), PolicyValue { value, from });
    }
    for key in FURTHER_KEYS {
        let (value, from) = match (key.effective)(view, prefix.as_str())? {
            Some(inherited) => (inherited.value.into(), Some(inherited.from)),
            None => (key.help.default.into(), None),
        };
        values.insert(key.name.to_owned(), PolicyValue { value, from });
    }
    Ok(values)
}

/// The source of a caller's permission to change policy keys.
enum Permission {
    Grant,
    /// The `delegate` policy, which the state machine must check again.
    Delegation,
}

/// Checks that the caller, an admin of `prefix`, may change `keys`: its visibility, and
/// its retention if that is delegated. The other keys affect durability or security, and require
/// `*:admin`.
fn authorize_change(
    view: &View,
    caller: &Caller,
    prefix: &Prefix,
    Changes { keys, further, .. }: &Changes,
    action: &str,
) -> Result<Permission, ApiError> {
    for (key, _) in further.iter().filter(|(key, _)| key.needs_registry_admin) {
        caller.require_global_admin(&format!("{action} of {}", key.name))?;
    }
    if caller.is_global_admin() || keys.iter().all(|key| *key == Key::Visibility) {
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
    for key in FURTHER_KEYS {
        if caller.is_global_admin() || !key.needs_registry_admin {
            editable.push(key.name.to_owned());
        }
    }
    Ok(editable)
}

async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<Policies> {
    let lookup = |view: &View| {
        let mut policies = Vec::new();
        let mut names = BTreeSet::from_iter(view.policies()?.into_iter().map(|(name, _)| name));
        for key in FURTHER_KEYS {
            names.extend((key.prefixes)(view)?);
        }
        for name in names {
            if let Ok(prefix) = name.parse::<Prefix>()
                && caller.is_admin_of(&Pattern::from(&prefix))
            {
                policies.push(Policy {
                    prefix: name,
                    set: own_json(view, &prefix)?,
                });
            }
        }
        Ok((Effective::from(view.policy_defaults()?), policies))
    };
    let result = api.metadata.read(lookup).await?;
    let (defaults, policies) = result.value;
    let defaults = defaults
        .entries()
        .into_iter()
        .map(|(key, text, _)| (key.to_string(), value(key, &text)));
    let further = FURTHER_KEYS.iter();
    let further = further.map(|key| (key.name.to_owned(), key.help.default.into()));
    Ok(Json(Policies {
        defaults: defaults.chain(further).collect(),
        policies,
        staleness_ms: result.staleness.map(milliseconds),
    }))
}

/// Previews the change in `query`, if there is one. This is part of a GET because a node of an
/// earlier release would ignore a dry-run parameter on a PUT, and apply the change.
async fn preview(
    api: &Api,
    caller: &Caller,
    prefix: &Prefix,
    query: QueryPairs,
) -> Result<Option<PolicyChange>, ApiError> {
    let changes = query.previewed_changes()?;
    if changes.is_empty() {
        return Ok(None);
    }
    if changes.keys.contains(&Key::Scanners) {
        // Its warnings name accounts, which a prefix administrator may not list.
        caller.require_global_admin("policy-set of scanners")?;
    }
    let before = api.metadata.view().policy_set(prefix)?;
    describe_change(api, caller, prefix, &changes, before)
        .await
        .map(Some)
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    query: QueryPairs,
) -> ApiResult<PolicyAt> {
    let prefix = parse_prefix(path)?;
    let lookup = |view: &View| Ok((own_json(view, &prefix)?, effective_json(view, &prefix)?));
    let result = api.metadata.read(lookup).await?;
    let (set, effective) = result.value;
    let editable_keys = editable_keys(&api.metadata.view(), &caller, &prefix)?;
    Ok(Json(PolicyAt {
        editable_keys,
        preview: preview(&api, &caller, &prefix, query).await?,
        prefix: prefix.to_string(),
        set,
        effective,
        staleness_ms: result.staleness.map(milliseconds),
    }))
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    body: UnreadBody<PolicyValues>,
) -> ApiResult<PolicyChange> {
    let prefix = parse_prefix(path)?;
    let changes = parse_settings(&read_body(body.into_inner()).await?)?;
    change(&api, &caller, &prefix, &changes).await
}

async fn unset(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    query: QueryPairs,
) -> ApiResult<PolicyChange> {
    let prefix = parse_prefix(path)?;
    let changes = query.keys_to_unset()?;
    if changes.is_empty() {
        return Err(invalid("specify at least one policy key"));
    }
    change(&api, &caller, &prefix, &changes).await
}

/// Describes the effect of `changes` on `prefix`, which has the settings `before`. Fails if they are
/// invalid.
async fn describe_change(
    api: &Api,
    caller: &Caller,
    prefix: &Prefix,
    changes: &Changes,
    before: Settings,
) -> Result<PolicyChange, ApiError> {
    let mut steps = vec![policy_step(prefix, &changes.apply_to(before)?)];
    for (key, value) in &changes.further {
        steps.push(key.step(prefix.as_str(), value.clone()));
    }
    // Otherwise a preview would accept what the cluster then refuses.
    let needed = version::of_steps(&steps);
    if let Some(now) = api.metadata.view().cluster_version()?
        && now < needed
    {
        return Err(consensus::Error::NotRaised { needed, now }.into());
    }
    let change = Transition::of_steps(api, caller, &steps).await?;
    let change = change.map_err(|refused| ApiError::from_rejection(&refused))?;
    let (before, after) = (api.metadata.view(), change.after.clone());
    let mut effects = change
        .naming(prefix, &changes.keys)
        .effects(api, caller)
        .await?;
    let own = effects.remove(&("policies", prefix.to_string()));
    let mut own = own.unwrap_or_default();
    for (key, _) in changes.further.iter().filter(|(_, value)| value.is_none()) {
        own.warnings
            .extend((key.warn_of_removal)(&before, &after, prefix)?);
    }
    Ok(PolicyChange {
        prefix: prefix.to_string(),
        before: own_json(&before, prefix)?,
        set: own_json(&after, prefix)?,
        effective: effective_json(&after, prefix)?,
        warnings: own.warnings,
        closed_prefixes: after.prefixes_closed_since(&before)?,
        deletions: own.deletions,
    })
}

/// Commits `changes`, which either set or unset keys. Unlike a preview, the response does not list
/// each deletion.
async fn change(
    api: &Api,
    caller: &Caller,
    prefix: &Prefix,
    changes: &Changes,
) -> ApiResult<PolicyChange> {
    let set = (!changes.set.is_empty()).then(|| pb::PolicyRecord::from(&changes.set));
    let sets_further_key = changes.further.iter().any(|(_, value)| value.is_some());
    let action = if set.is_some() || sets_further_key {
        "policy-set"
    } else {
        "policy-unset"
    };
    let view = api.metadata.view();
    let permission = authorize_change(&view, caller, prefix, changes, action)?;
    let read = |view: &View| view.policy_set(prefix);
    let before = api.metadata.confirm(Budget::default(), read).await?;
    if before.is_empty() && set.is_some() && !caller.is_global_admin() {
        check_team_capacity(&view, prefix)?;
    }
    let mut response = describe_change(api, caller, prefix, changes, before).await?;
    let describe = |key: &str, value: Option<String>| {
        value.map_or(key.to_owned(), |value| format!("{key}={value}"))
    };
    let mut detail = Vec::from_iter(
        changes
            .keys
            .iter()
            .map(|key| describe(key.as_str(), changes.set.get(*key))),
    );
    let (name, unset) = (
        prefix.to_string(),
        if set.is_none() {
            detail.clone()
        } else {
            Vec::new()
        },
    );
    let mut rule = None;
    for (key, value) in &changes.further {
        match key.storage {
            Storage::WithPolicy(command) => {
                detail.push(describe(key.name, value.clone()));
                rule = Some(command(name.clone(), value.clone()));
            }
            // No released command can carry this key with the others. `describe_change` has tried
            // all of the commands together, so none is refused for the request's content.
            Storage::Separate(step) => {
                let detail = format!(
                    "{}={}",
                    key.name,
                    value.as_deref().unwrap_or(key.help.default)
                );
                let command = command_of(step(name.clone(), value.clone()));
                let command =
                    command.ok_or_else(|| std::io::Error::other("the step has no command"))?;
                caller.commit(action, prefix, detail, command).await?;
            }
        }
    }
    let command = match (permission, rule) {
        (_, Some(rule)) => Command::SetNetworks(pb::SetNetworks { set, unset, ..rule }),
        (Permission::Grant, _) if set.is_some() => {
            Command::SetPolicy(pb::SetPolicy { prefix: name, set })
        }
        (Permission::Grant, _) => Command::UnsetPolicy(pb::UnsetPolicy {
            prefix: name,
            keys: unset,
        }),
        (Permission::Delegation, _) => Command::ChangeDelegatedPolicy(pb::ChangeDelegatedPolicy {
            prefix: name,
            set,
            unset,
            authority: Some(caller.authority()),
        }),
    };
    if !detail.is_empty() {
        caller
            .commit(action, prefix, detail.join(" "), command)
            .await?;
    }
    if let Some(deletions) = &mut response.deletions {
        deletions.items.clear();
        deletions.kept.clear();
    }
    Ok(Json(response))
}

/// Fails if a policy for one more prefix would leave too few for other teams or the registry.
fn check_team_capacity(view: &View, prefix: &Prefix) -> Result<(), ApiError> {
    let (policies, team) = (view.policies()?, prefix.as_str().split('/').next());
    let own = policies
        .iter()
        .filter(|(name, _)| name.split('/').next() == team);
    if own.count() < MAX_TEAM_POLICIES && policies.len() < MAX_DELEGATED_POLICIES {
        return Ok(());
    }
    Err(ApiError::conflict(
        format!(
            "without `*:admin`, at most {MAX_TEAM_POLICIES} prefixes under one top-level name, and {MAX_DELEGATED_POLICIES} in all, can have a policy"
        ),
        "set the policy on a shorter prefix, which the longer ones inherit, and unset theirs",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::{PolicyKeysQuery, PolicyPreviewQuery};
    use crate::model::endpoint::Endpoint;

    fn pairs(request: impl Endpoint) -> QueryPairs {
        QueryPairs::of(&request.target().parse().unwrap())
    }

    #[test]
    fn parses_the_queries_that_the_endpoints_declare() {
        let preview = pairs(endpoints::GetPolicy {
            prefix: "team".to_owned(),
            query: PolicyPreviewQuery {
                set: vec!["ack=1".to_owned(), "copies=2".to_owned()],
                unset: vec!["keep".to_owned()],
            },
        });
        let changes = preview.previewed_changes().ok().unwrap();
        assert_eq!(changes.keys, [Key::Ack, Key::Copies, Key::Keep]);
        assert_eq!(changes.set.get(Key::Copies).as_deref(), Some("2"));
        let key = vec!["keep".to_owned(), "ack".to_owned()];
        let unset = pairs(endpoints::UnsetPolicy {
            prefix: "team".to_owned(),
            query: PolicyKeysQuery { key },
        });
        let changes = unset.keys_to_unset().ok().unwrap();
        assert_eq!(changes.keys, [Key::Keep, Key::Ack]);
    }

    #[test]
    fn rejects_body_with_any_invalid_setting() {
        let settings = parse_settings(br#"{"ack": 1, "copies": "2", "immutable": true}"#);
        let settings = settings.ok().unwrap().set;
        let json = serde_json::json!(settings_json(&settings));
        assert_eq!(
            json,
            serde_json::json!({"ack": 1, "copies": 2, "immutable": "true"})
        );
        let all = parse_settings(br#"{"copies": "all"}"#).ok().unwrap().set;
        assert_eq!(settings_json(&all)["copies"], "all");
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
