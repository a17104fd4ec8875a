//! Plans tag retention: applies the `keep` rules and the deletion guard to the tags under a prefix.
//!
//! The `keep` policy lists the rules by which tags are retained. The *deletion guard* overrides it
//! for protected tags, such as immutable ones and those under a legal hold. Previews, manual runs
//! and automatic runs all use this plan.

use std::collections::{HashMap, HashSet};
use std::io;

use crate::model::fault::Fault;
use crate::model::oci::{Digest, RepositoryName, Tag, subject_of_tag};
use crate::model::policy::{
    Candidate, Effective, Keep, Prefix, PullCoverage, RankClass, RetentionDecision, Settings,
};
use crate::model::proto::state::v1 as pb;
use crate::state::{Provenance, View, tagged_at_ms};

/// An automatic run may delete this many tags under a prefix, or [`MAX_AUTOMATIC_PERCENT`] percent
/// of the tags, whichever is greater.
const MAX_AUTOMATIC_TAGS: usize = 10;
const MAX_AUTOMATIC_PERCENT: usize = 20;
/// The maximum number of tags that a preview lists, apart from those of the repository that it names.
pub const MAX_PLAN_TAGS: usize = 500_000;

/// A tag and the decision for it.
#[derive(Clone, Debug)]
pub struct PlannedTag {
    pub tag: Tag,
    pub digest: Digest,
    /// The log index of the tag's last change.
    pub index: u64,
    /// The time of the image's last pull, or 0 if it is unknown or no rule depends on it.
    pub pulled_at_ms: u64,
    /// Whether the tag is retained (`Stays`, with the reason) or deleted (`Goes`).
    pub fate: RetentionDecision,
}

impl PlannedTag {
    fn is_expired(&self) -> bool {
        self.fate == RetentionDecision::Goes
    }
}

/// The plan for one repository.
#[derive(Clone, Debug)]
pub struct Plan {
    pub repository: RepositoryName,
    /// The retention rules that apply to the repository.
    pub keep: Keep,
    /// The prefix that sets `keep`, if any.
    pub from: Option<String>,
    pub tags: Vec<PlannedTag>,
}

impl Plan {
    /// Returns the tags to delete.
    pub fn tags_to_delete(&self) -> impl Iterator<Item = &PlannedTag> {
        self.tags.iter().filter(|tag| tag.is_expired())
    }

    /// Returns whether a retained tag has been deleted since the plan was made. A lower-ranked tag
    /// may then have to be retained instead.
    pub fn is_outdated(&self, view: &View) -> io::Result<bool> {
        for kept in self.tags.iter().filter(|tag| !tag.is_expired()) {
            if view.tag(&self.repository, &kept.tag)?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns whether deleting `deleted` of `total` tags exceeds the limit for an automatic run.
pub fn exceeds_automatic_limit(deleted: usize, total: usize) -> bool {
    deleted > MAX_AUTOMATIC_TAGS && deleted * 100 > total * MAX_AUTOMATIC_PERCENT
}

/// Returns whether the plans delete too many tags for an automatic run. Retained signatures are not
/// counted, since they would raise the limit.
#[cfg(test)]
pub fn needs_confirmation(plans: &[Plan]) -> bool {
    let mut totals = Totals::default();
    plans.iter().for_each(|plan| totals.add(plan));
    totals.needs_confirmation()
}

/// The tag counts of the plans under one prefix.
#[derive(Default)]
pub(crate) struct Totals {
    pub deleted: usize,
    /// The tags that were pushed since the last completed run, each of which excuses a deletion.
    pub pushed: usize,
    counted: usize,
    /// Whether a pattern of the rule matches some tag.
    has_match: bool,
}

impl Totals {
    pub fn add(&mut self, plan: &Plan) {
        self.deleted += plan.tags_to_delete().count();
        self.counted += plan
            .tags
            .iter()
            .filter(|tag| tag.is_expired() || signed_image(&tag.tag, &tag.digest).is_none())
            .count();
        // A build number can match `keep=10` by chance.
        self.has_match |= !plan.keep.is_lone_number()
            && plan
                .tags
                .iter()
                .any(|it| plan.keep.has_pattern_for(&it.tag));
    }

    /// Returns why an automatic run must skip the rule that is set on `prefix`, if it must.
    pub fn reason_to_skip(&self, view: &View, prefix: &str) -> io::Result<Option<&'static str>> {
        Ok(
            if self.deleted > 0 && !self.has_match && view.is_rule_unconfirmed(prefix)? {
                Some("the rule matches no tag, or is a lone number")
            } else {
                self.needs_confirmation()
                    .then_some("too many tags to delete automatically")
            },
        )
    }

    fn needs_confirmation(&self) -> bool {
        exceeds_automatic_limit(self.deleted.saturating_sub(self.pushed), self.counted)
    }
}

/// Plans with the stored policies. Returns `None` if there are more than [`MAX_PLAN_TAGS`] tags.
pub fn plan(view: &View, prefix: &Prefix, now_ms: u64) -> io::Result<Option<Vec<Plan>>> {
    Planner::for_stored_policies(view, now_ms)?.plan(prefix)
}

/// Returns the tags of one repository that the stored policy deletes now.
pub fn due_tags(view: &View, repository: &RepositoryName, now_ms: u64) -> io::Result<HashSet<Tag>> {
    Planner::for_stored_policies(view, now_ms)?.due_tags(repository)
}

/// The state and time for which plans are made.
pub struct Planner<'a> {
    pub view: &'a View,
    pub now_ms: u64,
    /// The period for which all pulls are known. Without it, no image counts as idle.
    pub coverage: Option<PullCoverage>,
    /// Settings to assume for a prefix instead of its stored ones.
    pub proposal: Option<(&'a Prefix, &'a Settings)>,
}

impl<'a> Planner<'a> {
    fn for_stored_policies(view: &'a View, now_ms: u64) -> io::Result<Self> {
        Ok(Planner::new(view, now_ms, view.pull_coverage()?))
    }

    /// Returns a planner for the stored policies.
    pub(crate) fn new(view: &'a View, now_ms: u64, coverage: Option<PullCoverage>) -> Self {
        Planner {
            view,
            now_ms,
            coverage,
            proposal: None,
        }
    }

    /// Returns the tags of one repository that are due for deletion.
    pub(crate) fn due_tags(&self, repository: &RepositoryName) -> io::Result<HashSet<Tag>> {
        let tags = self.plan_repository(repository)?.tags;
        let expired = tags.into_iter().filter(PlannedTag::is_expired);
        Ok(expired.map(|tag| tag.tag).collect())
    }

    /// Returns the effective policy of a prefix or repository under the proposal.
    pub fn policy(&self, prefix: &Prefix) -> io::Result<Effective> {
        match self.proposal {
            Some(proposal) => self.view.policy_with(prefix, proposal),
            None => self.view.policy(prefix),
        }
    }

    /// Returns a plan per repository, or `None` if there are more than [`MAX_PLAN_TAGS`] tags.
    pub fn plan(&self, prefix: &Prefix) -> io::Result<Option<Vec<Plan>>> {
        let (mut plans, mut tags) = (Vec::new(), 0);
        for repository in self.view.repositories_under(prefix)? {
            let plan = self.plan_repository(&repository)?;
            if repository.as_str() != prefix.as_str() {
                tags += plan.tags.len();
            }
            if tags > MAX_PLAN_TAGS {
                return Ok(None);
            }
            plans.push(plan);
        }
        Ok(Some(plans))
    }

    pub(crate) fn plan_repository(&self, repository: &RepositoryName) -> io::Result<Plan> {
        let keep = self.policy(&repository.into())?.keep;
        Ok(Plan {
            tags: self.evaluate(repository, &keep.value)?,
            repository: repository.clone(),
            keep: keep.value,
            from: keep.from,
        })
    }

    /// Decides for each tag whether it is retained or deleted.
    fn evaluate(&self, repository: &RepositoryName, keep: &Keep) -> io::Result<Vec<PlannedTag>> {
        let view = self.view;
        let artifacts = view.manifests_with_subject(repository)?;
        let (mut tags, mut observed) = (Vec::new(), Vec::new());
        for entry in view.all_tags(repository) {
            let (tag, record) = entry?;
            let (Ok(tag), Ok(digest)) = (tag.parse(), record.digest.parse()) else {
                continue;
            };
            let pulled_at_ms = if keep.has_pull_rule() {
                view.last_pull_ms(repository, &digest)?
            } else {
                0
            };
            let manifest = if keep.is_per_image() {
                view.held_manifest(repository, &digest)?
            } else {
                None
            };
            let is_artifact = artifacts.contains(&digest) || signed_image(&tag, &digest).is_some();
            let (class, tagged_at_ms) = rank(&record, is_artifact);
            observed.push((record.index, pulled_at_ms, record.moved_at_ms));
            tags.push(Candidate {
                tag,
                digest,
                class,
                tagged_at_ms,
                stored_at_ms: manifest.map(|manifest| manifest.pushed_at_ms),
                used_at_ms: pulled_at_ms.max(record.moved_at_ms),
            });
        }
        let mut decisions = keep.evaluate(&tags, self.now_ms, self.coverage);
        if !keep.is_all() {
            let deleted = self.deleted_images(repository, &tags)?;
            let unreported_since_ms = view.unreported_since_ms(repository, self.now_ms)?;
            let rows = tags.iter().zip(&observed).zip(&mut decisions);
            for ((tag, (index, _, moved_at_ms)), decision) in rows {
                // A signature is retained while its image is in this repository, and deleted if the
                // image was deleted after signing. Otherwise the retention rules decide.
                if let Some(image) = signed_image(&tag.tag, &tag.digest) {
                    if view.has_manifest(repository, &image)? {
                        *decision = RetentionDecision::Stays("attached to an image".to_owned());
                    } else if deleted
                        .get(&image)
                        .is_some_and(|deleted_at| deleted_at > index)
                    {
                        *decision = RetentionDecision::Goes;
                    }
                }
                if *decision == RetentionDecision::Goes
                    && let Err(protection) =
                        view.check_expiry(repository, &tag.tag, self.proposal)?
                {
                    *decision = RetentionDecision::Stays(protection.label().to_owned());
                }
                if *decision == RetentionDecision::Goes
                    && unreported_since_ms.is_some_and(|since_ms| *moved_at_ms > since_ms)
                {
                    *decision = RetentionDecision::Stays("newer than an overdue report".to_owned());
                }
            }
            keep.extend_to_images(&tags, &mut decisions);
        }
        let rows = tags.into_iter().zip(observed).zip(decisions);
        let planned = rows.map(|((tag, (index, pulled_at_ms, _)), decision)| PlannedTag {
            tag: tag.tag,
            digest: tag.digest,
            index,
            pulled_at_ms,
            fate: decision,
        });
        Ok(planned.collect())
    }

    /// Returns the log index at which each image was untagged or moved to the recycle bin. Only
    /// signature tags need this index, so the map is empty if `tags` contains none.
    fn deleted_images(
        &self,
        repository: &RepositoryName,
        tags: &[Candidate],
    ) -> io::Result<HashMap<Digest, u64>> {
        let is_signature = |tag: &Candidate| signed_image(&tag.tag, &tag.digest).is_some();
        if !tags.iter().any(is_signature) {
            return Ok(HashMap::new());
        }
        let untagged = self.view.deleted_tags(repository)?.into_iter();
        let recycled = self.view.binned_of(repository)?.into_iter();
        let recycled = recycled.map(|image| (image.digest, image.record.index));
        Ok(untagged
            .map(|tag| (tag.digest, tag.index))
            .chain(recycled)
            .collect())
    }
}

/// Returns the image to which a tag such as `sha256-….sig` is attached.
fn signed_image(tag: &Tag, target: &Digest) -> Option<Digest> {
    subject_of_tag(tag.as_str()).filter(|image| image != target)
}

/// Returns a tag's ranking class and the time by which it is ranked, if known.
fn rank(record: &pb::TagRecord, is_artifact: bool) -> (RankClass, Option<u64>) {
    let class = match Provenance::of_tag(record) {
        _ if is_artifact && !Fault::RanksSignatures.is_injected() => RankClass::Unranked,
        Provenance::Imported if Fault::RanksImportsByArrival.is_injected() => {
            return (RankClass::Pushed, Some(record.moved_at_ms));
        }
        Provenance::Pushed => RankClass::Pushed,
        Provenance::Imported => RankClass::Imported,
        Provenance::Cached => RankClass::Cached,
    };
    // Before cluster version 13, an undelete overwrote the tag's time. `how` is the operation that
    // last moved the tag.
    let is_time_lost = record.how == "restore" && record.tagged_at_ms.is_none();
    (class, tagged_at_ms(record).filter(|_| !is_time_lost))
}

/// Returns the precondition under which the state machine deletes a planned tag.
pub fn to_due_tag(tag: &PlannedTag) -> pb::DueTag {
    pb::DueTag {
        tag: tag.tag.to_string(),
        index: tag.index,
        pulled_at_ms: tag.pulled_at_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_deletions_need_confirmation() {
        assert!(!exceeds_automatic_limit(10, 10));
        assert!(exceeds_automatic_limit(11, 54) && !exceeds_automatic_limit(11, 55));
    }
}
