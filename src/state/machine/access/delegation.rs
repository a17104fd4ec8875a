//! Applies a prefix administrator's change of retention keys, which the `delegate` policy allows.
//!
//! The delegation is checked at apply, so a change that is ordered after a revocation is refused.

use std::io;

use crate::model::access::Pattern;
use crate::model::policy::{Delegate, Key, Prefix, Settings};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::access::accounts::CallerAuthority;
use crate::state::machine::context::{Apply, Decision};
use crate::state::machine::refusal::{self, Refusal};

impl Apply<'_> {
    pub fn change_delegated_policy(&mut self, change: &pb::ChangeDelegatedPolicy) -> Decision {
        let record = change.set.clone().unwrap_or_default();
        let unset: Result<Vec<Key>, _> = change.unset.iter().map(|key| key.parse()).collect();
        let (Ok(prefix), Ok(set), Ok(unset)) = (
            change.prefix.parse::<Prefix>(),
            Settings::try_from(&record),
            unset,
        ) else {
            return Err(refusal::bad_policy_change().into());
        };
        let pattern = Pattern::from(&prefix);
        if !CallerAuthority::of(change.authority.as_ref()).covers(&pattern) {
            return Err(refusal::may_not_change_policy(&prefix, &pattern).into());
        }
        let is_changed = |key: &Key| set.get(*key).is_some() || unset.contains(key);
        let changed: Vec<Key> = Key::all().filter(is_changed).collect();
        if let Some(refusal) = self.delegation_refusal(&prefix, &changed)? {
            return Err(refusal.into());
        }
        let mut settings = self.settings_of(prefix.as_str())?.unwrap_or_default();
        settings.merge(set);
        for key in unset {
            settings.unset(key);
        }
        self.replace_policy(&prefix, None, &settings)
    }

    /// Returns the reason why an administrator of `prefix` may not change the keys `changed`.
    pub fn delegation_refusal(
        &self,
        prefix: &Prefix,
        changed: &[Key],
    ) -> io::Result<Option<Refusal>> {
        let delegate = self.policy(prefix)?.delegate.value;
        for &key in changed {
            let is_retention = Delegate::RETENTION_KEYS.contains(&key);
            if !delegate.allows(key) {
                if !is_retention {
                    return Ok(Some(refusal::may_not_change_key(key)));
                }
                let tasks = if delegate.has_audit() {
                    "retention,audit"
                } else {
                    "retention"
                };
                return Ok(Some(refusal::not_delegated(key, prefix, tasks)));
            }
            if is_retention && let Some(heir) = self.undelegated_heir(prefix, key)? {
                return Ok(Some(refusal::undelegated_heir(heir, key)));
            }
        }
        Ok(None)
    }

    /// Returns a longer prefix that inherits `key` through `prefix` and does not delegate retention.
    fn undelegated_heir(&self, prefix: &Prefix, key: Key) -> io::Result<Option<Prefix>> {
        let pattern = Pattern::from(prefix);
        for (stored_key, _) in self.tx.scan(keys::POLICIES)? {
            let name = String::from_utf8_lossy(&stored_key[1..]);
            let Ok(nested) = name.parse::<Prefix>() else {
                continue;
            };
            if !pattern.covers(&Pattern::from(&nested))
                || self.policy(&nested)?.delegate.value.has_retention()
            {
                continue;
            }
            let mut has_own_rule = false;
            for between in nested.ancestors().take_while(|up| *up != prefix.as_str()) {
                let settings = self.settings_of(between)?.unwrap_or_default();
                has_own_rule |= settings.get(key).is_some();
            }
            if !has_own_rule {
                return Ok(Some(nested));
            }
        }
        Ok(None)
    }
}
