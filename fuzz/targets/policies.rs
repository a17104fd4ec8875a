//! Fuzzes policy parsing and resolution.
//!
//! The input lines are a prefix, a key, a value, and a repository and tag to evaluate them for.

#![cfg_attr(fuzzing, no_main)]

use roadstead::model::oci::RepositoryName;
use roadstead::model::oci::Tag;
use roadstead::model::policy;
use roadstead::model::policy::Defaults;
use roadstead::model::policy::Immutable;
use roadstead::model::policy::Key;
use roadstead::model::policy::Prefix;
use roadstead::model::policy::Settings;
use roadstead::model::policy::TagPattern;
use roadstead::model::proto::state::v1::PolicyRecord;
use std::collections::BTreeSet;
use std::convert::Infallible;

const DEFAULTS: Defaults = Defaults { ack: 2, copies: 3 };

/// Reference glob matcher. Tracks which prefixes of `text` the glob has matched so far.
fn matches(glob: &[u8], text: &[u8]) -> bool {
    let mut matched = vec![false; text.len() + 1];
    matched[0] = true;
    for symbol in glob {
        let mut next = vec![false; text.len() + 1];
        for at in 0..=text.len() {
            next[at] = match symbol {
                b'*' => matched[at] || (at > 0 && next[at - 1]),
                b'?' => at > 0 && matched[at - 1],
                byte => at > 0 && matched[at - 1] && text[at - 1] == *byte,
            };
        }
        matched = next;
    }
    matched[text.len()]
}

fn check_pattern(pattern: &TagPattern, tag: &Tag) {
    let any = pattern
        .as_str()
        .split(',')
        .any(|glob| matches(glob.as_bytes(), tag.as_str().as_bytes()));
    assert_eq!(pattern.matches(tag), any, "{pattern} {tag}");
}

pub fn run(text: &str) {
    let mut lines = text.splitn(5, '\n');
    let mut line = || lines.next().unwrap_or_default();
    let (prefix, key, value, name, tag) = (line(), line(), line(), line(), line());
    let tag = tag.parse::<Tag>();
    if let (Ok(pattern), Ok(tag)) = (value.parse::<TagPattern>(), &tag) {
        check_pattern(&pattern, tag);
    }
    let prefix = match prefix.parse::<Prefix>() {
        Ok(parsed) => {
            assert_eq!(parsed.as_str(), prefix);
            parsed
        }
        Err(_) => Prefix::All,
    };
    let key = match key.parse::<Key>() {
        Ok(parsed) => {
            assert_eq!(parsed.as_str(), key);
            parsed
        }
        Err(error) => {
            assert!(error.to_string().len() < 1024);
            Key::Immutable
        }
    };
    let mut settings = Settings::default();
    if settings.set(key, value).is_err() {
        assert!(settings.is_empty(), "a rejected value changes nothing");
        return;
    }
    // Numbers are normalized and regions are sorted and deduplicated. Other values are unchanged.
    let displayed = settings.get(key).expect("it is set");
    let is_number = matches!(key, Key::Ack | Key::Copies);
    let names = |text: &str| -> BTreeSet<String> { text.split(',').map(str::to_owned).collect() };
    let is_equivalent = match key {
        Key::Regions => names(&displayed) == names(value),
        // Amounts are shown in a canonical unit, which the round trip below checks.
        Key::Untagged | Key::MinAge | Key::Bin | Key::Quota | Key::QuotaTags => true,
        _ => displayed == value || (is_number && displayed.parse() == value.parse::<u32>()),
    };
    assert!(is_equivalent, "{key}={value} is shown as {displayed}");
    let mut reparsed = Settings::default();
    assert_eq!(reparsed.set(key, &displayed), Ok(()));
    assert_eq!(reparsed, settings);
    assert_eq!(
        Settings::try_from(&PolicyRecord::from(&settings)),
        Ok(settings.clone())
    );
    let mut other = Settings::default();
    other.merge(settings.clone());
    assert_eq!(other, settings);
    let mut unset = settings.clone();
    unset.unset(key);
    assert!(unset.is_empty());

    let Ok(name) = name.parse::<RepositoryName>() else {
        return;
    };
    let stored = |candidate: &str| {
        Ok::<_, Infallible>((candidate == prefix.as_str()).then(|| settings.clone()))
    };
    let Ok(effective) = policy::resolve(&Prefix::from(&name), DEFAULTS, stored);
    let is_under = match &prefix {
        Prefix::All => true,
        Prefix::Under(candidate) => {
            name == *candidate || name.as_str().starts_with(&format!("{candidate}/"))
        }
    };
    for (row_key, effective_value, source) in effective.entries() {
        let is_set = row_key == key && is_under;
        assert_eq!(
            source,
            is_set.then(|| prefix.as_str()),
            "{name} {prefix} {row_key}"
        );
        assert!(!is_set || effective_value == displayed);
    }
    if let (Immutable::Matching(pattern), Ok(tag)) = (&effective.immutable.value, &tag) {
        assert_eq!(
            effective.immutable.value.applies_to(tag),
            pattern.matches(tag)
        );
    }
}

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|text: &str| run(text));
