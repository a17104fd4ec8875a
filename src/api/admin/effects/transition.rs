//! The states before and after a change, and the attribution of each effect to a changed object.

use std::collections::BTreeMap;
use std::io;

use crate::model::oci::RepositoryName;
use crate::model::policy::{Key, Prefix, ancestors};
use crate::state::View;

/// The most names that one warning lists.
const MAX_EXAMPLES: usize = 5;

/// A change that has not been committed yet.
pub struct Transition {
    pub(super) before: View,
    pub after: View,
    /// The policy keys that change, or that a request sets to their present value, by prefix.
    pub(super) edits: BTreeMap<String, Vec<Key>>,
}

/// Lists the first of `names`.
pub(super) fn examples(names: &[String]) -> String {
    let listed = names[..names.len().min(MAX_EXAMPLES)].join(", ");
    match names.len().saturating_sub(MAX_EXAMPLES) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

impl Transition {
    pub fn new(before: View, after: View) -> io::Result<Transition> {
        let old: BTreeMap<_, _> = before.policies()?.into_iter().collect();
        let new: BTreeMap<_, _> = after.policies()?.into_iter().collect();
        let mut edits = BTreeMap::new();
        for prefix in old.keys().chain(new.keys()) {
            let (old, new) = (old.get(prefix), new.get(prefix));
            if old != new {
                let is_changed = |key: &Key| {
                    old.and_then(|old| old.get(*key)) != new.and_then(|new| new.get(*key))
                };
                edits.insert(prefix.clone(), Key::all().filter(is_changed).collect());
            }
        }
        Ok(Transition {
            before,
            after,
            edits,
        })
    }

    /// Also reports the effects of `keys` on `prefix` if their values do not change.
    pub fn naming(mut self, prefix: &Prefix, keys: &[Key]) -> Transition {
        self.edits.insert(prefix.to_string(), keys.to_vec());
        self
    }

    /// Returns the edited prefix nearest to `name` that decides one of `keys` for it.
    pub(super) fn cause_of(&self, name: &str, keys: &[Key]) -> io::Result<Option<&str>> {
        let mut keys = keys.to_vec();
        for prefix in ancestors(name) {
            if let Some((prefix, edited)) = self.edits.get_key_value(prefix)
                && edited.iter().any(|key| keys.contains(key))
            {
                return Ok(Some(prefix));
            }
            let own = self
                .after
                .policy_set(&prefix.parse().map_err(io::Error::other)?)?;
            keys.retain(|key| own.get(*key).is_none());
        }
        Ok(None)
    }

    /// Returns the repositories for which the edit of `prefix` decides one of `keys`.
    pub(super) fn repositories(
        &self,
        prefix: &Prefix,
        keys: &[Key],
    ) -> io::Result<Vec<RepositoryName>> {
        let mut affected = Vec::new();
        if self.cause_of(prefix.as_str(), keys)? == Some(prefix.as_str()) {
            for repository in self.after.repositories_under(prefix)? {
                if self.cause_of(repository.as_str(), keys)? == Some(prefix.as_str()) {
                    affected.push(repository);
                }
            }
        }
        Ok(affected)
    }
}
