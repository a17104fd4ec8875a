//! Translates Harbor tag retention policies into `keep` policies.
//!
//! Harbor keeps an image, with all its tags, if any rule retains it or if it has an immutable tag.
//! It skips repositories that no rule selects.
//!
//! `keep` is Roadstead's retention policy: a list of rules such as `v*,*:newest=10`, which deletes
//! each tag that no rule keeps. It is set on a repository prefix. Tag patterns are approximated by
//! globs: `certain` globs match only tags that the pattern matches, and `possible` globs match at
//! least all of them.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::transfer::translate::rule::{Limit, Rule, any_tag, list, period};
use crate::transfer::translate::scope;
use crate::transfer::translate::scope::{Coverage, Parent};
use crate::transfer::translate::tags::TagBounds;
use crate::transfer::translate::translated::{PLACEHOLDER, Translated};

/// Translates a policy file, which may be an excerpt that has rules but no trigger.
pub fn translate(policy: &Value) -> Translated {
    match policy.get("trigger") {
        Some(_) => project(PLACEHOLDER, policy, &[]),
        None => translate_rules(PLACEHOLDER, policy, &[]),
    }
}

/// Translates the retention policy of a project that has the given immutability rules.
pub fn project(name: &str, policy: &Value, immutable: &[Value]) -> Translated {
    let mut translated = translate_rules(name, policy, immutable);
    if policy["trigger"]["settings"]["cron"]
        .as_str()
        .is_none_or(str::is_empty)
    {
        translated.deactivate("the policy has no schedule in Harbor");
    }
    translated
}

/// Returns the globs of an immutability rule, if they are exact and apply to the whole project.
pub fn immutable_globs(rule: &Value) -> Option<Vec<String>> {
    let (tags, is_excluded) = selected_tags(rule);
    let is_everywhere = prefixes(rule).is_empty() && coverage(rule, "") == Coverage::Full;
    (is_everywhere && !is_excluded && tags.is_exact()).then_some(tags.certain)
}

fn translate_rules(project: &str, policy: &Value, immutable: &[Value]) -> Translated {
    let mut translated = Translated::default();
    let is_enabled = |rule: &Value| rule["disabled"] != true;
    let mut retained = Vec::new();
    let mut paths = BTreeSet::from([String::new()]);
    for (number, rule) in (1..).zip(list(&policy["rules"]).unwrap_or_default()) {
        if is_enabled(rule) {
            let origin = format!("rule {number}");
            let limit = limit(rule).unwrap_or_else(|reason| {
                translated.report_difference(format!(
                    "{origin}: {reason}, so all tags that the rule may select are kept"
                ));
                Limit::Always
            });
            retained.push((origin, rule, keep_rule(rule, limit)));
            paths.extend(prefixes(rule));
        }
    }
    let immutable = || immutable.iter().filter(|rule| is_enabled(rule));
    paths.extend(immutable().flat_map(prefixes));
    for path in paths {
        let (mut rules, mut is_covered) = (Vec::new(), false);
        for (origin, rule, kept) in &retained {
            match coverage(rule, &path) {
                Coverage::None => continue,
                Coverage::Partial => {
                    let pattern = &rule["scope_selectors"]["repository"][0]["pattern"];
                    translated
                        .report_inexact_scope(&format!("{origin} ({pattern})"), kept.as_slice());
                }
                Coverage::Full => is_covered = true,
            }
            rules.extend(kept.clone());
        }
        if !is_covered {
            rules.push(Rule::keep_all());
        }
        // Not every immutability rule can become an `immutable` policy, so `keep` protects these
        // tags too.
        let protecting = immutable().filter(|rule| coverage(rule, &path) != Coverage::None);
        rules.extend(protecting.filter_map(|rule| keep_rule(rule, Limit::Always)));
        translated.add(
            format!("{project}/{path}").trim_end_matches('/'),
            &rules,
            None,
        );
    }
    translated
}

/// Returns the limit of a rule, or the reason why the rule has no exact equivalent.
fn limit(rule: &Value) -> Result<Limit, String> {
    if !selected_tags(rule).0.is_exact() {
        let pattern = &rule["tag_selectors"][0]["pattern"];
        return Err(format!("the tag selector {pattern} has no exact glob"));
    }
    let template = rule["template"].as_str().unwrap_or_default();
    let value = &rule["params"][template];
    let days = value.as_u64().and_then(period);
    let limit = match template {
        "always" => Some(Limit::Always),
        "latestPushedK" => value.as_u64().map(Limit::Newest),
        "nDaysSinceLastPush" => days.map(Limit::PushedDays),
        "nDaysSinceLastPull" => days.map(Limit::PulledDays),
        _ => None,
    };
    limit.ok_or_else(|| format!("{template} {value} has no equivalent"))
}

/// Builds the `keep` rule for a Harbor rule's tag selector. Returns `None` if it selects no tag.
fn keep_rule(rule: &Value, limit: Limit) -> Option<Rule> {
    match selected_tags(rule) {
        (tags, false) => Rule::new(&tags.possible, &[], limit),
        (tags, true) => Rule::new(&any_tag(), &tags.certain, limit),
    }
}

/// Returns the decoration and the pattern of a list that consists of one doublestar selector.
fn selector(selectors: &Value) -> Option<(&str, &str)> {
    let [selector] = list(selectors)? else {
        return None;
    };
    let pattern = match selector["pattern"].as_str()? {
        "" => "**",
        pattern => pattern,
    };
    let is_doublestar = selector.get("kind").is_none_or(|kind| kind == "doublestar");
    is_doublestar.then_some((selector["decoration"].as_str()?, pattern))
}

/// Returns the tags that a rule names, and whether it applies to all other tags instead.
fn selected_tags(rule: &Value) -> (TagBounds, bool) {
    match selector(&rule["tag_selectors"]) {
        Some(("matches", pattern)) => (TagBounds::from_doublestar(pattern), false),
        Some(("excludes", pattern)) => (TagBounds::from_doublestar(pattern), true),
        _ => (TagBounds::unknown(), false),
    }
}

/// Returns the prefixes that need their own policy because of the rule's repository selector.
fn prefixes(rule: &Value) -> Vec<String> {
    selector(&rule["scope_selectors"]["repository"])
        .map_or_else(Vec::new, |(_, pattern)| scope::prefixes(pattern))
}

/// Returns how much of the prefix `path` the rule's repository selector matches.
fn coverage(rule: &Value, path: &str) -> Coverage {
    let matching = |pattern| scope::coverage(pattern, path, Parent::Excluded);
    match selector(&rule["scope_selectors"]["repository"]) {
        Some(("repoMatches", pattern)) => matching(pattern),
        Some(("repoExcludes", pattern)) => matching(pattern).inverse(),
        _ if rule["scope_selectors"].is_null() => Coverage::Full,
        _ => Coverage::Partial,
    }
}
