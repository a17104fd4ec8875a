//! The policies of repository prefixes as configuration objects.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde_json::Value;

use crate::api::admin::configuration::kind::{
    Context, Error, Kind, Object, Placeholders, invalid, is_prunable,
};
use crate::api::types::PolicySpec;
use crate::model::policy::{Delegate, Immutable, Key, Prefix, Settings, ancestors};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::policy_keys::{AnyKey, FURTHER_KEYS, FurtherKey, Storage};
use crate::state::{View, keys};

/// Returns the declared prefixes whose own administrators manage retention once the configuration
/// is applied.
pub fn delegated_prefixes(
    context: &Context,
    declared: &BTreeMap<String, PolicySpec>,
) -> io::Result<BTreeSet<String>> {
    let mut delegates: BTreeMap<String, Delegate> = BTreeMap::new();
    for (name, settings) in context.view.policies()? {
        if !declared.contains_key(&name) && !is_prunable::<PolicySpec>(context, &name)? {
            delegates.extend(settings.delegate.map(|delegate| (name, delegate)));
        }
    }
    for (name, spec) in declared {
        let value = spec.0.get(&Key::Delegate.to_string());
        let delegate = value.and_then(|value| value.as_str()?.parse().ok());
        delegates.extend(delegate.map(|delegate| (name.clone(), delegate)));
    }
    let is_delegated = |name: &&String| {
        let delegate = ancestors(name).find_map(|prefix| delegates.get(prefix));
        // Only registry administrators can change `*`.
        *name != "*" && delegate.is_some_and(|delegate| delegate.has_retention())
    };
    Ok(declared.keys().filter(is_delegated).cloned().collect())
}

/// Returns the step that gives `prefix` exactly `settings`.
pub fn policy_step(prefix: &Prefix, settings: &Settings) -> Step {
    Step::ReplacePolicy(pb::SetPolicy {
        prefix: prefix.to_string(),
        set: Some(pb::PolicyRecord::from(settings)),
    })
}

/// The keys that one prefix sets.
#[derive(Default)]
pub struct Stored {
    settings: Settings,
    /// The values of the further keys, by name.
    further: BTreeMap<&'static str, String>,
}

/// Returns the further keys whose values are part of the prefix's policy, which ends with them.
fn keys_stored_with_policy() -> impl Iterator<Item = &'static FurtherKey> {
    let keys = FURTHER_KEYS.iter().copied();
    keys.filter(|key| matches!(key.storage, Storage::WithPolicy(_)))
}

/// Returns whether the removal of a policy leaves this value of `key` behind.
fn outlives_policy(key: &FurtherKey, value: &str) -> bool {
    matches!(key.storage, Storage::Separate(_)) && (key.is_kept_by_apply)(value)
}

/// Returns the text of a value in a file.
fn value_text(value: &Value) -> Result<String, &'static str> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(flag) => Ok(flag.to_string()),
        // A fraction is rejected, because the tag pattern 1.10 would become 1.1.
        Value::Number(number) if number.is_u64() => Ok(number.to_string()),
        Value::Array(_) => Err("write a list as one string, such as \"a,b\""),
        _ => Err("the value must be a string; put it in quotes"),
    }
}

/// Rejects the values of `new` that are valid in a stored policy, but surely a mistake in a new one.
pub fn check_new_values(new: &Settings, old: &Settings) -> Result<(), (Key, String)> {
    let words = [
        "yes", "no", "on", "off", "true", "false", "all", "none", "0", "1",
    ];
    match &new.immutable {
        Some(Immutable::Matching(pattern))
            if new.immutable != old.immutable
                && words.contains(&pattern.as_str().to_ascii_lowercase().as_str()) =>
        {
            Err((
                Key::Immutable,
                format!(
                    "{:?} would match only that tag; write true or false, in lowercase",
                    pattern.as_str()
                ),
            ))
        }
        _ => Ok(()),
    }
}

impl Kind for PolicySpec {
    const SECTION: &'static str = "policies";
    const AUDIT_ACTIONS: [&'static str; 3] = ["policy-set", "policy-set", "policy-unset"];
    type Record = Stored;

    fn stored(view: &View) -> io::Result<Vec<(String, Stored)>> {
        let mut stored = BTreeMap::<String, Stored>::new();
        for (prefix, settings) in view.policies()? {
            stored.entry(prefix).or_default().settings = settings;
        }
        for key in FURTHER_KEYS {
            for prefix in (key.prefixes)(view)? {
                let value = key.own_value(view, &prefix)?;
                let further = &mut stored.entry(prefix).or_default().further;
                further.extend(value.map(|value| (key.name, value)));
            }
        }
        Ok(stored.into_iter().collect())
    }

    /// A policy that only unsets keys, such as `frozen: false`, leaves nothing to store.
    fn is_removal(&self) -> bool {
        let unsets = |(name, value): (&String, &Value)| match AnyKey::parse(name) {
            Ok(AnyKey::Further(key)) => {
                value_text(value).is_ok_and(|text| key.parse_value(&text) == Ok(None))
            }
            _ => false,
        };
        !self.0.is_empty() && self.0.iter().all(unsets)
    }

    fn key(name: &str) -> Vec<u8> {
        keys::policy(name).into()
    }

    fn describe(stored: &Stored, _: &Placeholders) -> PolicySpec {
        let entry = |key: Key| {
            let text = stored.settings.get(key)?;
            let value = match text.parse::<u64>() {
                Ok(number) if number.to_string() == text => Value::from(number),
                _ => Value::String(text),
            };
            Some((key.to_string(), value))
        };
        let further = stored.further.iter();
        let further = further.map(|(name, value)| (name.to_string(), value.as_str().into()));
        PolicySpec(Key::all().filter_map(entry).chain(further).collect())
    }

    fn put(&self, object: &mut Object, old: Option<&Stored>) -> Result<(Stored, Vec<Step>), Error> {
        let nothing = Stored::default();
        let old = old.unwrap_or(&nothing);
        let prefix = object.name.parse::<Prefix>();
        let prefix = prefix.map_err(|error| invalid("", error))?;
        let mut new = Stored::default();
        for key in FURTHER_KEYS {
            let kept = old
                .further
                .get(key.name)
                .filter(|it| (key.is_kept_by_apply)(it));
            new.further
                .extend(kept.map(|value| (key.name, value.clone())));
        }
        for (name, value) in &self.0 {
            let key = AnyKey::parse(name).map_err(|error| invalid(name, error))?;
            let text = value_text(value).map_err(|error| invalid(name, error))?;
            match key {
                AnyKey::Released(key) => {
                    let result = new.settings.set(key, &text);
                    result.map_err(|error| invalid(name, error))?;
                }
                AnyKey::Further(key) => {
                    let value = key
                        .parse_value(&text)
                        .map_err(|error| invalid(name, error))?;
                    new.further.remove(key.name);
                    new.further.extend(value.map(|value| (key.name, value)));
                }
            }
        }
        let keeps_policy = keys_stored_with_policy().any(|key| new.further.contains_key(key.name));
        if self.0.is_empty() && !keeps_policy {
            return Err(invalid("", "a policy must set at least one key"));
        }
        let checked = check_new_values(&new.settings, &old.settings);
        checked.map_err(|(key, message)| invalid(key.as_str(), message))?;
        // Removing a team's rule would subject its tags to the rule of a shorter prefix.
        if object.delegated.contains(object.name) {
            for key in Delegate::RETENTION_KEYS {
                if let (None, Some(text)) = (new.settings.get(key), old.settings.get(key)) {
                    let result = new.settings.set(key, &text);
                    result.map_err(|error| invalid("", error))?;
                }
            }
        }
        let mut steps = vec![policy_step(&prefix, &new.settings)];
        for key in FURTHER_KEYS {
            let value = new.further.get(key.name).cloned();
            if value.as_ref() == old.further.get(key.name) {
                continue;
            }
            let step = key.step(prefix.as_str(), value.clone());
            match key.storage {
                // The policy must not be empty in between, which would end its management.
                Storage::WithPolicy(_) if value.is_some() => steps.insert(0, step),
                Storage::WithPolicy(_) | Storage::Separate(_) => steps.push(step),
            }
        }
        Ok((new, steps))
    }

    fn dependents(view: &View, prefix: &str) -> io::Result<Option<String>> {
        let mut remaining = Vec::new();
        for key in FURTHER_KEYS {
            if key
                .own_value(view, prefix)?
                .is_some_and(|value| outlives_policy(key, &value))
            {
                let (name, default) = (key.name, key.help.default);
                remaining.push(format!(
                    "the policy {name} is not removed; remove it with `{name}: {default}`"
                ));
            }
        }
        Ok((!remaining.is_empty()).then(|| remaining.join("; ")))
    }

    fn remove(_: &Context, prefix: String, stored: &Stored) -> io::Result<Vec<Step>> {
        let is_removed = |key: &&&FurtherKey| {
            let value = stored.further.get(key.name);
            value.is_some_and(|value| !outlives_policy(key, value))
        };
        let further = FURTHER_KEYS.iter().filter(is_removed);
        let further = Vec::from_iter(further.map(|key| key.step(&prefix, None)));
        let policy = Step::ReplacePolicy(pb::SetPolicy { prefix, set: None });
        Ok([policy].into_iter().chain(further).collect())
    }
}
