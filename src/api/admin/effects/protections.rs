//! The tags, accounts and regions for which a policy change lifts a restriction.

use std::io;

use crate::api::admin::effects::transition::{Transition, examples};
use crate::model::oci::Tag;
use crate::model::policy::{Effective, Findings, Immutable, Key, Prefix, Unsigned};

/// Returns the warnings for the edit of `prefix`.
pub(super) fn warnings(
    change: &Transition,
    prefix: &Prefix,
    now_ms: u64,
) -> io::Result<Vec<String>> {
    let (old, new) = (change.before.policy(prefix)?, change.after.policy(prefix)?);
    let mut warnings = Vec::new();
    if old.immutable.value != Immutable::None && old.immutable.value != new.immutable.value {
        let tags = released_tags(change, prefix, &old.immutable.value, &new.immutable.value)?;
        if !tags.is_empty() {
            warnings.push(format!(
                "these tags are no longer immutable, and can be moved or deleted: {}",
                examples(&tags)
            ));
        }
    }
    if old.scanners.value != new.scanners.value {
        let mut exempt = Vec::new();
        for account in change.after.accounts()? {
            let name = account.name.as_str();
            if new.scanners.value.has(name)
                && !old.scanners.value.has(name)
                && change.after.is_admin_issued(&account, now_ms)?
            {
                exempt.push(name.to_owned());
            }
        }
        if !exempt.is_empty() {
            warnings.push(format!(
                "these accounts become exempt from the pull policies of {prefix}: {}",
                examples(&exempt)
            ));
        }
    }
    let regions = change.after.regions_with_blobs()?;
    let admitted = regions
        .iter()
        .filter(|region| new.regions.value.has(region) && !old.regions.value.has(region));
    let admitted = Vec::from_iter(admitted.map(ToString::to_string));
    if !admitted.is_empty() {
        warnings.push(format!(
            "the blobs under {prefix} can also be stored in {} after the change",
            examples(&admitted)
        ));
    }
    Ok(warnings)
}

/// Returns the tags under `prefix` that `old` protects and `new` does not.
fn released_tags(
    change: &Transition,
    prefix: &Prefix,
    old: &Immutable,
    new: &Immutable,
) -> io::Result<Vec<String>> {
    let mut released = Vec::new();
    for repository in change.repositories(prefix, &[Key::Immutable])? {
        for entry in change.after.all_tags(&repository) {
            let (name, _) = entry?;
            let is_released = |tag: Tag| old.applies_to(&tag) && !new.applies_to(&tag);
            if name.parse().is_ok_and(is_released) {
                released.push(format!("{repository}:{name}"));
            }
        }
    }
    Ok(released)
}

/// Returns whether `new` may admit a pull that `old` denies. Finding such pulls is expensive.
pub(super) fn may_allow_pulls(old: &Effective, new: &Effective) -> bool {
    let excepted = Vec::from_iter(old.excepted.value.entries());
    blocks_less(old.findings.value, new.findings.value)
        || (old.unsigned.value == Unsigned::Refuse && new.unsigned.value != Unsigned::Refuse)
        || old.signers.value != new.signers.value
        || new
            .excepted
            .value
            .entries()
            .any(|entry| !excepted.contains(&entry))
}

/// Returns whether `old` blocks a severity that `new` does not.
fn blocks_less(old: Findings, new: Findings) -> bool {
    let lowest = |findings: Findings| findings.from.filter(|_| !findings.only_warns);
    lowest(old).is_some_and(|before| lowest(new).is_none_or(|after| after > before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_weaker_findings_policy_blocks_less() {
        for (old, new, expected) in [
            ("high", "critical", true),
            ("high", "warn:low", true),
            ("high", "off", true),
            ("high", "high", false),
            ("high", "low", false),
            ("warn:high", "off", false),
            ("off", "high", false),
        ] {
            let parse = |text: &str| Findings::from_input(text).unwrap();
            assert_eq!(blocks_less(parse(old), parse(new)), expected, "{old} {new}");
        }
    }
}
