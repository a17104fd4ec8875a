//! Parses a configuration file, reads the secrets that it references, and locates its problems.
//!
//! Errors never quote the file's lines, which can contain a secret by mistake.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, io};

use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::{Error, Options, Spanned, UserMessageFormatter};

use crate::api::types::{Configuration, ConfigurationProblem, SecretRef};
use crate::util::input_file;
use crate::util::terminal::non_breaking_space_hint;

/// The keys of a YAML mapping, each with its line and its nested keys.
#[derive(Default)]
struct Keys(BTreeMap<String, (u64, Keys)>);

impl<'de> Deserialize<'de> for Keys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Keys, D::Error> {
        deserializer.deserialize_any(Keys::default())
    }
}

macro_rules! ignore_scalars {
    ($($method:ident($type:ty)),*) => {$(
        fn $method<E>(self, _: $type) -> Result<Keys, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for Keys {
    type Value = Keys;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    ignore_scalars!(
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );

    fn visit_unit<E>(self) -> Result<Keys, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Keys, A::Error> {
        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Keys, A::Error> {
        while let Some((key, nested)) = map.next_entry::<Spanned<String>, Keys>()? {
            let line = key.referenced.line();
            self.0.insert(key.value, (line, nested));
        }
        Ok(self)
    }
}

/// A parsed configuration file.
pub struct File {
    pub configuration: Configuration,
    keys: Keys,
}

fn yaml_options() -> Options {
    serde_saphyr::options! {
        // Many teams may share one anchor. The other limits still bound the expansion.
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false, max_nodes: 1_000_000, max_events: 4_000_000 },
        // Templates often quote every value, as in `flatten: "1"`.
        coerce_quoted_scalars: true,
        // Otherwise tag patterns such as `on` and `007` would become booleans and numbers.
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        allow_numeric_underscores: false,
        lowercase_radix_prefixes_only: true,
    }
}

/// Formats a syntax error, with the fix if the mistake is a common one.
fn explain(error: &Error) -> String {
    let fix = match error {
        Error::UnknownAnchor { .. } => "; put a value that starts with * in quotes",
        Error::Unexpected { expected, .. } => match *expected {
            "mapping start" => "; write NAME: VALUE pairs, or {} if there are none",
            "sequence start" => "; write a list such as [a, b], or [] if it is empty",
            _ => "",
        },
        _ => "",
    };
    error.render_with_formatter(&UserMessageFormatter) + fix
}

impl File {
    pub fn parse(text: &str) -> Result<File, String> {
        let text = text.replace("\r\n", "\n");
        // A template that joins documents leaves an empty one at the end.
        let trimmed = text.trim_end().strip_suffix("\n---");
        let text = trimmed.map_or(text.clone(), |text| format!("{text}\n"));
        let parsed = serde_saphyr::from_str_with_options::<Configuration>(&text, yaml_options());
        let configuration = parsed
            .map_err(|error| explain(error.without_snippet()) + &non_breaking_space_hint(&text))?;
        let keys = serde_saphyr::from_str_with_options::<Keys>(&text, yaml_options());
        Ok(File {
            configuration,
            keys: keys.unwrap_or_default(),
        })
    }

    /// Returns whether the file has no section, not even an empty one.
    pub fn is_blank(&self) -> bool {
        self.keys.0.is_empty() && self.configuration == Configuration::default()
    }

    /// Formats a problem with the line of the innermost key of its path that the file has.
    pub fn describe(&self, problem: &ConfigurationProblem) -> String {
        let (mut keys, mut location) = (&self.keys, String::new());
        for key in &problem.path {
            let Some((line, nested)) = keys.0.get(key) else {
                break;
            };
            (keys, location) = (nested, format!("line {line}: "));
        }
        if problem.path.is_empty() {
            return problem.message.clone();
        }
        format!("{location}{}: {}", problem.path.join("."), problem.message)
    }

    /// Reads the referenced secrets, by source. Relative paths start at `directory`.
    pub fn read_secrets(
        &self,
        directory: &Path,
    ) -> Result<BTreeMap<String, String>, Vec<ConfigurationProblem>> {
        let (mut values, mut problems) = (BTreeMap::new(), Vec::new());
        for (path, secret) in self.configuration.secrets() {
            let Some(source) = secret.source() else {
                continue;
            };
            let message = match read_secret(secret, directory) {
                Ok(value) if !value.is_empty() => {
                    values.insert(source, value);
                    continue;
                }
                Ok(_) if secret.optional => continue,
                Ok(_) => format!("{} is missing or empty; supply the secret", secret.label()),
                Err(error) => format!("failed to read {}: {error}", secret.label()),
            };
            let path = path.into_iter().map(str::to_owned).collect();
            problems.push(ConfigurationProblem { path, message });
        }
        if problems.is_empty() {
            Ok(values)
        } else {
            Err(problems)
        }
    }
}

/// Returns a secret without its final line break, or an empty string if it is missing.
fn read_secret(secret: &SecretRef, directory: &Path) -> io::Result<String> {
    let text = match (&secret.env, &secret.file) {
        (Some(name), _) => {
            // Kubernetes fills a variable from a Secret, which is often the content of a file.
            let value = std::env::var_os(name).unwrap_or_default();
            String::from_utf8(input_file::decode(value.as_encoded_bytes())?)
                .map_err(|_| io::Error::other("the value is not valid UTF-8"))?
        }
        (None, Some(path)) => match input_file::read_to_string(directory.join(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            result => result?,
        },
        (None, None) => String::new(),
    };
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}
