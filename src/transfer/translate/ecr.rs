//! Translates Amazon ECR lifecycle policies into `keep` and `untagged` policies.
//!
//! In ECR, only the highest-priority rule that selects an image can expire it, and images that no
//! rule selects are kept.
//!
//! `keep` is Roadstead's retention policy: a list of rules such as `v*,*:newest=10`, which deletes
//! each tag that no rule keeps. `untagged` sets the age at which untagged images expire.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::transfer::translate::rule::{FirstMatch, Limit, any_tag, count, period, strings};
use crate::transfer::translate::tags::TagBounds;
use crate::transfer::translate::translated::{PLACEHOLDER, Translated};

/// Translates the `rules` array of a lifecycle policy. Fails if ECR would reject the policy.
pub fn translate(rules: &[Value]) -> Result<Translated, String> {
    let by_priority: BTreeMap<u64, &Value> = rules
        .iter()
        .filter_map(|rule| Some((count(&rule["rulePriority"])?, rule)))
        .collect();
    if by_priority.len() < rules.len() {
        return Err("every ECR rule needs a unique rulePriority".to_owned());
    }
    let (mut translated, mut tagged) = (Translated::default(), FirstMatch::default());
    let mut untagged = None;
    for (priority, rule) in by_priority {
        let selection = &rule["selection"];
        let mut keep_selected = |reason: &str| {
            translated.report_difference(format!(
                "rule {priority}: {reason}, so all images that the rule may select are kept"
            ));
            Limit::Always
        };
        let mut limit =
            limit(rule).unwrap_or_else(|| keep_selected("the action or count has no equivalent"));
        match (
            selection["tagStatus"].as_str(),
            patterns(selection).as_deref(),
        ) {
            (Some("tagged"), Some(patterns @ [_, ..])) => {
                let tags = TagBounds::union(patterns.iter().cloned());
                if patterns.len() > 1 || !tags.is_exact() {
                    limit = keep_selected(
                        "`keep` cannot require that an image match a whole list of patterns",
                    );
                }
                tagged.push(&tags.possible, &[limit]);
            }
            (Some("any"), Some([])) => {
                tagged.push(&any_tag(), &[limit]);
                untagged.get_or_insert((priority, limit));
            }
            (Some("untagged"), Some([])) => {
                untagged.get_or_insert((priority, limit));
            }
            _ => {
                return Err(format!(
                    "rule {priority}: tagStatus must be \"tagged\" with a list of tag patterns or prefixes, \
                     or \"any\" or \"untagged\" without one"
                ));
            }
        }
    }
    tagged.push(&any_tag(), &[Limit::Always]);
    let untagged = match untagged {
        None | Some((_, Limit::Always)) => None,
        Some((_, Limit::PushedDays(days))) => Some(format!("{days}d")),
        Some((priority, _)) => {
            translated.report_difference(format!(
                "rule {priority}: untagged images are kept; to expire them by age, set `untagged`"
            ));
            None
        }
    };
    translated.add(PLACEHOLDER, &tagged.rules, untagged);
    Ok(translated)
}

/// Returns a rule's tag patterns and prefixes, or `None` if either list is malformed.
fn patterns(selection: &Value) -> Option<Vec<TagBounds>> {
    let wildcards = strings(&selection["tagPatternList"])?.into_iter();
    let wildcards =
        wildcards.map(|pattern| format!("^{}$", regex::escape(pattern).replace(r"\*", ".*")));
    let prefixes = strings(&selection["tagPrefixList"])?.into_iter();
    let prefixes = prefixes.map(|prefix| format!("^{}", regex::escape(prefix)));
    Some(
        wildcards
            .chain(prefixes)
            .map(|regex| TagBounds::from_regex(&regex))
            .collect(),
    )
}

/// Returns the limit of a rule, or `None` if its action or count has no equivalent.
fn limit(rule: &Value) -> Option<Limit> {
    let selection = &rule["selection"];
    let is_default =
        |key: &str, default: &str| selection[key].is_null() || selection[key] == default;
    let is_supported = rule["action"]["type"] == "expire"
        && is_default("storageClass", "standard")
        && is_default("countUnit", "days");
    let number = count(&selection["countNumber"]).filter(|number| is_supported && *number > 0)?;
    match selection["countType"].as_str()? {
        "imageCountMoreThan" => Some(Limit::Newest(number)),
        "sinceImagePushed" => period(number).map(Limit::PushedDays),
        "sinceImagePulled" => period(number).map(Limit::PulledDays),
        _ => None,
    }
}
