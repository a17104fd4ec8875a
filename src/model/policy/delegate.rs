//! The `delegate` policy: the tasks that a registry administrator leaves to the administrators of a
//! prefix.

use std::str::FromStr;

use crate::model::policy::key::{Invalid, Key};

const NONE: &str = "none";
const VALUES: [&str; 5] = [
    NONE,
    "retention",
    "audit",
    "retention,audit",
    "audit,retention",
];

/// A comma-separated list of the tasks `retention` and `audit`, or `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delegate(&'static str);

impl Delegate {
    pub(crate) const NONE: Delegate = Delegate(NONE);

    /// The keys that `retention` delegates. `bin` is not among them, so that a mistaken rule can
    /// always be undone for as long as the registry administrator intends.
    pub(crate) const RETENTION_KEYS: [Key; 2] = [Key::Keep, Key::Untagged];

    pub fn as_str(self) -> &'static str {
        self.0
    }

    /// Returns whether prefix administrators may change the retention keys.
    pub(crate) fn has_retention(self) -> bool {
        self.0.contains("retention")
    }

    /// Returns whether prefix administrators may read the audit entries about their repositories.
    pub(crate) fn has_audit(self) -> bool {
        self.0.contains("audit")
    }

    /// Returns whether a prefix administrator may set and unset `key`.
    pub(crate) fn allows(self, key: Key) -> bool {
        key == Key::Visibility || (self.has_retention() && Delegate::RETENTION_KEYS.contains(&key))
    }
}

impl FromStr for Delegate {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Delegate, Invalid> {
        let value = VALUES.into_iter().find(|value| *value == text);
        value.map(Delegate).ok_or_else(|| {
            let key = Key::Delegate;
            Invalid(format!(
                "{key} must be none, retention, audit or retention,audit; other tasks cannot be \
                 delegated"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_task_is_delegated_separately() {
        for (text, expected_keys, has_audit) in [
            ("none", "visibility", false),
            ("audit", "visibility", true),
            ("retention", "visibility untagged keep", false),
            ("retention,audit", "visibility untagged keep", true),
            ("audit,retention", "visibility untagged keep", true),
        ] {
            let delegate: Delegate = text.parse().unwrap();
            let keys = Key::all().filter(|key| delegate.allows(*key));
            let keys: Vec<&str> = keys.map(Key::as_str).collect();
            assert_eq!(keys.join(" "), expected_keys, "{text}");
            assert_eq!(delegate.has_audit(), has_audit, "{text}");
            assert_eq!(delegate.as_str(), text);
        }
        for bad in ["", "all", "none,audit", "audit,", "Audit", "webhooks"] {
            assert!(bad.parse::<Delegate>().is_err(), "{bad}");
        }
    }
}
