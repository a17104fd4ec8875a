//! Translates Harbor's glob patterns into `--only` patterns that match the same names.
//!
//! In Harbor, `*` and `?` never match `/`, and `**` does so only as a whole path segment. A pattern
//! with no equivalent `--only` glob becomes a regular expression.
//!
//! `--only` is the image filter of Roadstead's import and export commands. Its `*` also matches
//! `/`, and a pattern that starts with `^` is a regular expression.

/// The limit on the number of patterns that brace expansion may produce.
const MAX_EXPANSIONS: usize = 1000;

/// Expands `team/{a,b}` into `team/a` and `team/b`, since literal names need no catalog listing.
///
/// Returns `None` if the braces are unbalanced, the expansion is too large, or a result is empty or
/// contains characters that would be misread on the command line.
pub fn expand_braces(pattern: &str) -> Option<Vec<String>> {
    let (mut expanded, mut pending) = (Vec::new(), vec![pattern.to_owned()]);
    while let Some(candidate) = pending.pop() {
        let braces = candidate
            .split_once('}')
            .and_then(|(before, after)| Some((before.rsplit_once('{')?, after)));
        match braces {
            Some(((before, inner), after)) if expanded.len() < MAX_EXPANSIONS => {
                pending.extend(
                    inner
                        .rsplit(',')
                        .map(|option| format!("{before}{option}{after}")),
                );
            }
            _ if candidate.is_empty() || candidate.starts_with(['^', '-']) => return None,
            _ if candidate.contains(['{', '}', '\\', ',', ':']) => return None,
            _ => expanded.push(candidate),
        }
    }
    Some(expanded)
}

/// Converts one path segment of a glob to a regular expression.
fn segment_regex(segment: &str) -> String {
    let (mut regex, mut is_in_class) = (String::new(), false);
    for ch in segment.chars() {
        match (ch, is_in_class) {
            ('*', false) => regex.push_str("[^/]*"),
            ('?', false) => regex.push_str("[^/]"),
            ('^', true) if regex.ends_with('[') => regex.push_str("^/"),
            ('[', false) | (']', true) | ('-', _) => regex.push(ch),
            _ => regex.push_str(&regex::escape(&ch.to_string())),
        }
        is_in_class = ch == '[' || is_in_class && ch != ']';
    }
    regex
}

/// Converts a pattern without braces to an anchored regular expression.
pub fn regex(glob: &str) -> String {
    let part = |part: &str| match (part, part.strip_suffix('/')) {
        ("**", _) => ".+".to_owned(),
        ("**/", _) => "(.+/)?".to_owned(),
        (_, Some(part)) => segment_regex(part) + "/",
        (_, None) => segment_regex(part),
    };
    format!(
        "^{}$",
        glob.split_inclusive('/').map(part).collect::<String>()
    )
}

/// Translates a pattern, keeping the more readable glob form where `is_plain` says that it is
/// equivalent. The error names the unsupported pattern.
fn translate(pattern: &str, is_plain: impl Fn(&str) -> bool) -> Result<Vec<String>, String> {
    let globs = expand_braces(pattern).ok_or_else(|| format!("the pattern {pattern:?}"))?;
    let convert = |glob: String| {
        if is_plain(&glob) {
            glob.replace("**", "*")
        } else {
            regex(&glob)
        }
    };
    Ok(globs.into_iter().map(convert).collect())
}

/// Translates a pattern for repository names.
pub fn translate_names(pattern: &str) -> Result<Vec<String>, String> {
    translate(pattern, |glob| {
        glob == "**"
            || !glob
                .strip_suffix("/**")
                .unwrap_or(glob)
                .contains(['*', '?', '['])
    })
}

/// Translates a pattern for tags.
pub fn translate_tags(pattern: &str) -> Result<Vec<String>, String> {
    translate(pattern, |glob| !glob.contains(['[', '/']))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::*;
    use crate::model::policy::matches_glob;

    fn is_match(pattern: &str, name: &str) -> bool {
        translate_names(pattern).unwrap().iter().any(|translated| {
            if translated.starts_with('^') {
                regex::Regex::new(translated).unwrap().is_match(name)
            } else {
                matches_glob(translated.as_bytes(), name.as_bytes())
            }
        })
    }

    #[test]
    fn matches_same_names_as_harbor() {
        for (pattern, matching, non_matching) in [
            ("library/*", "library/hello-world", "library/my/hello-world"),
            ("library/**", "library/my/hello-world", "library2/a"),
            ("{library,goharbor}/**", "goharbor/core", "google/a"),
            ("team/app**", "team/app2", "team/app/secret"),
            ("**/app", "app", "team/myapp"),
            ("a/**/b.c", "a/x/y/b.c", "a/bxc"),
            ("1.?", "1.0", "1.01"),
            ("v[0-9]*", "v1-b", "vx"),
            ("a[^0-9]b", "a-b", "a/b"),
        ] {
            assert!(
                is_match(pattern, matching) && !is_match(pattern, non_matching),
                "{pattern}"
            );
        }
        for invalid in ["a{b", "{,a}", "^a", "a:b", &"{a,b}".repeat(40)] {
            assert!(translate_names(invalid).is_err(), "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn segments_match_independently_without_double_star(
            pattern in "[a.?]\\*?(/?[a.?]\\*?){0,2}",
            name in "[a.b](/?[a.b]){0,3}",
        ) {
            let [globs, parts] = [&pattern, &name].map(|text| text.split('/').collect::<Vec<_>>());
            let all_match = globs.iter().zip(&parts).all(|(glob, part)| matches_glob(glob.as_bytes(), part.as_bytes()));
            assert_eq!(is_match(&pattern, &name), globs.len() == parts.len() && all_match);
        }
    }
}
