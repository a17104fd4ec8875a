//! Previews the deletions that follow from a change of three policy keys: `keep` (the tag retention
//! rules), `untagged` (days until untagged images are deleted) and `bin` (days that deleted images
//! stay in the recycle bin).

use std::io;

use crate::api::admin::call::{Api, ApiError, milliseconds};
use crate::api::types::{DeletionPreview, PlannedDeletion};
use crate::jobs::retention::days;
use crate::jobs::retention::plan::{MAX_PLAN_TAGS, Planner, needs_confirmation};
use crate::jobs::retention::untagged::remaining_ms_with;
use crate::model::policy::{Key, Prefix, Settings, ancestors};
use crate::state::{Cause, Deletion};

const PAGE_SIZE: usize = 1000;

/// Returns the deletions under `prefix` if it had `settings`, or `None` if `keys` enable no rule.
pub async fn deletions(
    api: &Api,
    prefix: &Prefix,
    keys: &[Key],
    before: &Settings,
    settings: &Settings,
    warnings: &mut Vec<String>,
) -> Result<Option<DeletionPreview>, ApiError> {
    let (view, now_ms) = (api.metadata.view(), api.metadata.wall_ms());
    let policy = view.policy_with(prefix, (prefix, settings))?;
    let bin_days = policy.bin_days.value;
    if bin_days < view.policy_with(prefix, (prefix, before))?.bin_days.value {
        warnings.push(shorter_bin_warning(api, prefix.clone(), settings.clone()).await?);
    }
    let expires_tags = keys.contains(&Key::Keep) && !policy.keep.value.is_all();
    let expires_untagged = keys.contains(&Key::Untagged) && policy.untagged_days.value > 0;
    if !expires_tags && !expires_untagged {
        return Ok(None);
    }
    if view.collection_pause()?.is_some() {
        warnings.push("nothing is deleted until you run `roadstead gc resume`".to_owned());
    }
    if bin_days == 0 {
        warnings.push("bin=none: images that this rule deletes cannot be undeleted".to_owned());
    }
    // The period for which every node has reported its pulls, which `pulled=` rules depend on.
    let mut coverage = None;
    if expires_tags && policy.keep.value.has_pull_rule() {
        coverage = api.metadata.collect_pulls().await;
        if coverage.is_none() {
            warnings.push(
                "pulled= keeps every matching tag for now, because a node has not reported its pulls \
                 or the upgrade is not finalized; more tags may be deleted later"
                    .to_owned(),
            );
        }
    }
    let is_new = (expires_tags && before.keep != settings.keep)
        || (expires_untagged && before.untagged_days != settings.untagged_days);
    let (prefix, settings) = (prefix.clone(), settings.clone());
    let day_ms = api.metadata.tuning().day_ms;
    let walk = api.walk(move |view| {
        let planner = Planner {
            view,
            now_ms,
            coverage,
            proposal: Some((&prefix, &settings)),
        };
        let mut preview = DeletionPreview::default();
        let mut unmatched: Vec<String> = Vec::new();
        if expires_tags {
            let Some(mut plans) = planner.plan(&prefix)? else {
                return Ok((None, unmatched));
            };
            plans.retain(|plan| plan.from == policy.keep.from);
            // The limit applies to all tags under the prefix that sets the rule.
            preview.needs_confirmation = settings.keep.is_some() && needs_confirmation(&plans);
            let mut tags = Vec::new();
            for plan in &plans {
                tags.extend(plan.tags.iter().map(|tag| &tag.tag));
                let deletions = plan.tags_to_delete().map(|tag| PlannedDeletion {
                    reference: format!("{}:{}", plan.repository, tag.tag),
                    due_at_ms: None,
                });
                preview.items.extend(deletions);
            }
            for rule in policy.keep.value.unmatched_rules(&tags) {
                unmatched.push(format!(
"the rule {rule:?} matches no existing tag; rules are tag globs, and keep=all turns retention off"
));
            }
            preview.total_tags = tags.len();
            preview.tags = Some(preview.items.len());
        }
        if expires_untagged {
            let found = untagged(&planner, &prefix, day_ms)?;
            preview.untagged = Some(found.len());
            preview.items.extend(found);
        }
        Ok((Some(preview), unmatched))
    });
    let (preview, unmatched) = walk.await?;
    warnings.extend(unmatched);
    if preview.is_none() {
        warnings.push(format!(
            "retention cannot evaluate more than {MAX_PLAN_TAGS} tags; set keep on longer prefixes"
        ));
    }
    let delay_ms = milliseconds(api.metadata.tuning().retention_interval);
    let first_run_at_ms = is_new.then(|| now_ms + delay_ms);
    Ok(preview.map(|preview| DeletionPreview {
        first_run_at_ms,
        ..preview
    }))
}

/// Describes the effect of a shorter `bin` period on the manifests that are already in the bin.
async fn shorter_bin_warning(
    api: &Api,
    prefix: Prefix,
    settings: Settings,
) -> Result<String, ApiError> {
    let tuning = api.metadata.tuning();
    let (day_ms, delay_ms) = (tuning.day_ms, milliseconds(tuning.retention_interval));
    let walk = api.walk(move |view| {
        let proposal = (&prefix, &settings);
        let rule = view.policy_with(&prefix, proposal)?.bin_days;
        let first_run_ms = view.log_time_ms()? + delay_ms;
        let (mut after, mut count) = (None, 0_usize);
        loop {
            let mut page = view.binned(after.as_ref(), PAGE_SIZE)?;
            for item in &page {
                let is_purged = ancestors(item.repository.as_str())
                    .any(|parent| parent == prefix.as_str())
                    && days::remaining_ms_with(item.record.at_ms, rule.value, first_run_ms, day_ms)
                        == 0
                    && view
                        .policy_with(&(&item.repository).into(), proposal)?
                        .bin_days
                        == rule;
                count += usize::from(is_purged);
            }
            after = page.pop();
            if after.is_none() {
                return Ok(count);
            }
        }
    });
    let count = walk.await?;
    Ok(format!(
        "the shorter period also applies to images already in the recycle bin: {count} manifest(s) \
         will be deleted permanently, no sooner than an hour after the change"
    ))
}

/// Returns the untagged images under `prefix` that its `untagged` rule would delete.
fn untagged(planner: &Planner, prefix: &Prefix, day_ms: u64) -> io::Result<Vec<PlannedDeletion>> {
    let (view, rule) = (planner.view, planner.policy(prefix)?.untagged_days);
    let log_time_ms = view.log_time_ms()?;
    let mut found = Vec::new();
    for repository in view.repositories_under(prefix)? {
        if planner.policy(&(&repository).into())?.untagged_days != rule {
            continue;
        }
        for image in view.untagged(&repository)? {
            let deletion = Deletion::Manifest(&image.digest);
            if view
                .check_delete(&repository, deletion, Cause::Policy)?
                .is_ok()
            {
                let left_ms =
                    remaining_ms_with(&image, rule.value, log_time_ms, day_ms).filter(|ms| *ms > 0);
                found.push(PlannedDeletion {
                    reference: format!("{repository}@{}", image.digest),
                    due_at_ms: left_ms.map(|ms| planner.now_ms + ms),
                });
            }
        }
    }
    Ok(found)
}
