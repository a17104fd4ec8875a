//! Warnings about retention rules that keep nothing, or not what they seem to.

use crate::api::admin::effects::transition::examples;
use crate::jobs::retention::plan::Plan;
use crate::model::policy::Keep;

/// Finds the rules of `keep` that select or rank nothing.
pub(super) struct IdleRules<'a> {
    keep: &'a Keep,
    unmatched: Vec<&'a str>,
    unranked: Vec<String>,
}

impl<'a> IdleRules<'a> {
    pub fn new(keep: &'a Keep) -> Self {
        IdleRules {
            keep,
            unmatched: keep.unmatched_rules(&[]),
            unranked: Vec::new(),
        }
    }

    pub fn add(&mut self, plan: &Plan) {
        let tags: Vec<_> = plan.tags.iter().map(|tag| &tag.tag).collect();
        let unmatched = self.keep.unmatched_rules(&tags);
        self.unmatched.retain(|rule| unmatched.contains(rule));
        self.unranked.extend(
            self.keep
                .ranks_nothing(&tags)
                .then(|| plan.repository.to_string()),
        );
    }

    /// A rule for tags that do not exist yet is normal, so it gets a warning only if the policy
    /// `deletes_tags` now.
    pub fn warnings(self, deletes_tags: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        for rule in self.keep.as_str().split(',') {
            let is_unmatched = self.unmatched.contains(&rule);
            match intended_rule(rule) {
                Some(intended) if is_unmatched || rule == self.keep.as_str() => {
                    warnings.push(format!(
                        "the rule {rule:?} keeps only a tag named {rule}; did you mean {intended}?"
                    ))
                }
                _ if is_unmatched && deletes_tags => warnings.push(format!(
                    "the rule {rule:?} matches no existing tag; rules are tag globs, and keep=all \
                     turns retention off"
                )),
                _ => {}
            }
        }
        if !self.unranked.is_empty() {
            warnings.push(format!(
                "a highest= rule finds no version in {}, so it keeps all tags that it matches there",
                examples(&self.unranked)
            ));
        }
        warnings
    }
}

/// Returns the rule that a lone number, a duration or a word for "no retention" probably stands for.
fn intended_rule(rule: &str) -> Option<String> {
    let rule = rule.to_ascii_lowercase();
    if [
        "0",
        "all",
        "everything",
        "forever",
        "off",
        "none",
        "true",
        "false",
    ]
    .contains(&rule.as_str())
    {
        return Some("keep=all, which turns retention off".to_owned());
    }
    let unit = rule.trim_start_matches(|c: char| c.is_ascii_digit());
    let number = u64::from(rule.strip_suffix(unit)?.parse::<u32>().ok()?);
    let days = match unit.strip_suffix('s').unwrap_or(unit) {
        _ if unit.is_empty() => {
            return Some(format!(
                "'*:newest={number}', which keeps the newest images"
            ));
        }
        "h" | "hour" => number.div_ceil(24),
        "d" | "day" => number,
        "w" | "week" => number * 7,
        "m" | "mo" | "month" => number * 31,
        "y" | "year" => number * 365,
        _ => return None,
    };
    Some(format!(
        "'*:pushed={days}d', which keeps the tags of that period"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_the_intended_rule_and_accepts_correct_ones() {
        for (keep, expected) in [
            ("10", "'*:newest=10'"),
            ("v*,10", "'*:newest=10'"),
            ("30d", "'*:pushed=30d'"),
            ("2weeks", "'*:pushed=14d'"),
            ("36h", "'*:pushed=2d'"),
            ("forever", "keep=all"),
            ("ALL", "keep=all"),
            ("*:newest=10", ""),
            ("v*,!pr-*,pr-*:pushed=30d,@images", ""),
            ("1.2,3rc,main", ""),
        ] {
            let warnings = IdleRules::new(&keep.parse().unwrap()).warnings(false);
            assert_eq!(warnings.len(), usize::from(!expected.is_empty()), "{keep}");
            assert!(warnings.concat().contains(expected), "{warnings:?}");
        }
    }
}
