//! Rules that select the images to transfer and map their repository names to the target.
//!
//! Rules come from the command line or from a sync list (a skopeo, regsync or zot file). A pass is
//! one transfer with one `ImageSelector`.

use regex::Regex;
use semver::VersionReq;

use crate::model::oci::subject_of_tag;
use crate::model::policy::matches_glob;
use crate::transfer::attributes::AttributeFilter;
use crate::transfer::range::{VersionRange, semantic_version};

/// Matches a repository name or a tag.
#[derive(Clone, Debug)]
pub enum Pattern {
    Exactly(String),
    /// A glob, such as `team/*`.
    Glob(String),
    /// A regular expression, which is not implicitly anchored.
    Regex(Regex),
}

impl Pattern {
    pub(super) fn regex(text: &str) -> Result<Pattern, String> {
        let regex = Regex::new(text)
            .map_err(|error| format!("invalid regular expression {text:?}: {error}"));
        regex.map(Pattern::Regex)
    }

    fn matches(&self, name: &str) -> bool {
        match self {
            Pattern::Exactly(expected) => expected == name,
            Pattern::Glob(glob) => matches_glob(glob.as_bytes(), name.as_bytes()),
            Pattern::Regex(regex) => regex.is_match(name),
        }
    }
}

/// A set of repository names or tags, defined by include and exclude patterns.
#[derive(Clone, Debug, Default)]
pub struct NameFilter {
    /// The patterns to include. An empty list includes every name.
    pub these: Vec<Pattern>,
    /// The patterns to exclude.
    pub without: Vec<Pattern>,
}

impl NameFilter {
    /// Matches exactly `names`, or every name if there are none.
    pub fn exactly(names: impl IntoIterator<Item = String>) -> NameFilter {
        NameFilter {
            these: names.into_iter().map(Pattern::Exactly).collect(),
            without: Vec::new(),
        }
    }

    fn contains(&self, name: &str) -> bool {
        let any = |patterns: &[Pattern]| patterns.iter().any(|pattern| pattern.matches(name));
        (self.these.is_empty() || any(&self.these)) && !any(&self.without)
    }

    /// Returns the included names, or `None` unless they are all given literally.
    fn literal_names(&self) -> Option<Vec<String>> {
        let as_literal = |pattern: &Pattern| match pattern {
            Pattern::Exactly(name) => Some(name.clone()),
            _ => None,
        };
        let names: Option<Vec<String>> = self.these.iter().map(as_literal).collect();
        names.filter(|names| !names.is_empty())
    }
}

/// Selects images by repository, tag and version, and renames their repository for the target.
#[derive(Clone, Debug, Default)]
pub struct Rule {
    pub repositories: NameFilter,
    pub tags: NameFilter,
    /// Requirements in Cargo's syntax, for library callers. A tag must meet one; an empty list
    /// accepts any version.
    pub versions: Option<Vec<VersionReq>>,
    /// Ranges from a sync list. If there are any, a tag must be in one of them.
    pub ranges: Vec<VersionRange>,
    /// The prefix to remove from the repository name.
    pub strip: String,
    /// The namespace to prepend after `strip` is removed.
    pub prefix: String,
}

fn cargo_version(tag: &str) -> Option<semver::Version> {
    let version = semantic_version(tag)?;
    Some(semver::Version {
        pre: version.prerelease().parse().ok()?,
        ..semver::Version::new(version.major(), version.minor(), version.patch())
    })
}

impl Rule {
    /// Returns whether one pass can serve both rules. A pass copies an image to a single target. It
    /// also either lists the source or requests explicit names, and only explicit names can be
    /// digests or be reported as missing.
    pub(super) fn can_share_pass(&self, other: &Rule) -> bool {
        match (
            self.repositories.literal_names(),
            other.repositories.literal_names(),
        ) {
            (Some(names), Some(_))
                if !names.iter().any(|name| other.repositories.contains(name)) =>
            {
                true
            }
            (Some(_), None) | (None, Some(_)) => false,
            _ => {
                (&self.strip, &self.prefix) == (&other.strip, &other.prefix)
                    && self.tags.literal_names().is_some() == other.tags.literal_names().is_some()
            }
        }
    }

    /// Returns `REPOSITORY` or `REPOSITORY:TAG` if the rule names exactly one.
    pub(super) fn literal(&self) -> Option<String> {
        match (&self.repositories.these[..], &self.tags.these[..]) {
            ([Pattern::Exactly(name)], []) => Some(name.clone()),
            ([Pattern::Exactly(name)], [Pattern::Exactly(tag)]) => Some(format!("{name}:{tag}")),
            _ => None,
        }
    }

    /// Returns whether this rule selects the image.
    pub(super) fn matches(&self, repository: &str, tag: &str) -> bool {
        let matches_version = |ranges: &Vec<VersionReq>| {
            let version = cargo_version(tag);
            let is_in_range =
                |version| ranges.is_empty() || ranges.iter().any(|range| range.matches(&version));
            version.is_some_and(is_in_range)
        };
        self.repositories.contains(repository)
            && self.tags.contains(tag)
            && self.versions.as_ref().is_none_or(matches_version)
            && (self.ranges.is_empty() || self.ranges.iter().any(|range| range.contains(tag)))
    }

    /// Returns whether this rule, as an exclusion, covers the image. As in grants and policies, `team`
    /// and `team/*` both stand for that repository and all below it.
    fn excludes(&self, repository: &str, tag: &str) -> bool {
        let is_subtree = |pattern: &Pattern| matches!(pattern, Pattern::Glob(glob) if glob.trim_end_matches('*').ends_with('/'));
        let has_subtree = self.repositories.these.iter().any(is_subtree);
        let parents = repository
            .match_indices('/')
            .map(|(end, _)| &repository[..end]);
        parents
            .chain([repository])
            .any(|name| self.matches(name, tag))
            || (has_subtree && self.matches(&format!("{repository}/"), tag))
    }

    /// Returns the repository's name at the target, without its first `flatten` components.
    fn target_name(&self, repository: &str, flatten: usize) -> String {
        let name = repository.strip_prefix(&self.strip).unwrap_or(repository);
        let name = name.trim_start_matches('/');
        let name = name
            .splitn(flatten.saturating_add(1), '/')
            .last()
            .unwrap_or(name);
        match (self.prefix.as_str(), name) {
            ("", name) => name.to_owned(),
            // An image in an archive may be unnamed, so the prefix becomes its name.
            (prefix, "") => prefix.to_owned(),
            (prefix, name) => format!("{prefix}/{name}"),
        }
    }
}

/// The images to transfer: those that match any of `rules` and pass all the filters.
#[derive(Clone, Debug, Default)]
pub struct ImageSelector {
    /// The first matching rule determines the repository name at the target.
    pub rules: Vec<Rule>,
    /// Unless this is empty, an image must also match one of these (`--only`).
    pub only: Vec<Rule>,
    /// An image must match none of these (`--except`).
    pub except: Vec<Rule>,
    /// The required labels and platforms.
    pub traits: AttributeFilter,
    /// The number of leading components to remove from a repository name. The last one is kept.
    pub flatten: usize,
}

impl From<Vec<Rule>> for ImageSelector {
    fn from(rules: Vec<Rule>) -> ImageSelector {
        ImageSelector {
            rules,
            ..ImageSelector::default()
        }
    }
}

/// Returns the sorted union of the filters' names, or `None` unless all are given literally.
fn literal_names<'a>(filters: impl Iterator<Item = &'a NameFilter>) -> Option<Vec<String>> {
    let lists: Option<Vec<Vec<String>>> = filters.map(NameFilter::literal_names).collect();
    let mut names = lists?.concat();
    names.sort();
    names.dedup();
    Some(names)
}

/// Returns the rules that apply to `repository`.
fn rules_for<'a>(rules: &'a [Rule], repository: &str) -> impl Iterator<Item = &'a Rule> {
    let applies = move |rule: &&Rule| rule.repositories.contains(repository);
    rules.iter().filter(applies)
}

impl ImageSelector {
    /// Returns the repositories that the rules name, or `None` if the source's catalog is needed.
    pub(super) fn repositories(&self) -> Option<Vec<String>> {
        literal_names(self.rules.iter().map(|rule| &rule.repositories))
    }

    /// Returns the repositories that `only` names literally, as a fallback for a source that
    /// refuses to list its catalog.
    pub(super) fn only_repositories(&self) -> Option<Vec<String>> {
        literal_names(self.only.iter().map(|rule| &rule.repositories))
            .filter(|names| !names.is_empty())
    }

    /// Returns the tags that the rules name in `repository`, or `None` if they must be listed.
    pub(super) fn tags(&self, repository: &str) -> Option<Vec<String>> {
        literal_names(rules_for(&self.rules, repository).map(|rule| &rule.tags))
    }

    /// Returns whether any image in `repository` could be selected.
    pub(super) fn may_select(&self, repository: &str) -> bool {
        let any = |rules: &[Rule]| rules_for(rules, repository).next().is_some();
        any(&self.rules) && (self.only.is_empty() || any(&self.only))
    }

    /// Returns whether `repository` has passed through one of the rules twice, as it does in a cycle.
    pub(super) fn is_own_output(&self, repository: &str) -> bool {
        let parts: Vec<&str> = repository.split('/').collect();
        let is_repeated = |rule: &Rule| {
            let prefix: Vec<&str> = rule.prefix.split('/').collect();
            let windows = parts[..parts.len() - 1].windows(prefix.len());
            windows.filter(|window| *window == prefix).count() >= 2
        };
        self.rules.iter().any(is_repeated)
            && !self.except.iter().any(|rule| rule.excludes(repository, ""))
    }

    /// Returns the image's repository name at the target, or `None` if it is not selected.
    pub(super) fn target_repository(&self, repository: &str, tag: &str) -> Option<String> {
        let matches = |rule: &Rule| rule.matches(repository, tag);
        let rule = self.rules.iter().find(|rule| matches(rule))?;
        let is_selected = self.only.is_empty() || self.only.iter().any(matches);
        // Signature tags have no labels or platform, so they are copied with their image instead.
        let follows_image = !self.traits.is_empty() && subject_of_tag(tag).is_some();
        (is_selected
            && !follows_image
            && !self
                .except
                .iter()
                .any(|rule| rule.excludes(repository, tag)))
        .then(|| rule.target_name(repository, self.flatten))
    }

    /// Returns whether the tag is neither selected nor explicitly excluded. Such a tag is still
    /// copied if it is attached to a selected image, as a signature is.
    pub(super) fn is_unspecified(&self, repository: &str, tag: &str) -> bool {
        let is_excluded = rules_for(&self.rules, repository)
            .flat_map(|rule| &rule.tags.without)
            .any(|pattern| pattern.matches(tag))
            || self
                .except
                .iter()
                .any(|rule| rule.excludes(repository, tag));
        !is_excluded && self.target_repository(repository, tag).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn glob(pattern: &str) -> NameFilter {
        NameFilter {
            these: vec![Pattern::Glob(pattern.to_owned())],
            without: Vec::new(),
        }
    }

    #[test]
    fn selects_by_repository_tag_and_version() {
        let selector = ImageSelector::from(vec![
            Rule {
                repositories: glob("team/*"),
                ..Rule::default()
            },
            Rule {
                repositories: glob("other"),
                versions: Some(vec![VersionReq::parse(">=1.2, <2").unwrap()]),
                ..Rule::default()
            },
        ]);
        for (repository, tag, is_selected) in [
            ("team/app", "x", true),
            ("other", "v1.2", true),
            ("other", "1.10.3", true),
            ("other", "2.0.0", false),
            ("other", "latest", false),
            ("third", "v1", false),
        ] {
            let selected = selector.target_repository(repository, tag).is_some();
            assert_eq!(selected, is_selected, "{repository}:{tag}");
        }
        assert!(selector.may_select("other") && !selector.may_select("third"));
        assert_eq!(selector.repositories(), None);
    }

    #[test]
    fn literal_names_need_no_listing() {
        let rule = Rule {
            repositories: NameFilter::exactly(["b", "a"].map(str::to_owned)),
            tags: NameFilter::exactly(["v1".to_owned()]),
            ..Rule::default()
        };
        let selector = ImageSelector::from(vec![rule.clone(), rule]);
        assert_eq!(selector.repositories().unwrap(), ["a", "b"]);
        assert_eq!(selector.tags("a").unwrap(), ["v1"]);
        assert_eq!(ImageSelector::from(vec![Rule::default()]).tags("a"), None);
    }

    #[test]
    fn maps_repository_names_to_target() {
        for (strip, prefix, name, expected) in [
            ("", "", "app", "app"),
            ("", "old", "team/app", "old/team/app"),
            ("", "app", "", "app"),
            ("team", "", "team/app", "app"),
            ("team", "new", "team/app", "new/app"),
        ] {
            let rule = Rule {
                strip: strip.to_owned(),
                prefix: prefix.to_owned(),
                ..Rule::default()
            };
            assert_eq!(rule.target_name(name, 0), expected);
        }
        let flat = [1, 2, usize::MAX].map(|parts| Rule::default().target_name("a/b/app", parts));
        assert_eq!(flat, ["b/app", "app", "app"]);
    }
}
