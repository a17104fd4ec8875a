//! Warns about a policy change after which pushes survive the loss of fewer regions.

use std::io;

use crate::api::admin::effects::transition::Transition;
use crate::model::policy::{Key, Prefix};
use crate::state::View;

const PUSH_KEYS: [Key; 3] = [Key::Ack, Key::Regions, Key::OnUnmet];

/// Returns how many regions can fail before pushes to `prefix` stop, if all regions work.
fn of_pushes(view: &View, prefix: &Prefix, has_arbiter: bool) -> io::Result<usize> {
    let policy = view.policy(prefix)?;
    let needed = if policy.accept_unmet.value {
        1
    } else {
        view.needed_under(prefix)?
    };
    let allowed = view
        .regions_with_blobs()?
        .into_iter()
        .filter(|it| policy.regions.value.has(it));
    let voters = view
        .nodes()?
        .into_iter()
        .filter(|node| node.target_role().votes());
    let votes = voters.count() + usize::from(has_arbiter);
    Ok(allowed
        .count()
        .saturating_sub(needed)
        .min(votes.saturating_sub(1) / 2))
}

/// Returns the warning for the edit of `keys` on `prefix`, if it needs one.
pub(super) fn warning(
    change: &Transition,
    prefix: &Prefix,
    keys: &[Key],
    has_arbiter: bool,
) -> io::Result<Option<String>> {
    if !PUSH_KEYS.iter().any(|key| keys.contains(key)) {
        return Ok(None);
    }
    let (before, after) = (
        of_pushes(&change.before, prefix, has_arbiter)?,
        of_pushes(&change.after, prefix, has_arbiter)?,
    );
    Ok((after < before).then(|| {
        format!(
            "this lowers the failure tolerance of pushes to {prefix} from {before} to {after}: they can stop when {} down",
            if after == 0 { "one region is".to_owned() } else { format!("{} regions are", after + 1) }
        )
    }))
}
