//! Writes a JSON value as YAML, with sorted keys and only ASCII characters.

use serde_json::Value;

/// Plain words that some YAML parsers do not read as strings.
const RESERVED_WORDS: [&str; 12] = [
    "true", "false", "null", "y", "n", "yes", "no", "on", "off", "nan", "inf", "infinity",
];

fn string(text: &str) -> String {
    let is_plain_char = |c: char| c.is_ascii_alphanumeric() || "._/-".contains(c);
    if text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(is_plain_char)
        && !RESERVED_WORDS.contains(&text.to_ascii_lowercase().as_str())
    {
        return text.to_owned();
    }
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            ' '..='~' => quoted.push(c),
            '\0'..='\u{ffff}' => quoted += &format!("\\u{:04x}", u32::from(c)),
            _ => quoted += &format!("\\U{:08x}", u32::from(c)),
        }
    }
    quoted + "\""
}

/// Formats `value` on one line.
fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => string(text),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(flow).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Object(entries) => {
            let entries: Vec<String> = entries
                .iter()
                .map(|(key, value)| format!("{}: {}", string(key), flow(value)))
                .collect();
            format!("{{{}}}", entries.join(", "))
        }
        _ => value.to_string(),
    }
}

/// Formats `value` as an indented mapping. Returns `None` if it belongs on one line, as lists and
/// secret placeholders do.
fn block(value: &Value, indent: &str) -> Option<String> {
    let entries = value.as_object()?;
    if entries.is_empty() || entries.get("optional") == Some(&Value::Bool(true)) {
        return None;
    }
    let mut text = String::new();
    for (key, value) in entries {
        text += &match block(value, &format!("{indent}  ")) {
            Some(nested) => format!("{indent}{}:\n{nested}", string(key)),
            None => format!("{indent}{}: {}\n", string(key), flow(value)),
        };
    }
    Some(text)
}

pub fn to_yaml(value: &Value) -> String {
    block(value, "").unwrap_or_else(|| format!("{}\n", flow(value)))
}
