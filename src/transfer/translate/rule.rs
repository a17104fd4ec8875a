//! Builds values for the `keep` retention policy from tag globs and limits.
//!
//! A value is a comma-separated list of `INCLUDE!EXCLUDE:LIMIT` rules, such as
//! `v*,!latest:newest=10`. A tag is deleted unless a rule keeps it. The item `@images` makes the
//! rules apply to whole images instead of single tags.

use std::fmt;

use serde_json::Value;

use crate::model::policy::matches_glob;
use crate::model::units;

pub const KEEP_ALL: &str = "all";
/// The longest period that a policy accepts.
const MAX_DAYS: u64 = 3650;
const DAY_MS: u128 = 24 * 3600 * 1000;

/// Which of its selected tags a rule keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Always,
    Newest(u64),
    PushedDays(u64),
    PulledDays(u64),
}

/// Reads a count that is written as a number or as a string.
pub fn count(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// Returns the shortest valid period of at least `days`, if there is one.
pub fn period(days: u64) -> Option<u64> {
    (days <= MAX_DAYS).then_some(days.max(1))
}

/// Reads a duration such as `90d` or `36h`, rounded up to whole days.
pub fn duration_days(value: &Value) -> Option<u64> {
    let duration = units::duration(value.as_str()?).ok()?;
    period(duration.as_millis().div_ceil(DAY_MS).try_into().ok()?)
}

/// Reads an optional list. Returns `None` for any other type.
pub fn list(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Null => Some(&[]),
        _ => value.as_array().map(Vec::as_slice),
    }
}

/// Reads an optional list of strings. Returns `None` for any other type.
pub fn strings(value: &Value) -> Option<Vec<&str>> {
    list(value)?.iter().map(Value::as_str).collect()
}

pub fn any_tag() -> Vec<String> {
    vec!["*".to_owned()]
}

/// One item of a `keep` value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    include: Vec<String>,
    exclude: Vec<String>,
    limit: Limit,
}

impl Rule {
    /// Returns `None` if the rule selects no tag. Globs that have no effect are omitted.
    pub fn new(include: &[String], exclude: &[String], limit: Limit) -> Option<Rule> {
        let (mut include, mut exclude) = (distinct(include), distinct(exclude));
        include.retain(|glob| !exclude.iter().any(|other| covers(other, glob)));
        exclude.retain(|glob| include.iter().any(|other| may_overlap(other, glob)));
        (!include.is_empty()).then_some(Rule {
            include,
            exclude,
            limit,
        })
    }

    pub(crate) fn keep_all() -> Rule {
        Rule {
            include: any_tag(),
            exclude: Vec::new(),
            limit: Limit::Always,
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (
            self.include.join("|").as_str(),
            self.exclude.join("|").as_str(),
        ) {
            (include, "") => f.write_str(include),
            ("*", exclude) => write!(f, "!{exclude}"),
            (include, exclude) => write!(f, "{include}!{exclude}"),
        }?;
        match self.limit {
            Limit::Always => Ok(()),
            Limit::Newest(count) => write!(f, ":newest={}", count.max(1)),
            Limit::PushedDays(days) => write!(f, ":pushed={days}d"),
            Limit::PulledDays(days) => write!(f, ":pulled={days}d"),
        }
    }
}

/// Returns true only if `outer` matches every tag that `inner` matches.
fn covers(outer: &str, inner: &str) -> bool {
    outer == inner || !outer.contains('?') && matches_glob(outer.as_bytes(), inner.as_bytes())
}

/// Returns false only if no tag matches both globs.
fn may_overlap(left: &str, right: &str) -> bool {
    left.chars()
        .zip(right.chars())
        .take_while(|(left, right)| *left != '*' && *right != '*')
        .all(|(left, right)| left == right || left == '?' || right == '?')
}

/// Removes duplicates and preserves the order.
pub fn distinct<T: Clone + PartialEq>(items: &[T]) -> Vec<T> {
    let mut distinct = Vec::new();
    for item in items {
        if !distinct.contains(item) {
            distinct.push(item.clone());
        }
    }
    distinct
}

/// Formats `rules` as the value of a `keep` policy. An empty list keeps all tags.
pub fn keep_value(rules: &[Rule]) -> String {
    if rules.is_empty() || rules.contains(&Rule::keep_all()) {
        return KEEP_ALL.to_owned();
    }
    let items: Vec<String> = distinct(rules).iter().map(Rule::to_string).collect();
    // Other registries keep or date an image as a whole. Without `@images`, a kept image could lose
    // a tag, and retagging an old image could displace a newer one.
    items.join(",") + ",@images"
}

/// Converts an ordered list, in which the first matching entry decides, into `keep` rules, in which
/// any matching rule keeps a tag.
#[derive(Default)]
pub struct FirstMatch {
    pub rules: Vec<Rule>,
    /// Globs of all earlier entries.
    matched: Vec<String>,
    /// Globs of the earlier entries that delete tags.
    limited: Vec<String>,
}

impl FirstMatch {
    /// Appends an entry that keeps the tags within any of `limits`, and deletes its other tags.
    pub fn push(&mut self, globs: &[String], limits: &[Limit]) {
        if limits.contains(&Limit::Always) {
            self.rules
                .extend(Rule::new(globs, &self.limited, Limit::Always));
        } else {
            for limit in limits {
                let exclude = match limit {
                    // Tags that are kept anyway must not use up the count.
                    Limit::Newest(_) => &self.matched,
                    _ => &self.limited,
                };
                self.rules.extend(Rule::new(globs, exclude, *limit));
            }
            self.limited.extend_from_slice(globs);
        }
        self.matched.extend_from_slice(globs);
    }
}
