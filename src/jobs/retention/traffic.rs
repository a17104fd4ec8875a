//! Lets an approved retention rule keep up with steady traffic.
//!
//! The guard against mass deletion stops a rule that would delete many tags, until an operator
//! confirms it. A busy repository would need that confirmation again and again, so the guard
//! discounts one deletion for each tag that was pushed since the rule's last completed run.
//!
//! The discount applies only while the [`Conditions`] are those of that run. A change of a rule, a
//! protection or the clock can make many tags due at once, which the guard must catch.

use std::collections::HashMap;
use std::io;

use crate::cluster::scheduler::submit;
use crate::consensus::Metadata;
use crate::jobs::retention::plan::{Plan, Planner, Totals};
use crate::model::oci::{Algorithm, Digest, RepositoryName};
use crate::model::policy::{Keep, ancestors};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::wire::Wire;
use crate::state::json_records::RetentionRun;
use crate::state::{Provenance, View};

/// The largest change of `clock_offset_ms` that does not count as a change of the clock. The offset
/// also grows while there is no leader, because log time then stands still.
const MAX_CLOCK_CHANGE_MS: u64 = 3_600_000;

/// The rules and protections that decide which tags retention deletes, each with its prefix.
pub(crate) struct Conditions {
    /// The prefix and the description of each rule and protection.
    items: Vec<(String, String)>,
    index: u64,
    /// How far the wall clock is ahead of log time.
    clock_offset_ms: u64,
}

impl Conditions {
    pub fn read(view: &View, now_ms: u64) -> io::Result<Conditions> {
        let (index, mut items) = (view.applied_index()?, Vec::new());
        for (prefix, settings) in view.policies()? {
            let record = pb::PolicyRecord::from(&settings);
            items.extend(record.keep.map(|it| (prefix.clone(), format!("keep {it}"))));
            items.extend(
                record
                    .immutable
                    .map(|it| (prefix, format!("immutable {it}"))),
            );
        }
        let holds = view.holds()?.into_iter();
        items.extend(holds.map(|it| {
            (
                it.repository.to_string(),
                format!("hold {} {}", it.digest, it.record.until_ms),
            )
        }));
        items.extend(
            view.in_use_reports()?
                .into_iter()
                .map(|(name, _)| ("*".to_owned(), format!("report {name}"))),
        );
        for upstream in view.upstreams()? {
            let pins = upstream.settings.pins.iter();
            items.extend(
                pins.map(|pin| (upstream.prefix.to_string(), format!("pin {}", pin.image))),
            );
        }
        Ok(Conditions {
            items,
            index,
            clock_offset_ms: now_ms.saturating_sub(view.log_time_ms()?),
        })
    }

    /// Returns the record of a run of the rule of `prefix` under these conditions.
    pub fn run_of(&self, prefix: &str) -> RetentionRun {
        let contains = |outer: &str, inner: &str| ancestors(inner).any(|parent| parent == outer);
        // Settings above the prefix are inherited, and those below it override or protect.
        let relevant = self
            .items
            .iter()
            .filter(|(at, _)| contains(at, prefix) || contains(prefix, at));
        let text = String::from_iter(
            relevant.flat_map(|(at, item)| [at.as_str(), " ", item.as_str(), "\n"]),
        );
        RetentionRun {
            index: self.index,
            rules: Digest::of(Algorithm::Sha256, text.as_bytes()).to_string(),
            clock_offset_ms: self.clock_offset_ms,
        }
    }

    /// Returns the log index of the last completed run, if it had the same conditions.
    pub fn approved_since(&self, view: &View, prefix: &str) -> io::Result<Option<u64>> {
        let last = view.retention_run(prefix)?.filter(|last| {
            last.rules == self.run_of(prefix).rules
                && last.clock_offset_ms.abs_diff(self.clock_offset_ms) <= MAX_CLOCK_CHANGE_MS
        });
        Ok(last.map(|last| last.index))
    }
}

/// Counts the tags of `plan` that were pushed after the log index `since`. Imports and restores are not traffic.
pub(super) fn pushed_since(view: &View, plan: &Plan, since: Option<u64>) -> io::Result<usize> {
    let mut pushed = 0;
    for tag in plan
        .tags
        .iter()
        .filter(|tag| since.is_some_and(|index| tag.index > index))
    {
        let record = view.tag_record(&plan.repository, &tag.tag)?;
        pushed += usize::from(record.is_some_and(|it| {
            it.how != "restore" && Provenance::of_tag(&it) != Provenance::Imported
        }));
    }
    Ok(pushed)
}

/// Returns whether the guard would stop any of the rules of `plans`.
pub(crate) fn needs_confirmation(view: &View, plans: &[Plan], now_ms: u64) -> io::Result<bool> {
    let (conditions, mut by_rule) = (
        Conditions::read(view, now_ms)?,
        HashMap::<&str, Totals>::new(),
    );
    for plan in plans {
        if let Some(prefix) = &plan.from {
            let totals = by_rule.entry(prefix).or_default();
            totals.add(plan);
            totals.pushed += pushed_since(view, plan, conditions.approved_since(view, prefix)?)?;
        }
    }
    for (prefix, totals) in by_rule {
        if totals.reason_to_skip(view, prefix)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the prefix and the record of the rule of `repository`, if that rule has nothing left to delete.
pub(crate) fn completed_run(
    planner: &Planner<'_>,
    repository: &RepositoryName,
) -> io::Result<Option<(String, RetentionRun)>> {
    let view = planner.view;
    let conditions = Conditions::read(view, planner.now_ms)?;
    let Some(prefix) = view.policy(&repository.into())?.keep.from else {
        return Ok(None);
    };
    // A manual run starts the repositories in order, so starting at `repository` finds remaining
    // work soonest.
    let mut names = view.repositories_under(&prefix.parse().map_err(io::Error::other)?)?;
    names.sort_by_key(|name| name.as_str() < repository.as_str());
    for name in names {
        if view.policy(&(&name).into())?.keep.from.as_ref() == Some(&prefix)
            && !planner.due_tags(&name)?.is_empty()
        {
            return Ok(None);
        }
    }
    let run = conditions.run_of(&prefix);
    Ok(Some((prefix, run)))
}

/// Stores the last completed run of the rule of `prefix`, or deletes it if `run` is `None`.
pub(super) async fn record(
    metadata: &Metadata,
    prefix: String,
    run: Option<RetentionRun>,
) -> io::Result<()> {
    let command = Body::RecordRetentionRun(pb::RecordRetentionRun {
        prefix,
        run: run.to_wire(),
    });
    submit(metadata, command).await.map_err(io::Error::other)?;
    Ok(())
}

/// Records a completed manual run of the rule `keep`, which also confirms that rule.
pub(crate) async fn approve(
    metadata: &Metadata,
    prefix: String,
    keep: String,
    run: RetentionRun,
) -> io::Result<()> {
    if metadata.view().is_rule_unconfirmed(&prefix)? {
        let prefix = prefix.clone();
        let confirm = Body::ConfirmRetentionRule(pb::ConfirmRetentionRule { prefix, keep });
        submit(metadata, confirm).await.map_err(io::Error::other)?;
    }
    record(metadata, prefix, Some(run)).await
}

/// Forgets the runs of removed rules, so that setting a rule again counts as a change.
pub(super) async fn forget_removed_rules(metadata: &Metadata) -> io::Result<()> {
    let view = metadata.view();
    for prefix in view.prefixes_with_retention_runs()? {
        if view
            .policy_set(&prefix.parse().map_err(io::Error::other)?)?
            .keep
            .as_ref()
            .is_none_or(Keep::is_all)
        {
            record(metadata, prefix, None).await?;
        }
    }
    Ok(())
}
