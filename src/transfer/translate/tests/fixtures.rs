//! Builders for images and foreign policies, and the evaluation of a translated policy.

use serde_json::{Value, json};

use crate::model::oci::{Algorithm, Digest};
use crate::model::policy::{Keep, RetentionDecision, TagFacts};
use crate::transfer::translate::translated::Translated;

pub const TODAY: u64 = 100;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// An image in a test repository. All times are day numbers, up to [`TODAY`].
#[derive(Debug, PartialEq)]
pub struct Image {
    /// Each tag with the day on which it was set.
    pub tags: Vec<(String, u64)>,
    pub pushed: u64,
    /// 0 if the image was never pulled.
    pub pulled: u64,
}

impl Image {
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.tags.iter().map(|(name, _)| name.as_str())
    }

    pub(crate) fn last_tagged(&self) -> u64 {
        self.tags
            .iter()
            .map(|(_, day)| *day)
            .fold(self.pushed, u64::max)
    }
}

/// Returns the tags that Roadstead deletes under the translated policies.
pub fn deleted(translated: &Translated, repository: &str, images: &[Image]) -> Vec<String> {
    let mut tags = Vec::new();
    for (number, image) in images.iter().enumerate() {
        tags.extend(image.tags.iter().map(|(name, day)| TagFacts {
            tag: name.parse().unwrap(),
            digest: Digest::of(Algorithm::Sha256, &number.to_le_bytes()),
            moved_at_ms: day * DAY_MS,
            pulled_at_ms: image.pulled * DAY_MS,
        }));
    }
    let keep: Keep = translated.keep_for(repository).parse().unwrap();
    let decisions = tags
        .iter()
        .zip(keep.evaluate_pushed(&tags, TODAY * DAY_MS, true));
    decisions
        // `Goes` means that no rule keeps the tag.
        .filter(|(_, decision)| *decision == RetentionDecision::Goes)
        .map(|(tags, _)| tags.tag.to_string())
        .collect()
}

/// Builds a Harbor retention rule. A leading `!` turns a pattern into an exclusion.
pub fn harbor_rule(repositories: &str, tags: &str, template: &str, number: u64) -> Value {
    let selector = |pattern: &str, decorations: [&str; 2]| {
        let decoration = decorations[usize::from(pattern.starts_with('!'))];
        json!([{"kind": "doublestar", "decoration": decoration, "pattern": pattern.trim_start_matches('!')}])
    };
    json!({
        "action": "retain", "template": template, "params": {template: number},
        "tag_selectors": selector(tags, ["matches", "excludes"]),
        "scope_selectors": {"repository": selector(repositories, ["repoMatches", "repoExcludes"])},
    })
}

pub fn harbor_policy(rules: &[Value]) -> Value {
    json!({"algorithm": "or", "rules": rules, "trigger": {"kind": "Schedule", "settings": {"cron": "0 0 0 * * *"}}})
}

/// Builds an ECR lifecycle rule. `tags` is `any`, `untagged`, or a comma-separated list of prefixes
/// or wildcard patterns.
pub fn ecr_rule(priority: u64, tags: &str, count_type: &str, number: u64) -> Value {
    let list: Vec<&str> = tags.split(',').collect();
    let mut selection = match tags {
        "any" | "untagged" => json!({"tagStatus": tags}),
        _ if tags.contains('*') => json!({"tagStatus": "tagged", "tagPatternList": list}),
        _ => json!({"tagStatus": "tagged", "tagPrefixList": list}),
    };
    selection["countType"] = count_type.into();
    selection["countNumber"] = number.into();
    json!({"rulePriority": priority, "selection": selection, "action": {"type": "expire"}})
}
