//! Tag retention rules. A tag is kept if any rule keeps it.
//!
//! A rule is a selector with an optional condition: `v*`, `pr-*:pushed=14d`, `*:newest=10`.
//! The selector `A|B!C|D` matches A or B, except C and D; `!C` is short for `*!C`.
//! The list item `@images` makes all rules apply to images rather than to single tags.

use std::collections::{HashMap, HashSet};
use std::str::FromStr;
use std::sync::Arc;

use crate::model::oci::{Digest, Tag};
use crate::model::policy::candidate::{Candidate, PullCoverage, RankClass};
use crate::model::policy::glob::{TagPattern, matches};
use crate::model::policy::key::Invalid;
use crate::model::policy::ranking;

/// The policy value that keeps every tag.
const ALL: &str = "all";
const IMAGES: &str = "@images";
const MAX_LENGTH: usize = 2000;
const DAY_MS: u64 = 24 * 3600 * 1000;
const MAX_DAYS: u64 = 3650;

/// The value of the `keep` policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keep {
    text: Arc<str>,
    /// Empty for `all`.
    rules: Vec<Rule>,
    is_per_image: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    text: String,
    /// Globs. An empty list matches every tag.
    include: Vec<String>,
    exclude: Vec<String>,
    condition: Condition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    All,
    /// Tagged within this many milliseconds.
    Pushed(u64),
    /// Tagged or pulled within this many milliseconds.
    Pulled(u64),
    Newest(usize),
    Highest(usize),
}

/// The input of `Keep::evaluate_pushed`: a pushed tag, with the times at which it last moved and
/// was last pulled, in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg(test)]
pub struct TagFacts {
    pub tag: Tag,
    pub digest: Digest,
    pub moved_at_ms: u64,
    pub pulled_at_ms: u64,
}

/// The decision for a tag, with the rule or reason that keeps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetentionDecision {
    /// Kept indefinitely.
    Stays(String),
    /// Kept until this time, unless a push or pull extends it.
    StaysUntil(String, u64),
    /// Deleted, because no rule keeps it.
    Goes,
}

impl RetentionDecision {
    fn expiry_ms(&self) -> u64 {
        match self {
            RetentionDecision::Stays(_) => u64::MAX,
            RetentionDecision::StaysUntil(_, until_ms) => *until_ms,
            RetentionDecision::Goes => 0,
        }
    }
}

/// The times by which a tag is evaluated: its own, or under `@images` those of its whole image.
#[derive(Clone, Copy)]
struct Times {
    /// When it was first and last tagged, if known.
    tagged_ms: Option<(u64, u64)>,
    used_ms: u64,
}

fn invalid(rule: &str) -> Invalid {
    let excerpt: String = rule.chars().take(80).collect();
    Invalid(format!(
        "keep must be all or a comma-separated list of rules, but {excerpt:?} is not a valid rule; \
         examples: v*, !pr-*, *:newest=10, *:highest=5, *:pushed=30d, *:pulled=90d"
    ))
}

fn parse_globs(text: &str) -> Option<Vec<String>> {
    let glob = |glob: &str| glob.parse::<TagPattern>().ok().map(|_| glob.to_owned());
    text.split('|').map(glob).collect()
}

fn parse_rule(text: &str) -> Option<Rule> {
    let (tags, condition) = text.split_once(':').unwrap_or((text, ""));
    let number = |text: &str| {
        text.parse::<u64>()
            .ok()
            .filter(|n| *n > 0 && text == n.to_string())
    };
    let days = |text: &str| {
        let days = number(text.strip_suffix('d')?);
        days.filter(|days| *days <= MAX_DAYS)
            .map(|days| days * DAY_MS)
    };
    let count = |text: &str| number(text).and_then(|n| usize::try_from(n).ok());
    let condition = match condition.split_once('=') {
        None if text == tags => Condition::All,
        Some(("pushed", time)) => Condition::Pushed(days(time)?),
        Some(("pulled", time)) => Condition::Pulled(days(time)?),
        Some(("newest", n)) => Condition::Newest(count(n)?),
        Some(("highest", n)) => Condition::Highest(count(n)?),
        _ => return None,
    };
    let (include, exclude) = match tags.split_once('!') {
        None => (parse_globs(tags)?, Vec::new()),
        Some(("", exclude)) => (Vec::new(), parse_globs(exclude)?),
        Some((include, exclude)) => (parse_globs(include)?, parse_globs(exclude)?),
    };
    Some(Rule {
        text: text.to_owned(),
        include,
        exclude,
        condition,
    })
}

impl FromStr for Keep {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Keep, Invalid> {
        if text == ALL {
            return Ok(Keep::all());
        }
        let (flags, rules): (Vec<_>, Vec<_>) = text.split(',').partition(|item| *item == IMAGES);
        // `all,@images` would otherwise keep only a tag named "all".
        if text.len() > MAX_LENGTH || rules.is_empty() || rules == [ALL] {
            return Err(invalid(text));
        }
        let rules = rules
            .into_iter()
            .map(|text| parse_rule(text).ok_or_else(|| invalid(text)));
        Ok(Keep {
            text: text.into(),
            rules: rules.collect::<Result<_, _>>()?,
            is_per_image: !flags.is_empty(),
        })
    }
}

impl Keep {
    pub fn all() -> Keep {
        Keep {
            text: ALL.into(),
            rules: Vec::new(),
            is_per_image: false,
        }
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn is_all(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns whether the policy contains `@images`.
    pub(crate) fn is_per_image(&self) -> bool {
        self.is_per_image
    }

    /// Returns the rules that select none of `tags`.
    pub(crate) fn unmatched_rules(&self, tags: &[&Tag]) -> Vec<&str> {
        let unmatched = self
            .rules
            .iter()
            .filter(|rule| !tags.iter().any(|tag| rule.selects(tag)));
        unmatched.map(|rule| rule.text.as_str()).collect()
    }

    /// Returns whether the policy is a lone number or duration, which only looks like a limit.
    pub(crate) fn is_lone_number(&self) -> bool {
        self.text.starts_with(|first: char| first.is_ascii_digit())
            && self.text.bytes().all(|byte| byte.is_ascii_alphanumeric())
    }

    /// Returns whether a pattern of some rule matches `tag`, even if the rule then excludes it.
    pub(crate) fn has_pattern_for(&self, tag: &Tag) -> bool {
        self.rules.iter().any(|rule| rule.includes(tag))
    }

    /// Returns whether a `highest=` rule selects some of `tags`, but finds no version among them.
    pub(crate) fn ranks_nothing(&self, tags: &[&Tag]) -> bool {
        let mut rules = self
            .rules
            .iter()
            .filter(|rule| matches!(rule.condition, Condition::Highest(_)));
        rules.any(|rule| {
            let (prefixes, mut selected) = (
                rule.prefixes(),
                tags.iter().filter(|tag| rule.selects(tag)).peekable(),
            );
            selected.peek().is_some()
                && !selected.any(|tag| ranking::is_version(tag.as_str(), &prefixes))
        })
    }

    fn pull_rules(&self) -> impl Iterator<Item = &Rule> {
        self.rules
            .iter()
            .filter(|rule| matches!(rule.condition, Condition::Pulled(_)))
    }

    /// Returns whether the policy has a `pulled=` rule.
    pub(crate) fn has_pull_rule(&self) -> bool {
        self.pull_rules().next().is_some()
    }

    /// Returns whether a pull could change the decision for `tag`.
    pub(crate) fn depends_on_pulls(&self, tag: &Tag) -> bool {
        self.pull_rules()
            .any(|rule| self.is_per_image || rule.selects(tag))
    }

    /// Like [`Keep::evaluate`], for pushed tags whose pulls are either all known or all unknown.
    #[cfg(test)]
    pub(crate) fn evaluate_pushed(
        &self,
        tags: &[TagFacts],
        now_ms: u64,
        knows_pulls: bool,
    ) -> Vec<RetentionDecision> {
        let candidate = |pushed_tag: &TagFacts| Candidate {
            tag: pushed_tag.tag.clone(),
            digest: pushed_tag.digest.clone(),
            class: match crate::model::oci::subject_of_tag(pushed_tag.tag.as_str()) {
                Some(_) => RankClass::Unranked,
                None => RankClass::Pushed,
            },
            tagged_at_ms: Some(pushed_tag.moved_at_ms),
            stored_at_ms: None,
            used_at_ms: pushed_tag.moved_at_ms.max(pushed_tag.pulled_at_ms),
        };
        let tags: Vec<_> = tags.iter().map(candidate).collect();
        let coverage = knows_pulls.then_some(PullCoverage {
            since_ms: 0,
            until_ms: now_ms,
        });
        self.evaluate(&tags, now_ms, coverage)
    }

    /// Decides on all tags of one repository, in the order given. `coverage` is the period for
    /// which all pulls are known. If it is `None`, a `pulled=` rule keeps all tags that it selects.
    pub(crate) fn evaluate(
        &self,
        tags: &[Candidate],
        now_ms: u64,
        coverage: Option<PullCoverage>,
    ) -> Vec<RetentionDecision> {
        if self.is_all() {
            return vec![RetentionDecision::Stays(ALL.to_owned()); tags.len()];
        }
        let times = self.times(tags);
        let mut decisions = vec![RetentionDecision::Goes; tags.len()];
        for rule in &self.rules {
            let selected: Vec<_> = (0..tags.len())
                .filter(|i| rule.selects(&tags[*i].tag))
                .collect();
            let top = rule.rank(selected.iter().map(|i| (&tags[*i], times[*i])));
            for i in selected {
                if matches!(decisions[i], RetentionDecision::Stays(_)) {
                    continue;
                }
                let decision = rule.decide(&tags[i], times[i], &top, now_ms, coverage);
                if decision.expiry_ms() > decisions[i].expiry_ms() {
                    decisions[i] = decision;
                }
            }
        }
        self.extend_to_images(tags, &mut decisions);
        decisions
    }

    /// Under `@images`, keeps every tag for as long as any tag of its image is kept.
    pub(crate) fn extend_to_images(&self, tags: &[Candidate], decisions: &mut [RetentionDecision]) {
        if !self.is_per_image {
            return;
        }
        let mut expiries: HashMap<&Digest, u64> = HashMap::new();
        for (tag, decision) in tags.iter().zip(&*decisions) {
            let expiry_ms = expiries.entry(&tag.digest).or_default();
            *expiry_ms = decision.expiry_ms().max(*expiry_ms);
        }
        for (tag, decision) in tags.iter().zip(decisions) {
            match expiries[&tag.digest] {
                until_ms if until_ms == decision.expiry_ms() => {}
                u64::MAX => *decision = RetentionDecision::Stays(IMAGES.to_owned()),
                until_ms => *decision = RetentionDecision::StaysUntil(IMAGES.to_owned(), until_ms),
            }
        }
    }

    fn times(&self, tags: &[Candidate]) -> Vec<Times> {
        let own = |tag: &Candidate| Times {
            tagged_ms: tag.tagged_at_ms.map(|at_ms| (at_ms, at_ms)),
            used_ms: tag.used_at_ms,
        };
        if !self.is_per_image {
            return tags.iter().map(own).collect();
        }
        let mut images = HashMap::new();
        for tag in tags {
            let image = images.entry(&tag.digest).or_insert_with(|| own(tag));
            let stored_ms = tag.stored_at_ms.unwrap_or(u64::MAX);
            let known = image.tagged_ms.zip(tag.tagged_at_ms);
            image.tagged_ms =
                known.map(|((first, last), at)| (first.min(at).min(stored_ms), last.max(at)));
            image.used_ms = image.used_ms.max(tag.used_at_ms);
        }
        tags.iter().map(|tag| images[&tag.digest]).collect()
    }
}

fn matches_any(globs: &[String], tag: &Tag) -> bool {
    let is_match = |glob: &String| matches(glob.as_bytes(), tag.as_str().as_bytes());
    globs.iter().any(is_match)
}

impl Rule {
    fn includes(&self, tag: &Tag) -> bool {
        self.include.is_empty() || matches_any(&self.include, tag)
    }

    fn selects(&self, tag: &Tag) -> bool {
        self.includes(tag) && !matches_any(&self.exclude, tag)
    }

    /// Returns the literal text before the first wildcard of each glob.
    fn prefixes(&self) -> Vec<&str> {
        let globs = self.include.iter();
        globs
            .filter_map(|glob| Some(glob.split_once(['*', '?'])?.0))
            .collect()
    }

    /// Returns the images at the top of this rule's ranking, if it has one.
    fn rank<'a>(&self, tags: impl Iterator<Item = (&'a Candidate, Times)>) -> HashSet<&'a Digest> {
        match self.condition {
            Condition::Newest(count) => {
                let dated = tags.filter_map(|(tag, times)| Some((tag, times.tagged_ms?)));
                ranking::newest(dated, count)
            }
            Condition::Highest(count) => {
                ranking::highest(tags.map(|(tag, _)| tag), &self.prefixes(), count)
            }
            _ => HashSet::new(),
        }
    }

    fn decide(
        &self,
        tag: &Candidate,
        times: Times,
        top: &HashSet<&Digest>,
        now_ms: u64,
        coverage: Option<PullCoverage>,
    ) -> RetentionDecision {
        let keep_because =
            |reason: &str| RetentionDecision::Stays(format!("{} ({reason})", self.text));
        let until = |expiry_ms: u64, known_until_ms: u64| {
            if expiry_ms > known_until_ms {
                RetentionDecision::StaysUntil(self.text.clone(), expiry_ms)
            } else {
                RetentionDecision::Goes
            }
        };
        match (self.condition, times.tagged_ms, coverage) {
            (Condition::All, ..) => RetentionDecision::Stays(self.text.clone()),
            (Condition::Pushed(_) | Condition::Newest(_), None, _) => keep_because("age unknown"),
            (Condition::Pushed(period_ms), Some((_, last_ms)), _) => {
                until(last_ms.saturating_add(period_ms), now_ms)
            }
            (Condition::Pulled(_), _, None) => keep_because("pulls unknown"),
            (Condition::Pulled(period_ms), _, Some(coverage)) => {
                let idle_since_ms = coverage.idle_since_ms(times.used_ms);
                until(
                    idle_since_ms.saturating_add(period_ms),
                    coverage.until_ms.min(now_ms),
                )
            }
            (Condition::Newest(_) | Condition::Highest(_), ..) => match tag.class {
                RankClass::Unranked => keep_because("not ranked"),
                _ if top.is_empty() => keep_because("not ranked"),
                _ if top.contains(&tag.digest) => RetentionDecision::Stays(self.text.clone()),
                _ => RetentionDecision::Goes,
            },
        }
    }
}
