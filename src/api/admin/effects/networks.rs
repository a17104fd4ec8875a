//! The repositories that a change opens to more networks, and the proxies in its network rules.

use std::collections::BTreeSet;
use std::io;

use crate::api::admin::call::Caller;
use crate::api::admin::effects::transition::{Transition, examples};
use crate::model::policy::ancestors;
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
            let account = after.account(&name.parse().map_err(io::Error::other)?)?;
            let section = match account.map(|account| account.kind()) {
                Some(AccountKind::User) => "users",
                Some(AccountKind::Ci) => "ci",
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
    let changed = BTreeSet::from_iter(
        old.keys()
            .chain(new.keys())
            .filter(|prefix| old.get(*prefix) != new.get(*prefix))
            .map(String::as_str),
    );
    for &prefix in &changed {
        let rule = after.anonymous_from(prefix)?.0;
        let (mut warnings, mut opened) = (caller.proxy_warnings(&rule), Vec::new());
        for repository in after.repositories_under(&prefix.parse().map_err(io::Error::other)?)? {
            let name = repository.as_str();
            if ancestors(name).find(|other| changed.contains(other) || new.contains_key(*other))
                == Some(prefix)
                && !before.anonymous_from(name)?.0.covers(&rule)
                && !after.policy(&(&repository).into())?.public.value
            {
                opened.push(name.to_owned());
            }
        }
        warnings.extend((!opened.is_empty()).then(|| {
            format!(
                "anyone in {} can pull these private repositories after the change: {}",
                rule.rule(),
                examples(&opened)
            )
        }));
        all.extend(
            warnings
                .into_iter()
                .map(|text| ("policies", prefix.to_owned(), text)),
        );
    }
    Ok(all)
}
