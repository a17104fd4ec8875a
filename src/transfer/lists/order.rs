//! What every list comes to, and what they have in common.

use crate::transfer::choice::Choice;
use regex::Regex;
use secrecy::SecretString;
use serde::de::DeserializeOwned;
use serde_saphyr::Spanned;
use std::path::Path;

/// What is to come from one registry.
pub struct Order {
    /// As it is written there, with a scheme where that says more.
    pub registry: String,
    pub login: Option<(String, SecretString)>,
    /// PEM.
    pub ca: String,
    pub choice: Choice,
    /// Keys that have no effect here, each with its line.
    pub unread: Vec<String>,
}

pub(super) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_saphyr::from_str(text).map_err(|error| error.to_string())
}

/// What is wrong with an entry, with the line in which that begins.
pub(super) fn in_line<T>(entry: &Spanned<T>) -> impl Fn(String) -> String + Copy + use<T> {
    let line = entry.referenced.line();
    move |why| format!("line {line}: {why}")
}

pub(super) fn regex(text: &str) -> Result<Regex, String> {
    Regex::new(text).map_err(|error| format!("{text:?} is no pattern: {error}"))
}

pub(super) fn join(prefix: &str, rest: &str) -> String {
    let parts = [prefix, rest].map(|part| part.trim_matches('/'));
    let parts = parts.into_iter().filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("/")
}

/// The certificates of a directory, as tools of others keep them for a registry.
pub(super) fn certificates(dir: &Path) -> Result<String, String> {
    let wrong = |error: std::io::Error| format!("{}: {error}", dir.display());
    let mut all = String::new();
    for entry in std::fs::read_dir(dir).map_err(wrong)? {
        let path = entry.map_err(wrong)?.path();
        match path.extension().and_then(|end| end.to_str()) {
            Some("crt") => all.push_str(&std::fs::read_to_string(&path).map_err(wrong)?),
            Some("cert" | "key") => {
                return Err(format!(
                    "{}: certificates of clients are not used here",
                    path.display()
                ));
            }
            _ => {}
        }
    }
    Ok(all)
}

/// Ranges of versions as tools in Go take them: `>= 1.2 < 2 || ~3.1`.
pub(super) fn versions(text: &str) -> Result<Vec<semver::VersionReq>, String> {
    let range = |range: &str| {
        let spaced = range.replace(',', " ");
        let mut parts: Vec<String> = Vec::new();
        for word in spaced.split_whitespace() {
            match parts.last_mut() {
                // An operator may stand apart from its version.
                Some(last) if !last.contains(|c: char| c.is_ascii_alphanumeric() || c == '*') => {
                    last.push_str(word);
                }
                _ => parts.push(word.to_owned()),
            }
        }
        let parts: Vec<String> = parts.iter().map(|part| part.replace('v', "")).collect();
        semver::VersionReq::parse(&parts.join(", "))
            .map_err(|error| format!("{text:?} is no range of versions: {error}"))
    };
    text.split("||").map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_versions_are_taken_as_go_has_them() {
        for (text, good, bad) in [
            (">= 3.12.0", "3.13.0", "3.11.0"),
            (">=1.0.0 <2.0.0", "1.5.0", "2.0.0"),
            ("~1.2 || ^3", "3.9.0", "1.3.0"),
        ] {
            let ranges = versions(text).unwrap();
            let fits = |version: &str| {
                let version = semver::Version::parse(version).unwrap();
                ranges.iter().any(|range| range.matches(&version))
            };
            assert!(fits(good) && !fits(bad), "{text}");
        }
        assert!(versions("new").is_err());
    }
}
