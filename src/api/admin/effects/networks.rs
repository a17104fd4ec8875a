//! The repositories that a change opens to more anonymous clients, and the proxies in its network rules.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::api::admin::call::Caller;
use crate::api::admin::effects::transition::{Transition, examples};
use crate::model::policy::{Key, ancestors, is_under};
use crate::model::proto::state::v1::AccountKind;
use crate::state::keys;

/// Returns each warning with the section and name of the object that causes it.
pub(super) fn warnings(
    change: &Transition,
    caller: &Caller,
) -> io::Result<Vec<(&'static str, String, String)>> {
    let (before, after, mut all) = (&change.before, &change.after, Vec::new());
    for (name, rule) in after.network_rules(keys::ACCOUNT_NETWORKS)? {
        if before.account_networks(&name)?.as_ref() != Some(&rule) {
            let account = name
                .parse()
                .ok()
                .map(|name| after.account(&name))
                .transpose()?
                .flatten();
            let name = keys::provider_of_rule(&name).unwrap_or(&name).to_owned();
            let section = match account.map(|account| account.kind()) {
                Some(AccountKind::User) => "users",
                Some(AccountKind::Ci) => "ci",
                None => "providers",
                _ => "robots",
            };
            all.extend(
                caller
                    .proxy_warnings(&rule)
                    .into_iter()
                    .map(|text| (section, name.clone(), text)),
            );
        }
    }
    let (old, new) = (
        before.network_rules(keys::ANONYMOUS_NETWORKS)?,
        after.network_rules(keys::ANONYMOUS_NETWORKS)?,
    );
    let mut changed = BTreeSet::from_iter(
        old.keys()
            .chain(new.keys())
            .filter(|prefix| old.get(*prefix) != new.get(*prefix))
            .map(String::as_str),
    );
    let sets_visibility = |prefix: &&str| {
        change
            .edits
            .get(*prefix)
            .is_some_and(|keys| keys.contains(&Key::Visibility))
    };
    changed.extend(
        change
            .edits
            .keys()
            .map(String::as_str)
            .filter(sets_visibility),
    );
    for &prefix in &changed {
        let parsed = prefix.parse().map_err(io::Error::other)?;
        let rule = after
            .anonymous_extent(&parsed)?
            .networks
            .unwrap_or_default();
        let mut warnings = caller.proxy_warnings(&rule);
        if sets_visibility(&prefix) && !rule.is_empty() {
            warnings.push(format!(
                "anyone in {} can still pull from {prefix}; a registry administrator can set \
                 anonymous-from=none",
                rule.rule()
            ));
        }
        let mut opened: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for repository in after.repositories_under(&parsed)? {
            let name = (&repository).into();
            let extent = after.anonymous_extent(&name)?;
            if ancestors(repository.as_str()).find(|other| changed.contains(other)) == Some(prefix)
                && extent.widens(&before.anonymous_extent(&name)?)
            {
                let who = extent.networks.map_or("anyone".to_owned(), |rule| {
                    format!("anyone in {}", rule.rule())
                });
                opened.entry(who).or_default().push(repository.to_string());
            }
        }
        for (who, names) in opened {
            warnings.push(format!(
                "{who} can pull these private repositories after the change: {}",
                examples(&names)
            ));
        }
        all.extend(
            warnings
                .into_iter()
                .map(|text| ("policies", prefix.to_owned(), text)),
        );
    }
    all.extend(opened_upstreams(change, &changed)?);
    Ok(all)
}

/// Warns about each upstream with credentials whose cache the change opens to anonymous clients.
/// `changed` has the prefixes whose anonymous access may differ.
fn opened_upstreams(
    change: &Transition,
    changed: &BTreeSet<&str>,
) -> io::Result<Vec<(&'static str, String, String)>> {
    let (before, after, mut all) = (&change.before, &change.after, Vec::new());
    for upstream in after.upstreams()? {
        if !after.has_credentials_for(&upstream)? {
            continue;
        }
        let had_credentials = match before.upstream(&upstream.name)? {
            Some(old) => old.prefix == upstream.prefix && before.has_credentials_for(&old)?,
            None => false,
        };
        let own = upstream.policy_prefix();
        let cause = ancestors(own).find(|prefix| changed.contains(prefix));
        let nested = changed.iter().copied();
        let nested = nested.filter(|prefix| *prefix != own && is_under(prefix, own));
        let scopes = nested.map(|prefix| (prefix, Some(prefix)));
        for (scope, cause) in [(own, cause)].into_iter().chain(scopes) {
            let parsed = scope.parse().map_err(io::Error::other)?;
            let extent = after.anonymous_extent(&parsed)?;
            let is_opened = if had_credentials {
                extent.widens(&before.anonymous_extent(&parsed)?)
            } else {
                extent.networks.as_ref().is_none_or(|rule| !rule.is_empty())
            };
            if is_opened {
                let (section, name) = match cause {
                    Some(prefix) => ("policies", prefix),
                    None => ("upstreams", upstream.name.as_str()),
                };
                let warning = format!(
                    "anonymous clients can pull every image under {scope} that is cached with the \
                     credentials of upstream {}, and later images of the same tags",
                    upstream.name
                );
                all.push((section, name.to_owned(), warning));
            }
        }
    }
    Ok(all)
}
