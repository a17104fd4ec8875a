//! Detects which registry a retention policy file comes from, and dispatches to its translator.

use serde_json::Value;

use crate::transfer::translate::translated::Translated;
use crate::transfer::translate::{ecr, gitlab, harbor, zot};

/// Translates a JSON policy file.
pub fn rules(text: &str) -> Result<Translated, String> {
    let file: Value =
        serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
    // ECR's API returns the policy as JSON inside a string.
    if let Some(policy) = file["lifecyclePolicyText"].as_str() {
        return rules(policy).map_err(|error| format!("lifecyclePolicyText: {error}"));
    }
    if let Some(rules) = file["rules"].as_array() {
        if rules.iter().any(|rule| rule["selection"].is_object()) {
            return ecr::translate(rules);
        }
        if rules.iter().all(|rule| rule["template"].is_string()) {
            return Ok(harbor::translate(&file));
        }
    }
    let nested = [
        &file["container_expiration_policy"],
        &file["container_expiration_policy_attributes"],
        &file,
    ];
    let gitlab_keys = ["cadence", "name_regex", "name_regex_delete"];
    let is_gitlab = |policy: &&Value| gitlab_keys.iter().any(|key| policy[key].is_string());
    if let Some(policy) = nested.into_iter().find(is_gitlab) {
        return Ok(gitlab::translate(policy));
    }
    zot::translate(&file)
        .ok_or_else(|| "no Harbor, ECR, GitLab or zot retention policy found".to_owned())
}
