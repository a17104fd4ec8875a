//! Reads the groups claim of an OpenID Connect provider.
//!
//! A string is one group unless the provider has a separator, because users who can name a group
//! could otherwise join others. Until the upgrade is finalized, commas separate groups.

use std::io;

use serde_json::Value;

use crate::auth::claims::values;
use crate::auth::state::Login;
use crate::model::access::{Provider, canonical_dn};
use crate::model::conditions::{Code, abridged, codes};
use crate::util::locks::Locked;

const COMMA: &str = ",";

/// Reads a list or a single value. With a `separator`, a string may hold several groups, also as a
/// JSON list.
fn parse(claim: &Value, separator: &str) -> Vec<String> {
    let mut groups = match claim {
        Value::String(text) if !separator.is_empty() => match serde_json::from_str(text) {
            Ok(list @ Value::Array(_)) => values(&list),
            // The commas in a DN do not separate groups.
            _ if separator == COMMA && canonical_dn(text).is_some() => vec![text.clone()],
            _ => Vec::from_iter(text.split(separator).map(|group| group.trim().to_owned())),
        },
        _ => values(claim),
    };
    groups.retain(|group| !group.is_empty());
    groups
}

impl Login {
    /// Returns the groups in a claim from `provider`.
    pub(super) fn read_groups(&self, provider: &Provider, claim: &Value) -> Vec<String> {
        let groups = parse(claim, &provider.settings.groups_separator);
        if !matches!(self.view().has_safe_defaults(), Ok(false)) {
            return groups;
        }
        let split = parse(claim, COMMA);
        if split != groups {
            let mut providers = self.inner.providers_with_split_groups.locked();
            providers.insert(provider.name.clone());
        }
        split
    }

    /// Names the providers whose users get other groups once the upgrade is finalized.
    pub(crate) fn group_claim_condition(&self) -> io::Result<Option<(Code, String)>> {
        let (view, mut names) = (self.view(), Vec::new());
        let providers = self.inner.providers_with_split_groups.locked().clone();
        for name in &providers {
            if !view.has_safe_defaults()? && view.provider(name.as_str())?.is_some() {
                names.push(name.as_str());
            }
        }
        Ok(abridged(&names).map(|names| {
            let message = format!(
                "identity provider {names} sends groups as one string, which is split at its commas; \
                 after the upgrade is finalized, the string is one group; have the provider send a \
                 list, or then run `roadstead sso add NAME --groups-separator ,`"
            );
            (codes::UNSAFE_UNTIL_FINALIZED, message)
        }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_string_is_one_group() {
        for name in ["Interns, Platform Team", "[\"Platform Team\"]", "a;b"] {
            assert_eq!(parse(&json!(name), ""), [name]);
        }
    }

    #[test]
    fn a_separator_splits_only_a_string() {
        for (input, separator, expected) in [
            (json!(["a", "b, c"]), ",", vec!["a", "b, c"]),
            (json!("[\"a\", \"b\"]"), ",", vec!["a", "b"]),
            (json!("a, b"), ",", vec!["a", "b"]),
            (json!("a"), ",", vec!["a"]),
            (json!(""), ",", vec![]),
            (json!(""), "", vec![]),
            (json!({"a": 1}), ",", vec![]),
            (json!([1, "a"]), "", vec!["1", "a"]),
            (json!(7), "", vec!["7"]),
            (json!("CN=a,OU=b"), ",", vec!["CN=a,OU=b"]),
            (json!("CN=a,OU=b;CN=c"), ";", vec!["CN=a,OU=b", "CN=c"]),
        ] {
            assert_eq!(parse(&input, separator), expected, "{input}");
        }
    }
}
