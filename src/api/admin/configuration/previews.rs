//! Adds to a plan the effects of its policy changes: warnings, and what retention would delete.
//!
//! A preview evaluates one prefix at a time, but a plan can change nested prefixes together. Each
//! prefix is therefore previewed with the values that it will inherit, and each repository is
//! evaluated under the nearest prefix that the plan affects.

use std::collections::BTreeMap;
use std::io;

use crate::api::admin::call::{Api, ApiError};
use crate::api::admin::configuration::kind::Kind;
use crate::api::admin::configuration::plan::Planned;
use crate::api::admin::policies::{pull_policy_warnings, value_warnings};
use crate::api::admin::policy_preview;
use crate::api::types::{ConfigurationChange, PolicySpec};
use crate::model::policy::{Immutable, Key, Prefix, Settings, ancestors};
use crate::model::proto::state::v1::configuration_step::Body as Step;

type ByPrefix = BTreeMap<String, Settings>;

fn own_value(policies: &ByPrefix, prefix: &str, key: Key) -> Option<String> {
    policies.get(prefix)?.get(key)
}

/// Returns the value that `prefix` sets or inherits, unless it is the default.
fn resolved_value(policies: &ByPrefix, prefix: &str, key: Key) -> Option<String> {
    ancestors(prefix).find_map(|parent| own_value(policies, parent, key))
}

/// The policies before and after a plan. A deleted policy is in `after`, without keys.
struct Policies {
    before: ByPrefix,
    after: ByPrefix,
}

impl Policies {
    fn is_changed(&self, prefix: &str, key: Key) -> bool {
        own_value(&self.before, prefix, key) != own_value(&self.after, prefix, key)
    }

    /// Returns the changed prefix that makes the rule `key` delete other images under `prefix`.
    /// Immutability overrides `keep`, so it counts too.
    fn cause<'a>(&self, prefix: &'a str, key: Key) -> Option<&'a str> {
        let is_immutable_changed = |prefix: &str| self.is_changed(prefix, Key::Immutable);
        if self.is_changed(prefix, key) || (key == Key::Keep && is_immutable_changed(prefix)) {
            return Some(prefix);
        }
        // The preview of a parent skips a prefix that has its own rules.
        let needs_preview = key == Key::Keep
            && own_value(&self.after, prefix, key).is_some()
            && resolved_value(&self.before, prefix, Key::Immutable)
                != resolved_value(&self.after, prefix, Key::Immutable);
        ancestors(prefix).find(|&parent| needs_preview && is_immutable_changed(parent))
    }

    /// Returns whether `prefix` is the nearest affected prefix of the image `reference`.
    fn decides(&self, prefix: &str, key: Key, reference: &str) -> bool {
        let repository = reference.split([':', '@']).next().unwrap_or_default();
        ancestors(repository).find(|&parent| self.cause(parent, key).is_some()) == Some(prefix)
    }

    /// Returns the settings that `prefix` will set or inherit.
    fn planned_settings(&self, prefix: &str) -> io::Result<Settings> {
        // A preview would otherwise inherit an `immutable` that the plan removes from a parent.
        let mut settings = Settings {
            immutable: Some(Immutable::None),
            ..Settings::default()
        };
        for key in Key::all() {
            if let Some(value) = resolved_value(&self.after, prefix, key) {
                settings.set(key, &value).map_err(io::Error::other)?;
            }
        }
        Ok(settings)
    }
}

/// Adds the warnings that `roadstead policy set` gives for the changed keys.
fn add_warnings(
    api: &Api,
    policies: &Policies,
    change: &mut ConfigurationChange,
    changes_scanners: bool,
) -> io::Result<()> {
    let prefix = change.name.parse::<Prefix>().map_err(io::Error::other)?;
    let new = policies.planned_settings(&change.name)?;
    let keys: Vec<Key> = Key::all()
        .filter(|key| policies.is_changed(&change.name, *key))
        // The warning about `findings` considers only the stored scanners.
        .filter(|key| *key != Key::Findings || !changes_scanners)
        .collect();
    let (view, now_ms) = (api.metadata.view(), api.metadata.wall_ms());
    let policy = view.policy_with(&prefix, (&prefix, &new))?;
    let warnings = &mut change.warnings;
    warnings.extend(value_warnings(&keys, &policy, &view)?);
    warnings.extend(pull_policy_warnings(&view, &prefix, &keys, &new, now_ms)?);
    Ok(())
}

pub async fn add_previews(api: &Api, planned: &mut Planned) -> Result<(), ApiError> {
    let before: ByPrefix = api.metadata.view().policies()?.into_iter().collect();
    let (mut after, mut changes_scanners) = (before.clone(), false);
    for step in &planned.command.steps {
        changes_scanners |= matches!(step.body, Some(Step::PutScanner(_)));
        if let Some(Step::ReplacePolicy(set)) = &step.body {
            let settings = Settings::try_from(&set.set.clone().unwrap_or_default());
            after.insert(set.prefix.clone(), settings.map_err(io::Error::other)?);
        }
    }
    let policies = Policies { before, after };
    let mut changes: BTreeMap<String, &mut ConfigurationChange> = BTreeMap::new();
    for change in &mut planned.plan.changes {
        if change.section == PolicySpec::SECTION {
            add_warnings(api, &policies, change, changes_scanners)?;
            changes.insert(change.name.clone(), change);
        }
    }
    for name in policies.after.keys() {
        for key in [Key::Keep, Key::Untagged, Key::Bin] {
            if let Some(cause) = policies.cause(name, key)
                && let Some(change) = changes.get_mut(cause)
            {
                add_deletions(api, &policies, change, name, key).await?;
            }
        }
    }
    Ok(())
}

/// Adds the images under the prefix `name` that the rule `key` would delete.
async fn add_deletions(
    api: &Api,
    policies: &Policies,
    change: &mut ConfigurationChange,
    name: &str,
    key: Key,
) -> Result<(), ApiError> {
    let new = policies.planned_settings(name)?;
    // By default, retention deletes nothing.
    if key != Key::Bin && new.get(key).is_none() {
        return Ok(());
    }
    let prefix = name.parse::<Prefix>().map_err(io::Error::other)?;
    let old = policies.before.get(name).cloned().unwrap_or_default();
    let (keys, mut warnings) = ([key], Vec::new());
    let preview = policy_preview::deletions(api, &prefix, &keys, &old, &new, &mut warnings);
    let mut items = preview.await?.unwrap_or_default().items;
    items.retain(|item| policies.decides(name, key, &item.reference));
    change.deletions.extend(items);
    if policies.is_changed(name, key) {
        warnings.retain(|warning| !change.warnings.contains(warning));
        change.warnings.extend(warnings);
    }
    Ok(())
}
