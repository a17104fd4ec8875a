//! Adds to a configuration the settings that `apply` keeps unless the file names them, because people
//! set them by hand to protect images.

use std::collections::BTreeMap;
use std::io;

use crate::api::admin::configuration::kind::{Context, Kind, Placeholders, is_prunable};
use crate::api::types::{Configuration, PolicySpec, UpstreamSpec};
use crate::model::access::networks::Networks;
use crate::model::policy::{Key, Prefix, ancestors};
use crate::state::keys;
use crate::state::policy_keys::ANONYMOUS_FROM;
use crate::state::query::access::extent::Extent;

/// Keeps pins, private visibility and exceptions to `anonymous-from`.
/// Also accepts the prefixes that `policy set` does, such as `team/*`.
pub fn carry_over(context: &Context, declared: &mut Configuration) -> io::Result<()> {
    for (name, record) in UpstreamSpec::stored(&context.view)? {
        if let Some(spec) = declared
            .upstreams
            .get_mut(&name)
            .filter(|spec| spec.pins.is_empty())
        {
            spec.pins = UpstreamSpec::describe(&record, &Placeholders::Omitted).pins;
        }
    }
    let policies = &mut declared.policies;
    for name in Vec::from_iter(policies.keys().cloned()) {
        if let Ok(prefix) = Prefix::from_input(&name)
            && !policies.contains_key(prefix.as_str())
            && let Some(spec) = policies.remove(&name)
        {
            policies.insert(prefix.to_string(), spec);
        }
    }
    keep_narrower_networks(context, policies)?;
    let (key, stored) = (Key::Visibility.to_string(), context.view.policies()?);
    // Whether each prefix that sets its visibility is public afterward.
    let visibility =
        |(name, spec): (&String, &PolicySpec)| Some((name.clone(), *spec.0.get(&key)? == "public"));
    let mut is_public: BTreeMap<String, bool> = policies.iter().filter_map(visibility).collect();
    // A prefix comes before the longer ones.
    for (name, settings) in stored {
        let Some(was_public) = settings.public.filter(|_| !is_public.contains_key(&name)) else {
            continue;
        };
        let is_declared = policies.contains_key(&name);
        let inherits_public =
            ancestors(&name).find_map(|prefix| is_public.get(prefix)) == Some(&true);
        if !is_declared && !is_prunable::<PolicySpec>(context, &name)? {
            is_public.insert(name, was_public);
        } else if !was_public && (is_declared || inherits_public) {
            policies
                .entry(name.clone())
                .or_default()
                .0
                .insert(key.clone(), "private".into());
            is_public.insert(name, false);
        }
    }
    Ok(())
}

/// Keeps each `anonymous-from` without which its prefix would inherit more networks.
fn keep_narrower_networks(
    context: &Context,
    policies: &mut BTreeMap<String, PolicySpec>,
) -> io::Result<()> {
    let declared = |(name, spec): (&String, &PolicySpec)| {
        Some((
            name.clone(),
            Networks::parse_rule(spec.0.get(ANONYMOUS_FROM.name)?.as_str()?).ok()?,
        ))
    };
    let mut rules: BTreeMap<String, Networks> = policies.iter().filter_map(declared).collect();
    for (name, rule) in context.view.network_rules(keys::ANONYMOUS_NETWORKS)? {
        if policies.contains_key(&name) || is_prunable::<PolicySpec>(context, &name)? {
            let inherited = ancestors(&name)
                .find_map(|prefix| rules.get(prefix))
                .cloned()
                .unwrap_or_default();
            if !Extent::of_networks(Some(inherited))
                .widens(&Extent::of_networks(Some(rule.clone())))
            {
                continue;
            }
            policies
                .entry(name.clone())
                .or_default()
                .0
                .entry(ANONYMOUS_FROM.name.to_owned())
                .or_insert(rule.rule().into());
        }
        rules.entry(name).or_insert(rule);
    }
    Ok(())
}
