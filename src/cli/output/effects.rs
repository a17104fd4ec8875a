//! Notes on stderr about the effects of a change, which leave stdout to the command's result.

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use crate::api::types::may_contain_token;
use crate::cli::output::format::time;
use crate::cli::output::print::Format;
use crate::client::eprint;
use crate::util::clock::{milliseconds, wall_ms};
use crate::util::terminal::escape_line;

/// Formats the time that is `duration` from now. A date reveals that `3m` is not three months.
pub fn date_after(duration: Duration) -> String {
    format!(
        "{} UTC",
        time(wall_ms().saturating_add(milliseconds(duration)))
    )
}

impl Format {
    /// Prints a note for a person. A program reads the result instead.
    pub fn note(self, text: &str) {
        if self == Format::Table {
            eprint(&format!("note: {}\n", escape_line(text)));
        }
    }

    /// Says when `subject` expires, if it has a `lifetime`.
    pub fn note_expiry(self, subject: &str, lifetime: Option<Duration>) {
        if let Some(lifetime) = lifetime {
            self.note(&format!("{subject} expires at {}", date_after(lifetime)));
        }
    }

    /// Lists the earlier values of those `settings` of an object that a change has replaced.
    pub fn note_replaced(self, old: &impl Serialize, new: &impl Serialize, settings: &[&str]) {
        let [old, new] =
            [serde_json::to_value(old), serde_json::to_value(new)].map(Result::unwrap_or_default);
        for text in replaced(&old, &new, settings) {
            self.note(&text);
        }
    }
}

fn replaced(old: &Value, new: &Value, settings: &[&str]) -> Vec<String> {
    let describe = |value: &Value| match value {
        Value::String(url) if url.starts_with("http") && may_contain_token(url) => {
            Some("another URL".to_owned())
        }
        Value::String(text) => (!text.is_empty()).then(|| text.clone()),
        Value::Array(items) if items.is_empty() => None,
        Value::Null => None,
        other => Some(other.to_string()),
    };
    let changed = settings.iter().filter(|key| old[**key] != new[**key]);
    let lines = changed.filter_map(|key| Some(format!("{key} was {}", describe(&old[*key])?)));
    lines.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_only_values_that_were_lost() {
        let old =
            json!({"url": "https://h/?key=1", "allow": ["a"], "prefix": "", "same": 1, "count": 1});
        let new =
            json!({"url": "https://h/", "allow": ["b"], "prefix": "p", "same": 1, "count": 2});
        assert_eq!(
            replaced(&old, &new, &["url", "allow", "prefix", "same"]),
            ["url was another URL", r#"allow was ["a"]"#]
        );
    }
}
