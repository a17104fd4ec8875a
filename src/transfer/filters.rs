//! Parses the values of `--only` and `--except`, which select the images to import or export.
//! Each filter has the form `REPOSITORY[:TAG]`.

use crate::model::oci::{Reference, RepositoryName};
use crate::transfer::selector::{NameFilter, Pattern, Rule};

/// Splits at each `separator` that is not escaped or inside a group, repetition or character class.
fn split_unnested(text: &str, separator: char) -> Vec<&str> {
    let (mut groups, mut classes, mut is_escaped) = (0_usize, 0_usize, false);
    let is_separator = |c: char| {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '[' => classes += 1,
            ']' => classes = classes.saturating_sub(1),
            _ if classes > 0 => {}
            '(' | '{' => groups += 1,
            ')' | '}' => groups = groups.saturating_sub(1),
            _ => return c == separator && groups == 0,
        }
        false
    };
    text.split(is_separator).collect()
}

/// Parses one side of a filter: a literal name, a glob, or a regular expression starting with `^`.
fn parse_name_filter(text: &str) -> Result<NameFilter, String> {
    let is_glob_character = |c: char| c.is_ascii_alphanumeric() || "._-/:*?".contains(c);
    let pattern = match text {
        "" => return Ok(NameFilter::default()),
        _ if text.starts_with('^') => Pattern::regex(text)?,
        _ if !text.chars().all(is_glob_character) => {
            return Err(format!(
                "{text:?} cannot match any name; use * and ?, or start a regular expression with ^"
            ));
        }
        _ if text.contains(['*', '?']) => Pattern::Glob(text.to_owned()),
        _ => Pattern::Exactly(text.to_owned()),
    };
    // `these` lists the patterns to include, and `without` those to exclude.
    Ok(NameFilter {
        these: vec![pattern],
        without: Vec::new(),
    })
}

/// Parses comma-separated filters, such as `team/*,app:v*,app:^v[0-9]{1,3}$`.
pub fn parse_filters(text: &str) -> Result<Vec<Rule>, String> {
    let rule = |filter: &str| {
        let parts = split_unnested(filter, ':');
        Ok(Rule {
            repositories: parse_name_filter(parts[0])?,
            tags: parse_name_filter(&parts[1..].join(":"))?,
            ..Rule::default()
        })
    };
    let filters = split_unnested(text, ',').into_iter().map(str::trim);
    // An empty filter would match every image, so a trailing comma in `--except` would exclude
    // them all.
    filters
        .filter(|filter| !filter.is_empty())
        .map(rule)
        .collect()
}

/// Like [`parse_filters`], but rejects an exclusion that no image can match, because it would let
/// through what it was meant to keep back.
pub(crate) fn parse_exclusions(text: &str) -> Result<Vec<Rule>, String> {
    let rules = parse_filters(text)?;
    let example = |pattern: &Pattern| match pattern {
        Pattern::Exactly(text) | Pattern::Glob(text) => Some(text.replace(['*', '?'], "a")),
        Pattern::Regex(_) => None,
    };
    for rule in &rules {
        let mut names = rule.repositories.these.iter().filter_map(example);
        let mut tags = rule.tags.these.iter().filter_map(example);
        if names.any(|name| name.parse::<RepositoryName>().is_err())
            || tags.any(|tag| tag.parse::<Reference>().is_err())
        {
            return Err(format!(
                "{text:?} can never match; write REPOSITORY[:TAG] with a lowercase repository, and without a host or an outer slash"
            ));
        }
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::transfer::selector::ImageSelector;

    #[test]
    fn separators_inside_regular_expressions_do_not_split_them() {
        for (text, expected) in [
            ("app:^v[0-9]{1,3}$", [true, false, false]),
            ("app:^v[0-9]{4,}$,web", [false, true, true]),
            ("^(?:app|web)$:v12", [true, false, true]),
            ("^w[[:alpha:]]{1,2}$", [false, false, true]),
            ("web, app:v??,", [true, false, true]),
        ] {
            let selector = ImageSelector::from(parse_filters(text).unwrap());
            let images = [("app", "v12"), ("app", "v1234"), ("web", "v12")];
            assert_eq!(
                images.map(|(name, tag)| selector.target_repository(name, tag).is_some()),
                expected,
                "{text}"
            );
        }
        for text in ["app:^v(1,web", "app:v[0-9]+", "{app,web}"] {
            assert!(parse_filters(text).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn joined_filters_split_back_into_the_same_filters(
            filters in prop::collection::vec(r"[ab*]{1,3}(:\^(a\{1,2\}|\[[,({]\]|\(\?:é,b\)|\\[,(\[]){1,4})?", 1..4),
        ) {
            let text = filters.join(",");
            prop_assert_eq!(parse_filters(&text).unwrap().len(), filters.len());
            prop_assert_eq!(split_unnested(&text, ','), filters);
        }
    }
}
