//! The table of further policy keys: those outside [`Key`], whose list is part of stored refusals.
//!
//! `policy set`, `policy show`, `apply`, the help, the console and the reference all read
//! [`FURTHER_KEYS`], so none of them names such a key. Values are handled in their canonical text.

use std::io;

use crate::model::access::networks::{NO_NETWORKS, Networks};
use crate::model::policy::{Invalid, Key, KeyHelp, Prefix};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::keys;
use crate::state::query::View;

/// Every further key, in display order.
pub(crate) const FURTHER_KEYS: &[&FurtherKey] = &[&ANONYMOUS_FROM, &FROZEN];

pub(crate) const ANONYMOUS_FROM: FurtherKey = FurtherKey {
    name: "anonymous-from",
    help: KeyHelp {
        values: "networks such as 10.0.0.0/8,2001:db8::/32, or none",
        default: NO_NETWORKS,
        description: "Networks from which private repositories can be pulled without credentials",
    },
    parse: |text| match Networks::parse_rule(text) {
        Ok(networks) => Ok(Some(networks.rule())),
        Err(error) => Err(error.to_string()),
    },
    needs_registry_admin: true,
    storage: Storage::WithPolicy(|prefix, networks| pb::SetNetworks {
        prefix,
        networks,
        ..Default::default()
    }),
    prefixes: |view| {
        Ok(view
            .network_rules(keys::ANONYMOUS_NETWORKS)?
            .into_keys()
            .collect())
    },
    effective: |view, name| {
        let (networks, from) = view.anonymous_from(name)?;
        Ok(from.map(|from| Inherited::new(networks.rule(), from)))
    },
    // Removing `none` would open the prefix to the networks of a shorter one.
    is_kept_by_apply: |value| value == NO_NETWORKS,
    warn_of_removal: |_, _, _| Ok(None),
};

const FROZEN: FurtherKey = FurtherKey {
    name: "frozen",
    help: KeyHelp {
        values: "true or false",
        default: "false",
        description: "Stop every change to the images. A longer prefix cannot lift this",
    },
    parse: |text| match text.parse::<bool>() {
        Ok(is_frozen) => Ok(is_frozen.then(|| text.to_owned())),
        Err(_) => Err("must be true or false".to_owned()),
    },
    needs_registry_admin: true,
    storage: Storage::Separate(|prefix, value| {
        Step::SetFrozen(pb::SetFrozen {
            prefix,
            is_frozen: value.is_some(),
        })
    }),
    prefixes: View::frozen_prefixes,
    effective: |view, name| {
        Ok(view
            .frozen_by(name)?
            .map(|from| Inherited::new("true", from)))
    },
    // A scheduled `apply` must not lift a freeze that was set by hand.
    is_kept_by_apply: |_| true,
    warn_of_removal: warn_of_lifted_freeze,
};

fn warn_of_lifted_freeze(
    before: &View,
    after: &View,
    prefix: &Prefix,
) -> io::Result<Option<String>> {
    if let Some(shorter) = after.frozen_by(prefix.as_str())? {
        return Ok(Some(format!("{prefix} stays frozen, because {shorter} is")));
    }
    let has_retention = after.policies()?.iter().any(|(_, it)| it.keep.is_some());
    let was_frozen = before.frozen_by(prefix.as_str())?.is_some();
    Ok((has_retention && was_frozen).then(|| {
        format!(
            "retention resumes in an hour; see what it deletes with \
             `roadstead retention plan '{prefix}'`"
        )
    }))
}

/// One row of [`FURTHER_KEYS`].
pub(crate) struct FurtherKey {
    pub name: &'static str,
    pub help: KeyHelp,
    /// Returns the canonical text of a value, or `None` if the value means the same as unsetting the
    /// key. An error continues a sentence that starts with the key's name.
    parse: fn(&str) -> Result<Option<String>, String>,
    /// Whether a change requires `*:admin`, as it must for a key that affects durability or security.
    /// Otherwise the administrators of a prefix may change it there.
    pub needs_registry_admin: bool,
    pub storage: Storage,
    /// Returns the prefixes that set the key.
    pub prefixes: fn(&View) -> io::Result<Vec<String>>,
    /// Returns the value that applies to a prefix or repository, or `None` for the default.
    pub effective: fn(&View, &str) -> io::Result<Option<Inherited>>,
    /// Returns whether a stored value stays when a file for `apply` omits the key.
    pub is_kept_by_apply: fn(&str) -> bool,
    /// Returns a warning for someone who unsets the key, given the states before and after.
    pub warn_of_removal: fn(&View, &View, &Prefix) -> io::Result<Option<String>>,
}

/// Builds the command that sets a key on a prefix, or unsets it.
pub(crate) enum Storage {
    /// The value is part of the prefix's policy, and its command also carries changes of [`Key`]s.
    /// Only the released command of `anonymous-from` can do that.
    WithPolicy(fn(String, Option<String>) -> pb::SetNetworks),
    /// The value has a record and a command of its own.
    Separate(fn(String, Option<String>) -> Step),
}

/// A value, and the prefix that sets it.
pub(crate) struct Inherited {
    pub value: String,
    pub from: String,
}

impl Inherited {
    fn new(value: impl Into<String>, from: &str) -> Inherited {
        Inherited {
            value: value.into(),
            from: from.to_owned(),
        }
    }
}

impl FurtherKey {
    /// Returns the canonical text of a value, or `None` if it unsets the key.
    pub fn parse_value(&self, text: &str) -> Result<Option<String>, String> {
        (self.parse)(text).map_err(|error| format!("{} {error}", self.name))
    }

    /// Returns the value that exactly `prefix` sets.
    pub fn own_value(&self, view: &View, prefix: &str) -> io::Result<Option<String>> {
        let own = (self.effective)(view, prefix)?.filter(|it| it.from == prefix);
        Ok(own.map(|it| it.value))
    }

    /// Returns the configuration step that sets the key to `value`, or unsets it.
    pub fn step(&self, prefix: &str, value: Option<String>) -> Step {
        match self.storage {
            Storage::WithPolicy(command) => Step::SetNetworks(command(prefix.to_owned(), value)),
            Storage::Separate(step) => step(prefix.to_owned(), value),
        }
    }
}

/// Any policy key.
#[derive(Clone, Copy)]
pub(crate) enum AnyKey {
    Released(Key),
    Further(&'static FurtherKey),
}

impl AnyKey {
    pub fn parse(text: &str) -> Result<AnyKey, Invalid> {
        if let Some(key) = FURTHER_KEYS.iter().find(|key| key.name == text) {
            return Ok(AnyKey::Further(key));
        }
        let names = Vec::from_iter(documented().map(|(name, _)| name));
        let key = text.parse().map(AnyKey::Released);
        key.map_err(|_| Invalid::key(text, &names))
    }
}

/// Returns the name and documentation of every policy key, in display order.
pub(crate) fn documented() -> impl Iterator<Item = (&'static str, KeyHelp)> {
    let released = Key::all().map(|key| (key.as_str(), key.help()));
    released.chain(FURTHER_KEYS.iter().map(|key| (key.name, key.help)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn error_for_an_unknown_key_covers_the_further_keys() {
        let error = |text| AnyKey::parse(text).err().unwrap().to_string();
        assert!(error("retention").contains("delegate, anonymous-from, frozen"));
        assert!(error("anonymous_from").ends_with("did you mean anonymous-from?"));
    }

    #[test]
    fn names_are_unique_and_defaults_are_canonical() {
        let names = BTreeSet::from_iter(documented().map(|(name, _)| name));
        assert_eq!(names.len(), documented().count());
        for key in FURTHER_KEYS {
            let default = key.parse_value(key.help.default).unwrap();
            assert!(
                default.is_none_or(|it| it == key.help.default),
                "{}",
                key.name
            );
            assert!(key.parse_value("\0").unwrap_err().starts_with(key.name));
        }
    }
}
