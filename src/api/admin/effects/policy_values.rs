//! Warnings about policy values that are valid, but probably not what the operator intends.

use std::io;

use crate::model::policy::{
    ALL, ALL_COPIES, Effective, Immutable, Key, KeylessSigner, Prefix, Unsigned, format_copies,
    is_under,
};
use crate::model::scanner::Scanner;
use crate::state::View;

/// Returns the warnings for `keys` on `prefix`. `view` is the state after their change.
pub(super) fn warnings(
    view: &View,
    prefix: &Prefix,
    keys: &[Key],
    now_ms: u64,
) -> io::Result<Vec<String>> {
    let policy = view.policy(prefix)?;
    let mut warnings = value_warnings(keys, &policy, view)?;
    warnings.extend(override_warnings(prefix, keys, view)?);
    warnings.extend(pull_policy_warnings(view, prefix, keys, now_ms)?);
    if let Immutable::Matching(pattern) = &policy.immutable.value
        && keys.contains(&Key::Immutable)
        && protects_no_tag(view, prefix, &policy.immutable.value)?
    {
        warnings.push(format!(
            "immutable={pattern} matches no existing tag; immutable=true protects all tags"
        ));
    }
    Ok(warnings)
}

/// Returns whether there are tags under `prefix`, and `immutable` applies to none of them.
fn protects_no_tag(view: &View, prefix: &Prefix, immutable: &Immutable) -> io::Result<bool> {
    let mut has_tags = false;
    for repository in view.repositories_under(prefix)? {
        for tag in view.all_tags(&repository) {
            if tag?.0.parse().is_ok_and(|tag| immutable.applies_to(&tag)) {
                return Ok(false);
            }
            has_tags = true;
        }
    }
    Ok(has_tags)
}

/// Warns about effects of changing `keys` that the operator may not intend.
fn value_warnings(keys: &[Key], policy: &Effective, view: &View) -> io::Result<Vec<String>> {
    let mut warnings = Vec::new();
    let (ack, copies) = (policy.ack.value, policy.copies.value);
    let data_regions = view.regions_with_blobs()?;
    let regions = data_regions
        .iter()
        .filter(|r| policy.regions.value.has(r))
        .count();
    let is_changed = |key| keys.contains(&key);
    if is_changed(Key::Ack) || is_changed(Key::Copies) {
        if copies < ack {
            warnings.push(format!(
                "copies={copies} is below ack={ack}: a push waits for {ack} regions, but the \
                 cluster maintains only {copies} replica(s) afterward"
            ));
        }
        if data_regions.len() > 1 && (ack == 1 || copies == 1) {
            warnings.push(format!(
                "with ack={ack} and copies={}, acknowledged images can be lost if one region is lost",
                format_copies(copies)
            ));
        }
    }
    for (key, number) in [(Key::Ack, ack), (Key::Copies, copies)] {
        if is_changed(key) && number != ALL_COPIES && number as usize > regions {
            warnings.push(format!(
                "{key}={number} exceeds the number of regions that can store these blobs; the \
                 effective value is {regions} until more regions join"
            ));
        }
    }
    if is_changed(Key::OnUnmet) && policy.accept_unmet.value {
        warnings.push(
            "on-unmet=accept: if no other region can store it, a push is acknowledged with a \
             single replica and is lost if that region is lost"
                .to_owned(),
        );
    }
    Ok(warnings)
}

/// Warns about the nested prefixes that override `keys`.
fn override_warnings(prefix: &Prefix, keys: &[Key], view: &View) -> io::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for (other, settings) in view.policies()? {
        let is_below = match prefix {
            Prefix::All => other != ALL,
            Prefix::Under(name) => {
                let rest = other.strip_prefix(name.as_str());
                rest.is_some_and(|rest| rest.starts_with('/'))
            }
        };
        let overrides = keys
            .iter()
            .filter_map(|key| Some((key, settings.get(*key)?)));
        for (key, value) in overrides.filter(|_| is_below) {
            warnings.push(format!("{other} overrides this setting with {key}={value}"));
        }
    }
    Ok(warnings)
}

/// Warns about pull policies that cannot work.
fn pull_policy_warnings(
    view: &View,
    prefix: &Prefix,
    keys: &[Key],
    now_ms: u64,
) -> io::Result<Vec<String>> {
    const MAX_NAMES: usize = 10;
    let mut warnings = Vec::new();
    if keys.contains(&Key::Unsigned) || keys.contains(&Key::SignedBy) {
        // A nested prefix may inherit its `signed-by` key from this prefix.
        let others = view.policies()?.into_iter();
        let others = others.filter(|(_, settings)| settings.unsigned.is_some());
        let others = others.filter_map(|(other, _)| other.parse::<Prefix>().ok());
        let below =
            others.filter(|other| other.ancestors().skip(1).any(|up| up == prefix.as_str()));
        for affected in std::iter::once(prefix.clone()).chain(below) {
            let policy = view.policy(&affected)?;
            let unsigned = policy.unsigned.value;
            if unsigned == Unsigned::Allow || !view.trust(&affected)?.is_empty() {
                continue;
            }
            let effect = if unsigned == Unsigned::Refuse && view.has_safe_defaults()? {
                format!("refuses every pull from {affected} without a trusted key or signer")
            } else {
                format!(
                    "has no effect for {affected} without a trusted key, so unsigned images can be \
                     pulled"
                )
            };
            warnings.push(format!(
                "unsigned={} {effect}; set signed-by=@FILE, or run `roadstead signer add`",
                unsigned.as_str()
            ));
        }
    }
    let policy = view.policy(prefix)?;
    let covers = |scanner: &Scanner| prefix.ancestors().any(|up| up == scanner.settings.prefix);
    if keys.contains(&Key::Findings)
        && policy.findings.value.from.is_some()
        && !view.scanners()?.iter().any(covers)
    {
        warnings.push(format!(
            "no scanner covers all of {prefix}, and an image without a scan result violates \
             findings={}; add a scanner with `roadstead scanner add`",
            policy.findings.value
        ));
    }
    if keys.contains(&Key::SignedBy) {
        let trust = view.trust(prefix)?;
        for signer in view.signers()? {
            if prefix.ancestors().any(|up| up == signer.rules.prefix)
                && !trust.keyless.contains(&signer)
            {
                warnings.push(format!(
                    "signed-by overrides the signer {} for {prefix}",
                    signer.name
                ));
            }
        }
    }
    if keys.contains(&Key::Excepted) {
        let expired = policy
            .excepted
            .value
            .entries()
            .filter(|(_, end_ms)| *end_ms <= now_ms);
        warnings.extend(expired.map(|(id, _)| format!("the exception for {id} has already ended")));
    }
    if keys.contains(&Key::Scanners) {
        let (mut ignored, accounts) = (Vec::new(), view.accounts()?);
        for name in policy
            .scanners
            .value
            .as_str()
            .split(',')
            .filter(|name| *name != "none")
        {
            if !name.contains(['*', '?']) && !accounts.iter().any(|it| it.name.as_str() == name) {
                warnings.push(format!(
                    "scanners lists {name}, but no account has that name"
                ));
            }
        }
        for account in accounts {
            if ignored.len() < MAX_NAMES
                && policy.scanners.value.has(account.name.as_str())
                && !view.is_admin_issued(&account, now_ms)?
            {
                ignored.push(account.name.to_string());
            }
        }
        if !ignored.is_empty() {
            warnings.push(format!(
                "scanners does not exempt {} from the pull policies: list a robot account that \
                 was created with `*:admin`",
                ignored.join(", ")
            ));
        }
    }
    Ok(warnings)
}

/// Warns about the places where a new or changed signer has no effect, or an unexpected one.
pub(super) fn signer_warnings(view: &View, signer: &KeylessSigner) -> io::Result<Vec<String>> {
    let prefix: Prefix = signer.rules.prefix.parse().map_err(io::Error::other)?;
    let mut warnings = override_warnings(&prefix, &[Key::SignedBy], view)?;
    if view.policy(&prefix)?.unsigned.value == Unsigned::Allow {
        warnings.push(format!("stored images need no signature until you run `roadstead policy set '{prefix}' unsigned=refuse`"));
    }
    for upstream in view.upstreams()? {
        let cached = upstream.prefix.as_str();
        if cached.is_empty()
            || prefix.ancestors().any(|up| up == cached)
            || is_under(cached, prefix.as_str())
        {
            warnings.push(format!(
                "under {prefix}, the upstream {} caches only images with a trusted signature",
                upstream.name
            ));
        }
    }
    Ok(warnings)
}
