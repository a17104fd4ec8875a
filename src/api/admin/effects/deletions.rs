//! The images that a change lets retention delete, or a pull-through cache evict.

use std::io;
use std::sync::Arc;

use crate::api::admin::call::{Api, ApiError};
use crate::api::admin::effects::idle_rules::IdleRules;
use crate::api::admin::effects::transition::{Transition, examples};
use crate::api::types::{DeletionPreview, KeptTag, PlannedDeletion};
use crate::db::kv::paging::paged;
use crate::jobs::retention::days;
use crate::jobs::retention::plan::{Plan, Planner, Totals};
use crate::jobs::retention::untagged_period::{Clock, UntaggedPeriod};
use crate::model::policy::{Keep, Key, Prefix, RetentionDecision, is_under};
use crate::model::upstream::Upstream;
use crate::util::clock::milliseconds;

/// Immutability overrides `keep`, so it decides which tags expire too.
const TAG_KEYS: &[Key] = &[Key::Keep, Key::Immutable];
const MAX_KEPT_TAGS: usize = 1000;

/// Returns what retention deletes after the edit of `keys` on `prefix`, or `None` if they concern no
/// rule that deletes.
pub(super) async fn preview(
    api: &Api,
    change: &Arc<Transition>,
    prefix: &Prefix,
    keys: &[Key],
    warnings: &mut Vec<String>,
) -> Result<Option<DeletionPreview>, ApiError> {
    let (old, new) = (change.before.policy(prefix)?, change.after.policy(prefix)?);
    let (tuning, now_ms) = (api.metadata.tuning(), api.metadata.wall_ms());
    let (day_ms, delay_ms) = (tuning.day_ms, milliseconds(tuning.retention_interval));
    if keys.contains(&Key::Bin) && new.bin_days.value < old.bin_days.value {
        let (change, prefix) = (change.clone(), prefix.clone());
        let count = api.walk(move |_| purged(&change, &prefix, delay_ms, day_ms));
        warnings.push(format!(
            "the shorter period also applies to images already in the recycle bin: {} manifest(s) \
             will be deleted permanently, no sooner than an hour after the change",
            count.await?
        ));
    }
    // A longer prefix can have a rule of its own, and still inherit `immutable`.
    let mut rules = vec![new.keep.value.clone()];
    if keys.contains(&Key::Immutable) {
        for (name, settings) in change.after.policies()? {
            let is_affected = change.cause_of(&name, TAG_KEYS)? == Some(prefix.as_str());
            rules.extend(settings.keep.filter(|_| is_affected));
        }
    }
    let expires_tags =
        TAG_KEYS.iter().any(|key| keys.contains(key)) && !rules.iter().all(Keep::is_all);
    let expires_untagged = keys.contains(&Key::Untagged) && new.untagged_days.value > 0;
    if !expires_tags && !expires_untagged {
        return Ok(None);
    }
    if change.after.collection_pause()?.is_some() {
        warnings.push("nothing is deleted until you run `roadstead gc resume`".to_owned());
    }
    let is_below = |frozen: &String| is_under(frozen, prefix.as_str());
    if change.after.frozen_by(prefix.as_str())?.is_some()
        || change.after.frozen_prefixes()?.iter().any(is_below)
    {
        warnings.push(
            "frozen images are not counted here, but the rule deletes them once their freeze is \
             lifted"
                .to_owned(),
        );
    }
    if new.bin_days.value == 0 {
        warnings.push("bin=none: images that this rule deletes cannot be undeleted".to_owned());
    }
    // The period for which every node has reported its pulls, which `pulled=` rules depend on.
    let mut coverage = None;
    if expires_tags && rules.iter().any(Keep::has_pull_rule) {
        coverage = api.metadata.collect_pulls().await;
        if coverage.is_none() {
            warnings.push(
                "pulled= currently keeps every matching tag, because a node has not reported its \
                 pulls; more tags may be deleted later"
                    .to_owned(),
            );
        }
    }
    let is_new = (expires_tags && (&old.keep, &old.immutable) != (&new.keep, &new.immutable))
        || (expires_untagged && old.untagged_days != new.untagged_days);
    let (change, prefix, sets_keep) = (change.clone(), prefix.clone(), keys.contains(&Key::Keep));
    let walk = api.walk(move |_| {
        let (view, mut warnings) = (&change.after, Vec::new());
        let mut preview = DeletionPreview {
            first_run_at_ms: is_new.then_some(now_ms + delay_ms),
            ..DeletionPreview::default()
        };
        if expires_tags {
            let planner = Planner {
                view,
                now_ms,
                coverage,
                proposal: None,
            };
            let (mut totals, mut idle) = (Totals::default(), IdleRules::new(&new.keep.value));
            for repository in change.repositories(&prefix, TAG_KEYS)? {
                let plan = planner.plan_repository(&repository)?;
                totals.add(&plan);
                idle.add(&plan);
                preview.total_tags += plan.tags.len();
                add_kept_tags(&mut preview, &plan);
                preview
                    .items
                    .extend(plan.tags_to_delete().map(|tag| PlannedDeletion {
                        reference: format!("{}:{}", plan.repository, tag.tag),
                        due_at_ms: None,
                    }));
            }
            // The limit applies to all tags under the prefix that sets the rule.
            preview.needs_confirmation = view.policy_set(&prefix)?.keep.is_some()
                && totals.reason_to_skip(view, prefix.as_str())?.is_some();
            preview.tags = Some(preview.items.len());
            if sets_keep {
                warnings = idle.warnings(totals.deleted > 0);
            }
        }
        if expires_untagged {
            let (images, found) = untagged(&change, &prefix, now_ms, day_ms)?;
            preview.untagged = Some(images);
            preview.items.extend(found);
        }
        Ok((Some(preview), warnings))
    });
    let (preview, more) = walk.await?;
    warnings.extend(more);
    Ok(preview)
}

/// Adds the tags that `plan` keeps to `preview`, which lists those that expire first.
fn add_kept_tags(preview: &mut DeletionPreview, plan: &Plan) {
    for tag in &plan.tags {
        let (rule, until_ms) = match &tag.fate {
            RetentionDecision::Stays(rule) => (rule, None),
            RetentionDecision::StaysUntil(rule, until_ms) => (rule, Some(*until_ms)),
            RetentionDecision::Goes => continue,
        };
        preview.expiring_tags += usize::from(until_ms.is_some());
        preview.kept.push(KeptTag {
            reference: format!("{}:{}", plan.repository, tag.tag),
            rule: rule.clone(),
            until_ms,
        });
    }
    preview
        .kept
        .sort_by_key(|tag| tag.until_ms.unwrap_or(u64::MAX));
    preview.kept.truncate(MAX_KEPT_TAGS);
}

/// Counts the manifests in the recycle bin that the first run with a shorter `bin` period deletes.
fn purged(change: &Transition, prefix: &Prefix, delay_ms: u64, day_ms: u64) -> io::Result<usize> {
    let (view, mut count) = (&change.after, 0);
    let (bin_days, first_run_ms) = (
        view.policy(prefix)?.bin_days.value,
        view.log_time_ms()? + delay_ms,
    );
    for item in paged(|last, limit| view.binned(last, limit)) {
        let item = item?;
        let is_purged = days::remaining_ms(item.record.at_ms, bin_days, first_run_ms, day_ms) == 0
            && change.cause_of(item.repository.as_str(), &[Key::Bin])? == Some(prefix.as_str());
        count += usize::from(is_purged);
    }
    Ok(count)
}

/// Returns the number of images that the `untagged` rule of `prefix` deletes, and lists them with
/// their attached tags.
fn untagged(
    change: &Transition,
    prefix: &Prefix,
    now_ms: u64,
    day_ms: u64,
) -> io::Result<(usize, Vec<PlannedDeletion>)> {
    let (view, mut images, mut found) = (&change.after, 0, Vec::new());
    for repository in change.repositories(prefix, &[Key::Untagged])? {
        let mut period = UntaggedPeriod::read(view, &repository, Clock { now_ms, day_ms })?;
        for image in view.untagged(&repository)? {
            if let Some(left_ms) = period.expires_in_ms(&image)? {
                let planned = |reference: String| PlannedDeletion {
                    reference,
                    due_at_ms: (left_ms > 0).then(|| now_ms + left_ms),
                };
                images += 1;
                found.push(planned(format!("{repository}@{}", image.digest)));
                let tags = view.tags_expiring_with(&repository, &image.digest)?;
                found.extend(
                    tags.iter()
                        .map(|tag| planned(format!("{repository}:{tag}"))),
                );
            }
        }
    }
    Ok((images, found))
}

/// Warns about the images that are lost if the upstream `old` becomes `new`, or is removed.
pub(super) fn evictions(old: &Upstream, new: Option<&Upstream>) -> Vec<String> {
    // A pin protects its image only under the upstream's prefix.
    let pins = new
        .filter(|new| new.prefix == old.prefix)
        .map(|new| &new.settings.pins);
    let images = old.settings.pins.iter().map(|pin| pin.image.clone());
    let unpinned: Vec<_> = images
        .filter(|image| pins.into_iter().flatten().all(|pin| pin.image != *image))
        .collect();
    let mut warnings = Vec::from_iter((!unpinned.is_empty()).then(|| {
        format!(
            "no longer pinned, and can be evicted without the recycle bin: {}",
            examples(&unpinned)
        )
    }));
    if pins.is_none() {
        warnings.push(format!(
            "upstream {} no longer serves {}, so an image that is only partly cached stays \
             incomplete",
            old.name,
            if old.prefix.is_empty() {
                "its repositories"
            } else {
                &old.prefix
            }
        ));
    }
    let Some((old, new)) = new.map(|new| (&old.settings, &new.settings)) else {
        return warnings;
    };
    // 0 stands for no limit.
    let is_lower = |old: u64, new: u64| new != 0 && (old == 0 || new < old);
    if is_lower(old.most_bytes, new.most_bytes) || is_lower(old.keep_ms, new.keep_ms) {
        warnings.push(
            "the lower limit evicts cached images without the recycle bin; pin those that the \
             upstream may delete"
                .to_owned(),
        );
    }
    warnings
}
