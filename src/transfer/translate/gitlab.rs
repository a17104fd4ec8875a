//! Translates GitLab cleanup policies into `keep` policies.
//!
//! In GitLab, tags that match the delete expression are candidates for deletion, except for
//! `latest` and tags that match the keep expression. `keep_n` and `older_than` apply only to the
//! candidates.
//!
//! `keep` is Roadstead's retention policy: a list of rules such as `v*,*:newest=10`, which deletes
//! each tag that no rule keeps. Regular expressions are approximated by globs: `certain` globs
//! match only tags that the expression matches, and `possible` globs match at least all of them.

use serde_json::Value;

use crate::transfer::translate::rule::{FirstMatch, Limit, any_tag, count, duration_days};
use crate::transfer::translate::tags::TagBounds;
use crate::transfer::translate::translated::{PLACEHOLDER, Translated};

/// Translates a cleanup policy. A disabled one yields only suggestions.
pub fn translate(policy: &Value) -> Translated {
    let mut translated = Translated::default();
    let mut tags = |key: &str, open: &str, close: &str| {
        let value = &policy[key];
        let regex = value.as_str().or(value.is_null().then_some(""));
        let tags = regex.map_or_else(TagBounds::unknown, |regex| {
            TagBounds::from_regex(&format!("^{open}{regex}{close}$"))
        });
        if !tags.is_exact() {
            let closest = tags.possible.join("|");
            translated.report_difference(format!("{key} {value} has no exact glob (the closest is '{closest}'), so more tags are kept"));
        }
        tags
    };
    // GitLab adds anchors without a group, so `a|b` means `^a|b$`. Each expression is interpreted
    // in the way that keeps more tags.
    let kept = tags("name_regex_keep", "", "");
    let deleted = if policy["name_regex_delete"].is_null() {
        tags("name_regex", "(?:", ")")
    } else {
        tags("name_regex_delete", "(?:", ")")
    };
    let mut limits = Vec::new();
    for (key, limit) in [
        ("keep_n", count(&policy["keep_n"]).map(Limit::Newest)),
        (
            "older_than",
            duration_days(&policy["older_than"]).map(Limit::PushedDays),
        ),
    ] {
        if limit.is_none() && !policy[key].is_null() {
            translated.report_difference(format!(
                "{key} {} has no equivalent, so all tags are kept",
                policy[key]
            ));
            limits.push(Limit::Always);
        }
        limits.extend(limit);
    }
    let mut entries = FirstMatch::default();
    entries.push(&["latest".to_owned()], &[Limit::Always]);
    entries.push(&kept.possible, &[Limit::Always]);
    entries.push(&deleted.certain, &limits);
    entries.push(&any_tag(), &[Limit::Always]);
    translated.add(PLACEHOLDER, &entries.rules, None);
    if policy
        .get("enabled")
        .is_some_and(|enabled| enabled != true && enabled != "true")
    {
        translated.deactivate("the policy is disabled in GitLab");
    }
    translated
}
