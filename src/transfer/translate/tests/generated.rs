//! Property tests with seeded random policies, repositories and tags. A translated policy must
//! never delete a tag that the reference model of the original registry keeps.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::model::policy::{Keep, matches_glob};
use crate::transfer::translate::document::rules;
use crate::transfer::translate::harbor;
use crate::transfer::translate::tags::TagBounds;
use crate::transfer::translate::tests::fixtures::{
    Image, TODAY, deleted, ecr_rule, harbor_policy, harbor_rule,
};
use crate::transfer::translate::tests::reference;
use crate::transfer::translate::tests::reference::Kept;
use crate::transfer::translate::translated::{PLACEHOLDER, Translated};

const SEEDS: u64 = 1000;
const TAGS: &str = "latest v1 v1.0 v1.1 v2.0 v2-prod vnext 1.4.2 prod prod-1 eu-prod pr-1 pr-22 pr-x main main-2 dev abc1234 all";
const REPOSITORIES: &str = "t t/app t/prod t/prod-eu t/prod/db t2 cache cache/x web/cache";
const SCOPES: &str =
    "** ** ** ** * t t/* t/** t/prod* t/prod/** cache {cache,t/app} **/cache t? [ct]*/** */prod";
const GLOBS: &str = "** ** v* v?.? *prod* prod pr-* {main,dev} {v1,pr-}* v[12]* v[0-9]* [^v]* all";
const REGEXES: &str = r".* .* .+ v.* ^v -prod$ prod pr-.* pr-\d+ main|dev (main|v.+) ^v[0-9]+ v\d+\.\d+ [0-9a-f]{7} (?i)V1.* v1(\.0)?";

struct Generator(SmallRng);

impl Generator {
    fn below(&mut self, end: u64) -> u64 {
        self.0.random_range(0..end)
    }

    fn one_in(&mut self, odds: u64) -> bool {
        self.below(odds) == 0
    }

    /// Picks one of the space-separated `words`.
    fn pick(&mut self, words: &'static str) -> &'static str {
        let words: Vec<&str> = words.split(' ').collect();
        words[self.0.random_range(0..words.len())]
    }

    /// Generates between `min` and `max` items, inclusive.
    fn vec_of<T>(&mut self, min: u64, max: u64, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.0.random_range(min..=max))
            .map(|_| item(self))
            .collect()
    }

    /// Includes untagged images, images with several tags, later retagging and equal times.
    fn images(&mut self) -> Vec<Image> {
        let mut images = self.vec_of(6, 24, |random| {
            let age = random.below(20);
            let pulled = random.below(2) * (TODAY - random.below(age + 1));
            Image {
                tags: Vec::new(),
                pushed: TODAY - age,
                pulled,
            }
        });
        for tag in TAGS.split(' ') {
            let index = self.0.random_range(0..images.len());
            let image = &mut images[index];
            let day = if image.tags.is_empty() || self.one_in(2) {
                image.pushed
            } else {
                self.0.random_range(image.pushed..=TODAY)
            };
            image.tags.push((tag.to_owned(), day));
        }
        images
    }

    fn harbor_rule(&mut self) -> Value {
        let [scope, tags] = [SCOPES, GLOBS].map(|patterns| {
            let negation = if self.one_in(4) { "!" } else { "" };
            format!("{negation}{}", self.pick(patterns))
        });
        let template = self.pick("always latestPushedK latestPushedK latestPulledN nDaysSinceLastPush nDaysSinceLastPull");
        let mut rule = harbor_rule(&scope, &tags, template, self.below(6));
        rule["disabled"] = self.one_in(8).into();
        rule
    }

    fn harbor(&mut self) -> Value {
        let mut policy = harbor_policy(&self.vec_of(1, 4, Self::harbor_rule));
        if self.one_in(10) {
            policy["trigger"]["settings"]["cron"] = "".into();
        }
        policy
    }

    fn ecr(&mut self) -> Value {
        let mut serial = 0;
        let rules = self.vec_of(1, 4, |random| {
            serial += 1;
            let tags = random.pick("any any untagged v v1 pr prod *prod* * v*.0 v,pr main*,*prod");
            let count_type = random
                .pick("imageCountMoreThan imageCountMoreThan sinceImagePushed sinceImagePulled");
            let mut rule = ecr_rule(
                random.below(9) * 10 + serial,
                tags,
                count_type,
                1 + random.below(6),
            );
            if random.one_in(10) {
                rule["action"]["type"] = "transition".into();
            }
            rule
        });
        json!({"rules": rules})
    }

    fn gitlab(&mut self) -> Value {
        json!({
            "cadence": "1d",
            "enabled": !self.one_in(10),
            "name_regex": (!self.one_in(10)).then(|| self.pick(REGEXES)),
            "name_regex_keep": self.one_in(2).then(|| self.pick(REGEXES)),
            "keep_n": serde_json::from_str::<Value>(self.pick(r#"null 0 1 2 5 "3""#)).unwrap(),
            "older_than": self.one_in(2).then(|| self.pick("1d 7d 14d 4000d")),
        })
    }

    fn zot_entry(&mut self) -> Value {
        json!({
            "patterns": self.vec_of(0, 2, |random| random.pick(REGEXES)),
            "mostRecentlyPushedCount": self.below(4),
            "mostRecentlyPulledCount": self.one_in(8).then(|| self.below(4)),
            "pushedWithin": self.one_in(3).then(|| self.pick("1h 36h 168h")),
            "pulledWithin": self.one_in(3).then(|| self.pick("1h 36h 168h")),
        })
    }

    fn zot_store(&mut self) -> Value {
        let policies = self.vec_of(1, 3, |random| {
            let repositories = random.vec_of(1, 2, |random| random.pick(SCOPES));
            json!({"repositories": repositories, "keepTags": random.vec_of(0, 3, Self::zot_entry)})
        });
        json!({"gc": !self.one_in(12), "retention": {"dryRun": self.one_in(12), "policies": policies}})
    }

    fn zot(&mut self) -> Value {
        let mut storage = self.zot_store();
        if self.one_in(4) {
            storage["subPaths"] = json!({"/t": self.zot_store()});
        }
        json!({"storage": storage})
    }

    fn regex(&mut self, depth: u64) -> String {
        let parts = self.vec_of(1, 3, |random| {
            let atom = if depth > 0 && random.one_in(3) {
                random
                    .vec_of(1, 3, |random| random.regex(depth - 1))
                    .join("|")
            } else {
                random
                    .pick(r"a b 1 . . \. \d [ab] [^a] ^ $ \b / \*")
                    .to_owned()
            };
            format!(
                "({atom}){}",
                random.pick("{1} {1} {1} {1} * + ? {2} {1,2} {0,9}")
            )
        });
        parts.concat()
    }

    /// Replaces one value in the document with a value of a random type.
    fn corrupt(&mut self, value: &mut Value) {
        let mut children: Vec<&mut Value> = match value {
            Value::Array(items) => items.iter_mut().collect(),
            Value::Object(fields) => fields.values_mut().collect(),
            _ => Vec::new(),
        };
        if !children.is_empty() && !self.one_in(8) {
            let index = self.0.random_range(0..children.len());
            return self.corrupt(children.swap_remove(index));
        }
        let junk = r#"null true -1 1.5 18446744073709551615 "" "é{[(" "a';b" "a,b:c" "/" "(a{99}){99}" [] [1] {}"#;
        *value = serde_json::from_str(self.pick(junk)).unwrap();
    }
}

fn generators() -> impl Iterator<Item = (u64, Generator)> {
    (0..SEEDS).map(|seed| (seed, Generator(SmallRng::seed_from_u64(seed))))
}

/// Runs `case` for every seed, and asserts that no tag that the original policy keeps is deleted.
///
/// `case` returns a policy, its translation, and the tags that the original keeps by repository.
/// The translations must also make `min_percent` of the originals' deletions, so that keeping
/// everything fails the test.
fn compare(
    min_percent: usize,
    case: impl Fn(&mut Generator, &[Image]) -> (Value, Translated, Vec<(String, Kept)>),
) {
    let (mut translated_deletions, mut original_deletions) = (0, 0);
    for (seed, mut random) in generators() {
        let images = random.images();
        let (policy, translated, repositories) = case(&mut random, &images);
        for (repository, kept) in repositories {
            for tag in deleted(&translated, &repository, &images) {
                assert!(
                    !kept.contains(&tag),
                    "seed {seed}: {repository}:{tag}\n{policy}\n{translated:?}\n{images:?}"
                );
                translated_deletions += 1;
            }
            original_deletions += TAGS.split(' ').count() - kept.len();
        }
    }
    println!("{translated_deletions} of {original_deletions} deletions");
    assert!(translated_deletions * 100 > original_deletions * min_percent);
}

#[test]
fn no_tag_that_harbor_keeps_is_deleted() {
    compare(25, |random, images| {
        let (policy, immutable) = (random.harbor(), random.vec_of(0, 1, Generator::harbor_rule));
        let kept = |name| {
            (
                format!("shop/{name}"),
                reference::harbor(&policy, &immutable, name, images),
            )
        };
        let kept = REPOSITORIES.split(' ').map(kept).collect();
        (
            json!([policy, immutable]),
            harbor::project("shop", &policy, &immutable),
            kept,
        )
    });
}

#[test]
fn no_image_that_ecr_keeps_is_deleted() {
    compare(45, |random, images| {
        let policy = random.ecr();
        let translated = rules(&policy.to_string()).unwrap();
        let kept = reference::ecr(&policy, images);
        for days in translated
            .policies
            .iter()
            .flat_map(|policy| &policy.untagged)
        {
            let days: u64 = days.trim_end_matches('d').parse().unwrap();
            let expires = |image: &&Image| image.tags.is_empty() && image.pushed + days <= TODAY;
            assert!(!kept.iter().any(expires), "{policy}\n{images:?}");
        }
        (
            policy,
            translated,
            vec![(PLACEHOLDER.to_owned(), reference::all_tags(kept))],
        )
    });
}

#[test]
fn no_tag_that_gitlab_keeps_is_deleted() {
    compare(45, |random, images| {
        let policy = random.gitlab();
        let translated = rules(&policy.to_string()).unwrap();
        let kept = reference::gitlab(&policy, images);
        (policy, translated, vec![(PLACEHOLDER.to_owned(), kept)])
    });
}

#[test]
fn no_tag_that_zot_keeps_is_deleted() {
    compare(30, |random, images| {
        let config = random.zot();
        let translated = rules(&config.to_string()).unwrap();
        let kept = |name: &str| (name.to_owned(), reference::zot(&config, name, images));
        let kept = REPOSITORIES.split(' ').map(kept).collect();
        (config, translated, kept)
    });
}

#[test]
fn globs_bound_a_regular_expression_from_both_sides() {
    for (seed, mut random) in generators() {
        let text = [random.pick("^ ()"), &random.regex(2), random.pick("$ ()")].concat();
        let regex = regex::bytes::Regex::new(&format!("(?-u){text}")).unwrap();
        let tags = TagBounds::from_regex(&text);
        for _ in 0..30 {
            let tag = random
                .vec_of(1, 5, |random| random.pick("a b 1 ."))
                .concat();
            let any = |globs: &[String]| {
                globs
                    .iter()
                    .any(|glob| matches_glob(glob.as_bytes(), tag.as_bytes()))
            };
            let matches = [
                any(&tags.certain),
                regex.is_match(tag.as_bytes()),
                any(&tags.possible),
            ];
            assert!(
                matches.is_sorted(),
                "seed {seed}: {text} on {tag}: {tags:?}"
            );
        }
    }
}

#[test]
fn malformed_policy_is_rejected_or_yields_valid_command() {
    for (seed, mut random) in generators() {
        for mut file in [random.harbor(), random.ecr(), random.gitlab(), random.zot()] {
            random.corrupt(&mut file);
            for policy in rules(&file.to_string()).unwrap_or_default().policies {
                let prefix = policy.prefix.replace(PLACEHOLDER, "shop");
                let is_valid = prefix.parse::<crate::model::policy::Prefix>().is_ok()
                    && policy.keep.parse::<Keep>().is_ok();
                assert!(is_valid, "seed {seed}: {policy:?}");
            }
        }
    }
}
