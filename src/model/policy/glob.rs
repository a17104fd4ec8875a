//! Tag patterns: comma-separated globs in which `*` matches any number of characters and `?`
//! matches exactly one. There are no other special characters.
//!
//! Matching takes at most O(pattern length × tag length) steps for any input.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::model::oci::Tag;

const MAX_PATTERN_LEN: usize = 256;

/// A validated list of globs. It matches a tag if any of the globs does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagPattern(Arc<str>);

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "{0:?} is not a valid tag pattern; use letters, digits, '_', '.', '-' and the wildcards '*' \
     and '?', separate patterns with commas (v*,release-*), and use at most 256 characters in \
     total"
)]
pub struct PatternInvalid(String);

impl TagPattern {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn matches(&self, tag: &Tag) -> bool {
        let any = |globs: &str| {
            globs
                .split('|')
                .any(|glob| matches(glob.as_bytes(), tag.as_str().as_bytes()))
        };
        self.0
            .split(',')
            .any(|selector| match selector.split_once('!') {
                Some((included, excluded)) => {
                    (included.is_empty() || any(included)) && !any(excluded)
                }
                None => any(selector),
            })
    }

    /// Like `from_str`, but each item may also be a selector `A|B!C|D`, as in `keep`.
    pub(super) fn parse_selectors(text: &str) -> Result<TagPattern, PatternInvalid> {
        let invalid = || PatternInvalid(text.chars().take(80).collect());
        for selector in text.split(',') {
            let globs = match selector.split_once('!') {
                Some(("", excluded)) => excluded.to_owned(),
                Some((included, excluded)) => format!("{included}|{excluded}"),
                None => selector.to_owned(),
            };
            globs
                .replace('|', ",")
                .parse::<TagPattern>()
                .map_err(|_| invalid())?;
        }
        (text.len() <= MAX_PATTERN_LEN)
            .then(|| TagPattern(text.into()))
            .ok_or_else(invalid)
    }
}

impl FromStr for TagPattern {
    type Err = PatternInvalid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"_.-*?".contains(&b);
        let is_glob = |glob: &str| !glob.is_empty() && glob.bytes().all(is_allowed);
        if text.len() <= MAX_PATTERN_LEN && text.split(',').all(is_glob) {
            Ok(TagPattern(text.into()))
        } else {
            Err(PatternInvalid(text.chars().take(80).collect()))
        }
    }
}

impl fmt::Display for TagPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns whether `glob` matches all of `text`. Backtracking only ever extends the last `*`.
pub fn matches(glob: &[u8], text: &[u8]) -> bool {
    let (mut g, mut t) = (0, 0);
    // The position of the last `*` in `glob`, and the end of its match in `text`.
    let mut star: Option<(usize, usize)> = None;
    while t < text.len() {
        match glob.get(g) {
            Some(b'*') => {
                star = Some((g, t));
                g += 1;
            }
            Some(&byte) if byte == b'?' || byte == text[t] => {
                g += 1;
                t += 1;
            }
            _ => match &mut star {
                Some((star_pos, match_end)) => {
                    *match_end += 1;
                    (g, t) = (*star_pos + 1, *match_end);
                }
                None => return false,
            },
        }
    }
    glob[g..].iter().all(|byte| *byte == b'*')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    fn is_match(pattern: &str, tag: &str) -> bool {
        let pattern: TagPattern = pattern.parse().unwrap();
        pattern.matches(&tag.parse().unwrap())
    }

    #[test]
    fn matches_whole_tags() {
        for (pattern, tag, expected) in [
            ("v*", "v1.0", true),
            ("v*", "v", true),
            ("v*", "dev1", false),
            ("v?", "v1", true),
            ("v?", "v10", false),
            ("*-final", "1-final", true),
            ("*-final", "1-final2", false),
            ("v*,release-*", "release-7", true),
            ("v*,release-*", "nightly", false),
            ("latest", "latest", true),
            ("latest", "Latest", false),
            ("a*b*c", "axxbyyc", true),
            ("v1.0", "v1x0", false),
        ] {
            assert_eq!(is_match(pattern, tag), expected, "{pattern} {tag}");
        }
    }

    #[test]
    fn rejects_invalid_patterns() {
        for bad in [
            "",
            ",",
            "v*,",
            "^v.*$",
            "[0-9]",
            "v 1",
            "é",
            "a/b",
            &"a".repeat(257),
        ] {
            assert!(bad.parse::<TagPattern>().is_err(), "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn agrees_with_equivalent_regex(
            pattern in "[ab*?]{1,7}(,[ab*?]{1,3}){0,2}",
            tag in "[ab]{1,9}",
        ) {
            let alternatives: Vec<String> =
                pattern.split(',').map(|glob| glob.replace('*', ".*").replace('?', ".")).collect();
            let expression = regex::Regex::new(&format!("^(?:{})$", alternatives.join("|"))).unwrap();
            assert_eq!(is_match(&pattern, &tag), expression.is_match(&tag), "{pattern} {tag}");
        }

        #[test]
        fn parsing_and_matching_never_panic(text in any::<String>(), tag in "[a-z*?]{1,128}") {
            if let (Ok(pattern), Ok(tag)) = (text.parse::<TagPattern>(), tag.parse()) {
                let _ = pattern.matches(&tag);
            }
        }
    }

    /// A matcher with exponential backtracking would never finish this test.
    #[test]
    fn many_stars_match_in_polynomial_time() {
        let pattern = format!("{}b", "a*".repeat(120));
        assert!(!is_match(&pattern, &"a".repeat(128)));
    }

    #[test]
    fn selectors_exclude_as_in_keep() {
        for (text, expected) in [
            ("!*-dev|latest", [true, false, false]),
            ("v*!*-dev,latest", [true, false, true]),
        ] {
            let pattern = TagPattern::parse_selectors(text).unwrap();
            assert_eq!(
                ["v1", "v1-dev", "latest"].map(|tag| pattern.matches(&tag.parse().unwrap())),
                expected
            );
        }
        for bad in ["!", "a!", "a!b!c", "a||b", "a,"] {
            assert!(TagPattern::parse_selectors(bad).is_err(), "{bad}");
        }
    }
}
