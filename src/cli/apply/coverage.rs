//! Says how many repositories the prefixes and grants of a plan cover.

use std::collections::HashMap;

use serde_json::Value;

use crate::api::types::{Configuration, ConfigurationPlan};
use crate::cli::names::describe_declared;
use crate::client::Client;

/// The most names that are checked, with one request each.
const MAX_NAMES: usize = 100;

/// Adds a warning to each change whose name looks like a mistake, and returns the lines for the other names.
pub async fn describe(
    client: &Client,
    declared: &Configuration,
    plan: &mut ConfigurationPlan,
) -> String {
    let (declared, mut notes) = (
        serde_json::to_value(declared).unwrap_or_default(),
        String::new(),
    );
    let mut known = HashMap::new();
    for change in &mut plan.changes {
        let object = &declared[&change.section][&change.name];
        let prefix = match change.section.as_str() {
            "policies" => object.is_object().then_some(change.name.as_str()),
            "webhooks" | "scanners" | "signers" => object["prefix"].as_str(),
            _ => None,
        };
        let grants = object["grants"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        for (text, is_grant) in prefix
            .map(|it| (it, false))
            .into_iter()
            .chain(grants.map(|it| (it, true)))
        {
            if !known.contains_key(text) {
                if known.len() == MAX_NAMES {
                    return notes
                        + &format!(
                            "note: only the first {MAX_NAMES} prefixes and grants were checked\n"
                        );
                }
                let line = describe_declared(client, text, is_grant)
                    .await
                    .unwrap_or_default();
                if line.starts_with("note") && !notes.contains(&format!("{line}\n")) {
                    notes += &format!("{line}\n");
                }
                known.insert(text.to_owned(), line);
            }
            change
                .warnings
                .extend(known[text].strip_prefix("warning: ").map(str::to_owned));
        }
    }
    notes
}
