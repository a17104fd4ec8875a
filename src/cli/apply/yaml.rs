//! Writes a JSON value as YAML that still parses to that value after the CLI has printed it.

use serde_json::Value;

use crate::util::terminal::{escape_json, escape_text};

pub fn to_yaml(value: &Value) -> Result<String, serde_saphyr::ser::Error> {
    // A block scalar cannot escape a tab, which the CLI does not print.
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    let yaml = serde_saphyr::to_string_with_options(value, options)?;
    if escape_text(&yaml) == yaml {
        return Ok(yaml);
    }
    // The serializer does not escape bidirectional controls, and the CLI's escapes are not YAML.
    // JSON is YAML, and can escape them.
    Ok(escape_json(&format!("{value:#}\n")).into_owned())
}
