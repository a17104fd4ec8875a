//! The policies of repository prefixes as configuration objects.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde_json::Value;

use crate::api::admin::configuration::kind::{
    Context, Error, Kind, Object, Placeholders, invalid, is_prunable, require_version,
};
use crate::api::types::PolicySpec;
use crate::model::access::networks::Networks;
use crate::model::policy::{Delegate, Immutable, Invalid, Key, Prefix, Settings, ancestors};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::machine::extension::Extension;
use crate::state::machine::version::VERSION_WITH_FREEZES;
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

/// Returns the step that sets or removes the `anonymous-from` of `prefix`.
pub fn networks_step(prefix: &str, networks: Option<&Networks>) -> pb::SetNetworks {
    pb::SetNetworks {
        prefix: prefix.to_owned(),
        networks: networks.map(Networks::rule),
        ..Default::default()
    }
}

/// Parses a policy key. Returns `None` for [`Key::ANONYMOUS_FROM`] and [`Key::FROZEN`].
pub fn parse_key(text: &str) -> Result<Option<Key>, String> {
    if [Key::ANONYMOUS_FROM, Key::FROZEN].contains(&text) {
        return Ok(None);
    }
    let names = Vec::from_iter(Key::documented().map(|(name, _)| name));
    let key = text.parse().map(Some);
    key.map_err(|_| Invalid::key(text, &names).to_string())
}

pub fn parse_anonymous_from(text: &str) -> Result<Networks, String> {
    Networks::parse_rule(text).map_err(|error| format!("{} {error}", Key::ANONYMOUS_FROM))
}

pub fn parse_frozen(text: &str) -> Result<bool, &'static str> {
    text.parse().map_err(|_| "frozen must be true or false")
}

/// The keys that a prefix sets, its `anonymous-from`, and whether it is frozen.
type Stored = (Settings, Option<Networks>, bool);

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
        let mut rules = view.network_rules(keys::ANONYMOUS_NETWORKS)?;
        let stored = view.policies()?.into_iter().map(|(prefix, settings)| {
            let networks = rules.remove(&prefix);
            (prefix, (settings, networks, false))
        });
        let mut stored = BTreeMap::from_iter(stored);
        for prefix in view.frozen_prefixes()? {
            stored.entry(prefix).or_default().2 = true;
        }
        Ok(stored.into_iter().collect())
    }

    fn is_removal(&self) -> bool {
        self.0.len() == 1
            && self
                .0
                .get(Key::FROZEN)
                .is_some_and(|value| *value == false || *value == "false")
    }

    fn key(name: &str) -> Vec<u8> {
        keys::policy(name)
    }

    fn describe((settings, networks, is_frozen): &Stored, _: &Placeholders) -> PolicySpec {
        let entry = |key: Key| {
            let text = settings.get(key)?;
            let value = match text.parse::<u64>() {
                Ok(number) if number.to_string() == text => Value::from(number),
                _ => Value::String(text),
            };
            Some((key.to_string(), value))
        };
        let rule = networks
            .iter()
            .map(|networks| (Key::ANONYMOUS_FROM.to_owned(), networks.rule().into()));
        PolicySpec(
            Key::all()
                .filter_map(entry)
                .chain(rule)
                .chain(is_frozen.then(|| (Key::FROZEN.to_owned(), "true".into())))
                .collect(),
        )
    }

    fn put(
        &self,
        object: &mut Object,
        stored: Option<&Stored>,
    ) -> Result<(Stored, Vec<Step>), Error> {
        let (old, old_networks) = (
            stored.map(|stored| &stored.0),
            stored.and_then(|stored| stored.1.clone()),
        );
        // Removing `none` would open the prefix to the networks of a shorter one.
        let mut networks = old_networks.clone().filter(Networks::is_empty);
        // A scheduled `apply` must not lift a freeze that was set by hand.
        let was_frozen = stored.is_some_and(|stored| stored.2);
        let mut is_frozen = was_frozen;
        let prefix = object.name.parse::<Prefix>();
        let prefix = prefix.map_err(|error| invalid("", error))?;
        let mut settings = Settings::default();
        for (name, value) in &self.0 {
            let key = parse_key(name).map_err(|error| invalid(name, error))?;
            let text = match value {
                Value::String(text) => text.clone(),
                Value::Bool(flag) => flag.to_string(),
                // A fraction is rejected, because the tag pattern 1.10 would become 1.1.
                Value::Number(number) if number.is_u64() => number.to_string(),
                Value::Array(_) => {
                    return Err(invalid(name, "write a list as one string, such as \"a,b\""));
                }
                _ => {
                    return Err(invalid(
                        name,
                        "the value must be a string; put it in quotes",
                    ));
                }
            };
            match key {
                Some(key) => settings
                    .set(key, &text)
                    .map_err(|error| invalid(name, error))?,
                None if name == Key::FROZEN => {
                    is_frozen = parse_frozen(&text).map_err(|error| invalid(name, error))?
                }
                None => {
                    networks =
                        Some(parse_anonymous_from(&text).map_err(|error| invalid(name, error))?)
                }
            }
        }
        if settings.is_empty() && networks.is_none() && !self.0.contains_key(Key::FROZEN) {
            return Err(invalid("", "a policy must set at least one key"));
        }
        let checked = check_new_values(&settings, &old.cloned().unwrap_or_default());
        checked.map_err(|(key, message)| invalid(key.as_str(), message))?;
        // Removing a team's rule would subject its tags to the rule of a shorter prefix.
        if let Some(old) = old.filter(|_| object.delegated.contains(object.name)) {
            for key in Delegate::RETENTION_KEYS {
                if let (None, Some(text)) = (settings.get(key), old.get(key)) {
                    let result = settings.set(key, &text);
                    result.map_err(|error| invalid("", error))?;
                }
            }
        }
        let mut steps = vec![policy_step(&prefix, &settings)];
        if networks != old_networks {
            // The policy must not be empty in between, which would end its management.
            let position = usize::from(networks.is_none());
            steps.insert(
                position,
                Step::SetNetworks(networks_step(object.name, networks.as_ref())),
            );
        }
        if is_frozen != was_frozen {
            require_version(&object.context.view, VERSION_WITH_FREEZES)?;
            steps.push(
                Extension::SetFrozen {
                    prefix: prefix.to_string(),
                    is_frozen,
                }
                .into(),
            );
        }
        Ok(((settings, networks, is_frozen), steps))
    }

    fn dependents(view: &View, prefix: &str) -> io::Result<Option<String>> {
        Ok((view.frozen_by(prefix)? == Some(prefix))
            .then(|| "the freeze is not removed; lift it with `frozen: false`".to_owned()))
    }

    fn remove(_: &Context, prefix: String, (_, networks, _): &Stored) -> io::Result<Vec<Step>> {
        let rule = networks
            .as_ref()
            .map(|_| Step::SetNetworks(networks_step(&prefix, None)));
        let policy = Step::ReplacePolicy(pb::SetPolicy { prefix, set: None });
        Ok([policy].into_iter().chain(rule).collect())
    }
}

#[test]
fn error_for_an_unknown_key_covers_anonymous_from() {
    let error = |text| parse_key(text).unwrap_err();
    assert!(error("retention").ends_with("delegate, anonymous-from, frozen"));
    assert!(error("anonymous_from").ends_with("did you mean anonymous-from?"));
}
