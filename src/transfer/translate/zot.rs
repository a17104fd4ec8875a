//! Translates zot retention settings into `keep` policies.
//!
//! In zot, a repository uses the first matching policy of its store, and a tag uses the first
//! matching `keepTags` entry. Tags that match no entry are deleted.
//!
//! `keep` is Roadstead's retention policy: a list of rules such as `v*,*:newest=10`, which deletes
//! each tag that no rule keeps. It is set on a repository prefix.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::model::policy::ALL;
use crate::transfer::translate::rule::{
    FirstMatch, Limit, Rule, count, duration_days, keep_value, list, strings,
};
use crate::transfer::translate::scope;
use crate::transfer::translate::scope::{Coverage, Parent};
use crate::transfer::translate::tags::TagBounds;
use crate::transfer::translate::translated::Translated;

/// A zot retention policy, with its `keepTags` entries translated into `keep` rules.
struct Policy<'a> {
    /// Identifies the policy in messages, for example `policy 2`.
    origin: String,
    /// `None` if the list is malformed.
    repositories: Option<Vec<&'a str>>,
    rules: Vec<Rule>,
}

/// Translates a configuration, or its `storage` or `retention` section. Returns `None` if it has no
/// policies.
pub fn translate(file: &Value) -> Option<Translated> {
    let storage = section(file, "storage");
    let sub_paths = || field(storage, "subPaths").as_object().into_iter().flatten();
    let has_policies = |store: &Value| field(section(store, "retention"), "policies").is_array();
    if !has_policies(storage) && !sub_paths().any(|(_, store)| has_policies(store)) {
        return None;
    }
    let mut translated = Translated::default();
    let root = read_store(None, storage, &mut translated);
    let stores: BTreeMap<&str, Vec<Policy>> = sub_paths()
        .map(|(path, store)| {
            (
                path.trim_start_matches('/'),
                read_store(Some(path), store, &mut translated),
            )
        })
        .collect();
    let policies = root.iter().chain(stores.values().flatten());
    let patterns = policies.flat_map(|policy| policy.repositories.iter().flatten());
    let mut prefixes = BTreeSet::from([String::new()]);
    prefixes.extend(
        patterns
            .chain(stores.keys())
            .flat_map(|pattern| scope::prefixes(pattern)),
    );
    for prefix in &prefixes {
        let route = prefix.split('/').next().unwrap_or_default();
        let mut rules = rules_for(stores.get(route).unwrap_or(&root), prefix, &mut translated);
        // The repository `a` is in the root store even if there is a subpath `/a`.
        if stores.contains_key(prefix.as_str()) {
            translated.report_inexact_scope(&format!("subPaths /{prefix}"), &rules);
            rules.extend(rules_for(&root, prefix, &mut translated));
        }
        translated.add(if prefix.is_empty() { ALL } else { prefix }, &rules, None);
    }
    Some(translated)
}

/// Looks up a key regardless of case, as zot does.
fn field<'a>(object: &'a Value, key: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    fields
        .find(|(name, _)| name.eq_ignore_ascii_case(key))
        .map_or(&Value::Null, |(_, value)| value)
}

/// Returns the named section, or `object` itself if the file starts at that level.
fn section<'a>(object: &'a Value, key: &str) -> &'a Value {
    Some(field(object, key))
        .filter(|inner| inner.is_object())
        .unwrap_or(object)
}

/// Returns the rules of every policy that may be the first match for a repository under `prefix`.
fn rules_for(policies: &[Policy], prefix: &str, translated: &mut Translated) -> Vec<Rule> {
    let mut rules = Vec::new();
    for policy in policies {
        let coverage = policy
            .repositories
            .as_ref()
            .map_or(Coverage::Partial, |patterns| {
                let coverages = patterns
                    .iter()
                    .map(|pattern| scope::coverage(pattern, prefix, Parent::Included));
                coverages.max().unwrap_or(Coverage::None)
            });
        match coverage {
            Coverage::None => continue,
            Coverage::Partial => translated.report_inexact_scope(&policy.origin, &policy.rules),
            Coverage::Full => return [rules, policy.rules.clone()].concat(),
        }
        rules.extend_from_slice(&policy.rules);
    }
    vec![Rule::keep_all()]
}

/// Reads the retention policies of the root store, or of the store at `sub_path`.
fn read_store<'a>(
    sub_path: Option<&str>,
    store: &'a Value,
    translated: &mut Translated,
) -> Vec<Policy<'a>> {
    let retention = section(store, "retention");
    let is_default = |value: &Value, default: bool| value.is_null() || value == default;
    let has_gc = match sub_path {
        None => is_default(field(store, "gc"), true),
        Some(_) => field(store, "gc") == true,
    };
    let mut policies = Vec::new();
    for (number, policy) in (1..).zip(list(field(retention, "policies")).unwrap_or_default()) {
        let origin = match sub_path {
            None => format!("policy {number}"),
            Some(path) => format!("subPaths {path}, policy {number}"),
        };
        let mut rules = keep_tags(&origin, field(policy, "keepTags"), translated);
        // Roadstead deletes an image with its last tag, which zot does only if it deletes untagged
        // images.
        let obstacles = [
            (!has_gc, "gc is not enabled"),
            (
                !is_default(field(retention, "dryRun"), false),
                "dryRun is set",
            ),
            (
                !is_default(field(policy, "deleteUntagged"), true),
                "deleteUntagged is off",
            ),
            (
                !field(policy, "keepUntagged").is_null(),
                "keepUntagged has no equivalent",
            ),
        ];
        if let Some((_, reason)) = obstacles.iter().find(|(applies, _)| *applies) {
            let keep = keep_value(&rules);
            translated.report_difference(format!(
                "{origin}: {reason}, so all images are kept; keepTags translates to 'keep={keep}'"
            ));
            rules = vec![Rule::keep_all()];
        } else {
            translated.report_difference(
                "deleteUntagged: untagged images are kept; to expire them by age, set `untagged`",
            );
        }
        if field(policy, "deleteReferrers") != true && !rules.contains(&Rule::keep_all()) {
            translated.report_difference("deleteReferrers: here, the referrers of a deleted image always go to the recycle bin with it");
        }
        let repositories = strings(field(policy, "repositories"));
        policies.push(Policy {
            origin,
            repositories,
            rules,
        });
    }
    policies
}

/// Translates a policy's `keepTags` entries. A policy without entries keeps all tags.
fn keep_tags(origin: &str, entries: &Value, translated: &mut Translated) -> Vec<Rule> {
    let Some(entries @ [_, ..]) = list(entries) else {
        return vec![Rule::keep_all()];
    };
    let mut first_match = FirstMatch::default();
    for entry in entries {
        let patterns = field(entry, "patterns");
        let tags = match strings(patterns).as_deref() {
            None => TagBounds::unknown(),
            Some([]) => TagBounds::from_regex(""),
            Some(patterns) => {
                TagBounds::union(patterns.iter().map(|regex| TagBounds::from_regex(regex)))
            }
        };
        let limits = if tags.is_exact() {
            limits(entry)
        } else {
            Err(format!("patterns {patterns} have no exact glob"))
        };
        let limits = limits.unwrap_or_else(|reason| {
            let globs = tags.possible.join("|");
            translated.report_difference(format!(
                "{origin}: {reason}, so the entry keeps all tags that match '{globs}'"
            ));
            vec![Limit::Always]
        });
        first_match.push(&tags.possible, &limits);
    }
    first_match.rules
}

/// Returns the limits of a `keepTags` entry, or the reason why it has no exact equivalent.
fn limits(entry: &Value) -> Result<Vec<Limit>, String> {
    let mut limits = Vec::new();
    for (key, value) in entry.as_object().into_iter().flatten() {
        let limit = match key.to_ascii_lowercase().as_str() {
            _ if value.is_null() => continue,
            "patterns" => continue,
            "mostrecentlypushedcount" | "mostrecentlypulledcount" if count(value) == Some(0) => {
                continue;
            }
            "mostrecentlypushedcount" => count(value).map(Limit::Newest),
            "pushedwithin" => duration_days(value).map(Limit::PushedDays),
            "pulledwithin" => duration_days(value).map(Limit::PulledDays),
            _ => None,
        };
        limits.push(limit.ok_or_else(|| format!("{key} {value} has no equivalent"))?);
    }
    if limits.is_empty() {
        limits.push(Limit::Always);
    }
    Ok(limits)
}
