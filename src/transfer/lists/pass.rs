//! The result of reading a sync list, and the parsing that all formats share.
//!
//! A sync list is a skopeo, regsync or zot file that names the images to copy. It is translated
//! into passes, each of which is one transfer from one source registry.

use std::fmt;
use std::path::Path;

use secrecy::SecretString;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, Visitor};
use serde_saphyr::{Spanned, UserMessageFormatter};

use crate::model::upstream::parse_address;
use crate::transfer::reference::{Aliases, ImagePath, split_host};
use crate::transfer::selector::{ImageSelector, Rule};
use crate::util::input_file;

const DOCKER_HUB: &str = "docker.io";

/// One pass over one registry. A list can need several passes over the same registry.
#[derive(Clone, Default)]
pub struct SyncPass {
    /// The host, with a scheme if the list implies one.
    pub registry: String,
    /// The list allows plain HTTP only if the registry does not speak TLS.
    pub prefers_tls: bool,
    /// The line that introduces the registry.
    pub line: u64,
    /// The username and password for the registry.
    pub login: Option<(String, SecretString)>,
    /// Additional trusted certificates, as PEM.
    pub ca: String,
    /// The images to copy.
    pub choice: ImageSelector,
    /// The source references of the images that get a different tag at the target.
    pub aliases: Aliases,
    /// Warnings about keys that have no effect, each with its line.
    pub unread: Vec<String>,
}

impl SyncPass {
    /// Distributes `entries` over as few copies of this pass as possible. Two rules conflict if one
    /// transfer cannot serve both, for example because they copy one image to different targets.
    /// The later rule then goes into a later pass.
    pub(super) fn split_into_passes(self, entries: Vec<(Rule, Aliases)>) -> Vec<SyncPass> {
        let mut planned = vec![self.clone()];
        for (rule, aliases) in entries {
            let is_aliased = |aliases: &Aliases, rule: &Rule| {
                aliases.keys().any(|(name, tag)| rule.matches(name, tag))
            };
            let conflicts =
                |pass: &SyncPass| {
                    is_aliased(&pass.aliases, &rule)
                        || pass.choice.rules.iter().any(|other| {
                            !other.can_share_pass(&rule) || is_aliased(&aliases, other)
                        })
                };
            let index = planned
                .iter()
                .rposition(conflicts)
                .map_or(0, |last| last + 1);
            if index == planned.len() {
                planned.push(SyncPass {
                    unread: Vec::new(),
                    ..self.clone()
                });
            }
            planned[index].choice.rules.push(rule);
            planned[index].aliases.extend(aliases);
        }
        planned
    }
}

/// A mapping in file order, with the line of each key. `null` counts as empty.
pub(super) struct Entries<V>(pub Vec<(Spanned<String>, V)>);

impl<V> Default for Entries<V> {
    fn default() -> Self {
        Entries(Vec::new())
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Entries<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_option(Entries::default())
    }
}

impl<'de, V: Deserialize<'de>> Visitor<'de> for Entries<V> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping")
    }

    fn visit_none<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

/// Parses YAML or JSON. Errors do not quote the surrounding lines, which can contain passwords.
pub(super) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    // Templates often quote every value, as in `tls-verify: "false"`.
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        error
            .without_snippet()
            .render_with_formatter(&UserMessageFormatter)
    })
}

/// Returns a function that prefixes a message with the first line of `entry`.
pub(super) fn at_line<T>(entry: &Spanned<T>) -> impl Fn(String) -> String + Copy + use<T> {
    let line = entry.referenced.line();
    move |reason| format!("line {line}: {reason}")
}

/// Joins two parts of a repository name with a single slash, skipping empty parts.
pub(super) fn join(prefix: &str, rest: &str) -> String {
    let parts = [prefix, rest].map(|part| part.trim_matches('/'));
    let parts = parts.into_iter().filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("/")
}

/// Reads a file that a list refers to, without its byte order mark.
pub(super) fn read_text(path: &Path) -> Result<String, String> {
    input_file::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Validates a registry address and returns its host. Docker Hub's aliases become `docker.io`.
pub(super) fn canonical_host(address: &str) -> Result<String, String> {
    Ok(parse_address(address).map_err(|error| error.to_string())?.1)
}

/// Splits a reference into host and path with Docker's defaults: `alpine` is
/// `docker.io/library/alpine`.
pub(super) fn qualify(name: &str) -> Result<(String, ImagePath), String> {
    let (host, path) = split_host(name);
    let host = canonical_host(host.unwrap_or(DOCKER_HUB))?;
    let path = qualify_path(&host, path)?;
    Ok((host, path))
}

/// Parses a path on `host`, adding `library/` to the official images of Docker Hub.
pub(super) fn qualify_path(host: &str, path: &str) -> Result<ImagePath, String> {
    if host == DOCKER_HUB && !path.contains('/') {
        format!("library/{path}").parse()
    } else {
        path.parse()
    }
}

/// Concatenates the CA certificates (`*.crt`) in `dir`.
pub(super) fn certificates(dir: &Path) -> Result<String, String> {
    let unreadable = |error: std::io::Error| format!("{}: {error}", dir.display());
    let mut pems = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => pems.push(read_text(&path)?),
            Some("cert" | "key") => {
                return Err(format!(
                    "{}: client certificates are not supported",
                    path.display()
                ));
            }
            _ => {}
        }
    }
    Ok(pems.join("\n"))
}
