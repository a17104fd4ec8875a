//! Reference models that compute which tags Harbor, ECR, GitLab and zot keep under a retention
//! policy. They share no code with the translator.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use regex::Regex;
use serde_json::Value;

use crate::transfer::translate::tests::fixtures::{Image, TODAY};

/// The names of the tags that a policy keeps.
pub type Kept = BTreeSet<String>;

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Reads `3`, `"3"`, `"3d"` or `"3h"`.
fn number(value: &Value) -> Option<u64> {
    value.to_string().trim_matches(['"', 'd', 'h']).parse().ok()
}

fn search(regex: &str, text: &str) -> bool {
    thread_local!(static COMPILED: RefCell<HashMap<String, Regex>> = RefCell::default());
    COMPILED.with_borrow_mut(|compiled| {
        compiled
            .entry(regex.to_owned())
            .or_insert_with(|| Regex::new(regex).unwrap())
            .is_match(text)
    })
}

fn doublestar(pattern: &str, name: &str) -> bool {
    let steps = [
        (".", r"\."),
        ("?", "[^/]"),
        ("**/", "(.+/)?"),
        ("**", ".+"),
        ("*", "[^/]*"),
        ("{", "("),
        (",", "|"),
        ("}", ")"),
    ];
    let regex = steps.iter().fold(pattern.to_owned(), |regex, (from, to)| {
        regex.replace(from, to)
    });
    search(&format!("^{regex}$"), name)
}

/// Returns the `count` items with the latest `day`.
fn latest<T: Copy>(items: &[T], count: u64, day: impl Fn(T) -> u64) -> Vec<T> {
    let mut items = items.to_vec();
    items.sort_by_key(|item| Reverse(day(*item)));
    items.truncate(count as usize);
    items
}

/// Returns the items whose `day` is less than `hours` ago.
fn within<T: Copy>(items: &[T], hours: u64, day: impl Fn(T) -> u64) -> Vec<T> {
    items
        .iter()
        .copied()
        .filter(|item| (TODAY - day(*item)) * 24 < hours)
        .collect()
}

pub fn all_tags<'a>(images: impl IntoIterator<Item = &'a Image>) -> Kept {
    images
        .into_iter()
        .flat_map(Image::names)
        .map(str::to_owned)
        .collect()
}

pub fn harbor(policy: &Value, immutable: &[Value], repository: &str, images: &[Image]) -> Kept {
    let selects = |selector: &Value, name: &str| {
        doublestar(text(&selector["pattern"]), name)
            == ["matches", "repoMatches"].contains(&text(&selector["decoration"]))
    };
    let applies = |rule: &&Value| {
        rule["disabled"] != true && selects(&rule["scope_selectors"]["repository"][0], repository)
    };
    let selected = |rule: &Value| -> Vec<&Image> {
        images
            .iter()
            .filter(|image| {
                image
                    .names()
                    .any(|tag| selects(&rule["tag_selectors"][0], tag))
            })
            .collect()
    };
    let rules: Vec<&Value> = items(&policy["rules"]).filter(applies).collect();
    if rules.is_empty() || policy["trigger"]["settings"]["cron"] == "" {
        return all_tags(images);
    }
    let retained = rules.into_iter().flat_map(|rule| {
        let (template, images) = (text(&rule["template"]), selected(rule));
        let n = number(&rule["params"][template]).unwrap();
        match template {
            "latestPushedK" => latest(&images, n, Image::last_tagged),
            "latestPulledN" => latest(&images, n, |image| image.pulled),
            "nDaysSinceLastPush" => within(&images, n * 24, Image::last_tagged),
            "nDaysSinceLastPull" => within(&images, n * 24, |image| image.pulled),
            _ => images,
        }
    });
    all_tags(retained.chain(immutable.iter().filter(applies).flat_map(&selected)))
}

/// Returns the images that ECR keeps, including untagged ones.
pub fn ecr<'a>(policy: &Value, images: &'a [Image]) -> Vec<&'a Image> {
    let selects = |selection: &Value, image: &Image| {
        (selection["tagStatus"] != "untagged" || image.tags.is_empty())
            && items(&selection["tagPrefixList"])
                .all(|prefix| image.names().any(|tag| tag.starts_with(text(prefix))))
            && items(&selection["tagPatternList"])
                .all(|pattern| image.names().any(|tag| doublestar(text(pattern), tag)))
    };
    let is_kept = |image: &&Image| {
        let rules = items(&policy["rules"]).filter(|rule| selects(&rule["selection"], image));
        let first = rules.min_by_key(|rule| number(&rule["rulePriority"]));
        first
            .filter(|rule| rule["action"]["type"] == "expire")
            .is_none_or(|rule| {
                let selection = &rule["selection"];
                let peers: Vec<&Image> = images
                    .iter()
                    .filter(|peer| selects(selection, peer))
                    .collect();
                let n = number(&selection["countNumber"]).unwrap();
                let kept = match text(&selection["countType"]) {
                    "imageCountMoreThan" => latest(&peers, n, |peer| peer.pushed),
                    "sinceImagePushed" => within(&peers, n * 24, |peer| peer.pushed),
                    _ => within(&peers, n * 24, |peer| peer.pushed.max(peer.pulled)),
                };
                kept.contains(image)
            })
    };
    images.iter().filter(is_kept).collect()
}

#[derive(Clone, Copy)]
struct DatedTag<'a> {
    name: &'a str,
    pushed: u64,
    pulled: u64,
}

/// Evaluates twice, dating each tag first by its image and then by itself, and returns the tags
/// that either run keeps.
fn with_either_date(
    images: &[Image],
    evaluate: impl for<'a> Fn(Vec<DatedTag<'a>>) -> Vec<DatedTag<'a>>,
) -> Kept {
    let mut kept = Kept::new();
    for by_image in [true, false] {
        let tags = images.iter().flat_map(|image| {
            image.tags.iter().map(move |(name, day)| DatedTag {
                name,
                pushed: if by_image { image.pushed } else { *day },
                pulled: image.pulled,
            })
        });
        kept.extend(
            evaluate(tags.collect())
                .iter()
                .map(|tag| tag.name.to_owned()),
        );
    }
    kept
}

pub fn gitlab(policy: &Value, images: &[Image]) -> Kept {
    let matches = |key: &str, tag: &str| search(&format!(r"\A{}\z", text(&policy[key])), tag);
    with_either_date(images, |tags| {
        let (candidates, mut kept): (Vec<_>, Vec<_>) = tags.into_iter().partition(|tag| {
            policy["enabled"] == true
                && tag.name != "latest"
                && matches("name_regex", tag.name)
                && !matches("name_regex_keep", tag.name)
        });
        kept.extend(latest(
            &candidates,
            number(&policy["keep_n"]).unwrap_or(0),
            |tag| tag.pushed,
        ));
        kept.extend(within(
            &candidates,
            number(&policy["older_than"]).unwrap_or(0) * 24,
            |tag| tag.pushed,
        ));
        kept
    })
}

pub fn zot(config: &Value, repository: &str, images: &[Image]) -> Kept {
    let root = &config["storage"];
    let sub_store = repository
        .split_once('/')
        .and_then(|(route, _)| root["subPaths"].get(format!("/{route}")));
    let store = sub_store.unwrap_or(root);
    let selects = |pattern: &str| {
        doublestar(pattern, repository)
            || pattern
                .strip_suffix("/**")
                .is_some_and(|parent| doublestar(parent, repository))
    };
    let policy = items(&store["retention"]["policies"])
        .find(|policy| items(&policy["repositories"]).map(text).any(selects));
    let entries: Vec<&Value> = policy
        .into_iter()
        .flat_map(|policy| items(&policy["keepTags"]))
        .collect();
    if entries.is_empty() || store["gc"] == false || store["retention"]["dryRun"] == true {
        return all_tags(images);
    }
    with_either_date(images, |mut tags| {
        let mut kept = Vec::new();
        for entry in &entries {
            let patterns: Vec<&str> = items(&entry["patterns"]).map(text).collect();
            let group: Vec<_>;
            (group, tags) = tags.into_iter().partition(|tag| {
                patterns.is_empty() || patterns.iter().any(|regex| search(regex, tag.name))
            });
            let count = |key: &str| number(&entry[key]).filter(|n| *n > 0);
            let limits = [
                count("mostRecentlyPushedCount").map(|n| latest(&group, n, |tag| tag.pushed)),
                count("mostRecentlyPulledCount").map(|n| latest(&group, n, |tag| tag.pulled)),
                number(&entry["pushedWithin"]).map(|hours| within(&group, hours, |tag| tag.pushed)),
                number(&entry["pulledWithin"])
                    .map(|hours| within(&group, hours, |tag| tag.pushed.max(tag.pulled))),
            ];
            if limits.iter().all(Option::is_none) {
                kept.extend(group)
            } else {
                kept.extend(limits.into_iter().flatten().flatten())
            }
        }
        kept
    })
}
