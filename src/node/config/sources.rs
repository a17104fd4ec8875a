//! Merges the configuration file, the environment and command-line flags into a [`Draft`].
//!
//! A source that is added later overrides earlier ones.

use std::ffi::OsString;
use std::path::Path;

use toml::de::{DeTable, DeValue};

use crate::node::config::draft::{Draft, Problem, SourcedValue};
use crate::node::config::keys;
use crate::node::config::values::Value;
use crate::util::input_file;
use crate::util::terminal::non_breaking_space_hint;

impl Draft {
    /// Applies the `content` of a configuration file and returns its errors. `path` is used only in
    /// messages.
    pub fn add_file(&mut self, path: &Path, content: &[u8]) -> Vec<Problem> {
        let location = |line: usize| format!("{}:{line}", path.display());
        let problem = |(line, message): (usize, String)| Problem::new(location(line), message);
        let content = match decode_text(content) {
            Ok(content) => content,
            Err(error) => return vec![problem(error)],
        };
        let content = content.as_str();
        let line_ends: Vec<usize> = content.match_indices('\n').map(|(end, _)| end).collect();
        let line = |offset: usize| line_ends.partition_point(|end| *end < offset) + 1;
        let table = match DeTable::parse(content) {
            Ok(table) => table.into_inner(),
            Err(error) => {
                let offset = error.span().map_or(0, |span| span.start);
                return vec![problem((
                    line(offset),
                    error.message().to_owned() + &non_breaking_space_hint(content),
                ))];
            }
        };
        // The table iterates in key order, so errors are collected and then sorted by line.
        let mut errors = Vec::new();
        for (section, value) in &table {
            let name: &str = section.get_ref();
            let section_line = line(section.span().start);
            match value.get_ref() {
                _ if !keys::KEYS.iter().any(|k| k.section == name) => {
                    errors.push((section_line, unknown_section(name)));
                }
                DeValue::Table(entries) => {
                    for (key, value) in entries {
                        let line = line(key.span().start);
                        let value = to_value(value.get_ref());
                        if let Err(reason) = self.set(name, key.get_ref(), value, location(line)) {
                            errors.push((line, reason));
                        }
                    }
                }
                _ => errors.push((
                    section_line,
                    format!("{name} is a section; write [{name}] on its own line"),
                )),
            }
        }
        if self.sources.contains_key(&("cluster", "regions")) {
            self.listed_nodes_file = Some(path.to_owned());
        }
        errors.sort();
        errors.into_iter().map(problem).collect()
    }

    /// Applies `ROADSTEAD_<SECTION>__<KEY>` variables and returns their errors. Ignores
    /// `ROADSTEAD_TEST__*`, which is reserved for tests.
    pub fn add_environment(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (name, value) in variables {
            let Some(name) = name.to_str() else { continue };
            let rest = name.strip_prefix("ROADSTEAD_");
            let Some((section, key)) = rest.and_then(|rest| rest.split_once("__")) else {
                continue;
            };
            if section == "TEST" {
                continue;
            }
            let section = section.to_lowercase();
            let result = match value.into_string() {
                Ok(value) => {
                    let value = Value::Text(value);
                    self.set(&section, &key.to_lowercase(), value, name.to_owned())
                }
                Err(_) => Err("the value is not valid UTF-8".to_owned()),
            };
            if let Err(message) = result {
                problems.push(Problem::new(name, message));
            }
        }
        problems
    }

    /// Sets a key from a command-line flag.
    pub fn set_text(&mut self, section: &str, name: &str, value: String) -> Result<(), String> {
        let location = "command line".to_owned();
        self.set(section, name, Value::Text(value), location)
    }

    fn set(
        &mut self,
        section: &str,
        name: &str,
        value: Value,
        location: String,
    ) -> Result<(), String> {
        if !keys::KEYS.iter().any(|k| k.section == section) {
            return Err(unknown_section(section));
        }
        let key = keys::find(section, name).ok_or_else(|| {
            let hint = keys::unknown_key_hint(section, name);
            format!("unknown key {section}.{name}; {hint}")
        })?;
        let sourced = SourcedValue {
            value: value.to_string(),
            source: location,
        };
        (key.set)(self, value).map_err(|reason| format!("{section}.{name} {reason}"))?;
        if (section, name) == ("cluster", "regions") {
            self.listed_nodes_file = None;
        }
        self.sources.insert((key.section, key.name), sourced);
        Ok(())
    }
}

/// Decodes a file. An error contains the line number and a message.
fn decode_text(content: &[u8]) -> Result<String, (usize, String)> {
    String::from_utf8(input_file::decode(content).map_err(|error| (1, error.to_string()))?).map_err(
        |error| {
            let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            (
                before.split(|byte| *byte == b'\n').count(),
                "the file is not valid UTF-8; save it as UTF-8".to_owned(),
            )
        },
    )
}

fn unknown_section(name: &str) -> String {
    match keys::nearest_section(name) {
        Some(similar) => format!("unknown section [{name}]; did you mean [{similar}]?"),
        None => {
            let mut sections: Vec<&str> = keys::KEYS.iter().map(|k| k.section).collect();
            sections.dedup();
            format!(
                "unknown section [{name}]; valid sections are {}",
                sections.join(", ")
            )
        }
    }
}

fn to_value(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => Value::Text(text.to_string()),
        DeValue::Boolean(value) => Value::Bool(*value),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map_or(Value::Other("an out-of-range number"), Value::Integer),
        DeValue::Array(items) => {
            let texts = items
                .iter()
                .map(|item| item.get_ref().as_str().map(str::to_owned));
            texts
                .collect::<Option<Vec<_>>>()
                .map_or(Value::Other("a mixed list"), Value::List)
        }
        DeValue::Float(_) => Value::Other("a decimal number"),
        DeValue::Datetime(_) => Value::Other("a date"),
        DeValue::Table(_) => Value::Other("a table"),
    }
}
