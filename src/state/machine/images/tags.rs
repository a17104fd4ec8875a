//! Tag operations: preconditions, immutability, moves, removal and history.
//!
//! From cluster version 13 on, a tag records its *provenance*: cached, imported or pushed. To
//! *promote* a tag is to move it up in that order.

use std::io;

use crate::model::fault::Fault;
use crate::model::oci::{Digest, Tag};
use crate::model::policy::Effective;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::images::provenance::{Provenance, tagged_at_ms};
use crate::state::machine::refusal::{self, Refusal};
use crate::state::machine::version::{VERSION_WITH_PROVENANCE, VERSION_WITH_TAG_HISTORY_DETAILS};

/// The number of history entries to retain per tag.
const MAX_HISTORY_ENTRIES: usize = 100;
/// The maximum number of tags whose history one log entry drops, so that it applies quickly.
pub const MAX_FORGOTTEN_TAGS: usize = 40;

/// Returns whether a tag's `current` digest satisfies `If-Match` and `If-None-Match` (RFC 9110,
/// section 13.1). `None` means that the tag does not exist.
pub fn is_precondition_met(precondition: &pb::Precondition, current: Option<&str>) -> bool {
    let contains_current = |list: &[String]| match current {
        Some(current) => list.iter().any(|etag| etag == "*" || etag == current),
        None => false,
    };
    let matches = precondition.if_match.is_empty() || contains_current(&precondition.if_match);
    matches && !contains_current(&precondition.if_none_match)
        || Fault::IgnoresPreconditions.is_injected()
}

/// Returns a refusal if the policy makes the tag immutable. `digest` is its current target.
pub fn immutable_tag_refusal(policy: &Effective, tag: &Tag, digest: &str) -> Option<Refusal> {
    let immutable = &policy.immutable;
    immutable.value.applies_to(tag).then(|| {
        let from = immutable.from.as_deref().unwrap_or_default();
        refusal::immutable_tag(tag, digest, from, immutable.value.as_str())
    })
}

impl Apply<'_> {
    pub fn tag_record(&self, repository: &str, tag: &str) -> io::Result<Option<pb::TagRecord>> {
        self.tx.get(keys::tag(repository, tag))
    }

    /// Creates or moves a tag. A write that does not change the digest adds no history or event.
    pub fn move_tag(
        &mut self,
        repository: &str,
        tag: &Tag,
        mut new: pb::TagRecord,
    ) -> io::Result<()> {
        let before = self.tag_record(repository, tag.as_str())?;
        if let Some(mut unchanged) = before.clone().filter(|tag| tag.digest == new.digest) {
            if self.supports(VERSION_WITH_PROVENANCE)? {
                return self.rewrite_tag(repository, tag, unchanged, &new);
            }
            // Pushing the same digest again restarts the tag's age for retention. A restore sets
            // `how`, and the cache sets `checked_at_ms`, so a push has neither.
            let is_push = new.how.is_empty() && new.checked_at_ms == 0;
            if is_push && self.supports(VERSION_WITH_TAG_HISTORY_DETAILS)? {
                unchanged.moved_at_ms = unchanged.moved_at_ms.max(new.moved_at_ms);
                unchanged.index = self.index;
                self.tx.put(keys::tag(repository, tag.as_str()), &unchanged);
            }
            return Ok(());
        }
        if let Some(before) = before {
            self.remove_tag(repository, tag.as_str(), &before)?;
        }
        new.index = self.index;
        self.append_history(repository, tag.as_str(), &mut new)?;
        self.emit_tag_event(repository, tag.as_str(), &new, "")?;
        self.tx.put(keys::tag(repository, tag.as_str()), &new);
        if let Ok(digest) = new.digest.parse::<Digest>() {
            let key = keys::tag_of(repository, &digest, tag.as_str());
            self.tx.put_new(key, &());
        }
        self.count_tag(repository, tag.as_str(), true)
    }

    /// Handles a write that does not change the tag's digest. A push promotes the tag and renews
    /// its time. An import promotes a cached tag, and supplies a time that was unknown.
    fn rewrite_tag(
        &mut self,
        repository: &str,
        tag: &Tag,
        current: pb::TagRecord,
        new: &pb::TagRecord,
    ) -> io::Result<()> {
        let mut record = self.migrated_tag(repository, current)?;
        match (Provenance::of_tag(&record), Provenance::of_tag(new)) {
            (_, Provenance::Imported) if Fault::KeepsImportsCached.is_injected() => return Ok(()),
            (_, Provenance::Pushed) | (Provenance::Cached, Provenance::Imported) => {}
            (Provenance::Imported, Provenance::Imported) if tagged_at_ms(&record).is_none() => {}
            _ => return Ok(()),
        }
        record.provenance = new.provenance;
        record.tagged_at_ms = new.tagged_at_ms;
        record.checked_at_ms = new.checked_at_ms;
        record.moved_at_ms = record.moved_at_ms.max(new.moved_at_ms);
        record.index = self.index;
        self.tx.put(keys::tag(repository, tag.as_str()), &record);
        Ok(())
    }

    /// Returns the tag's history, oldest entry first.
    pub fn history(&self, repository: &str, tag: &str) -> io::Result<Vec<pb::TagRecord>> {
        let entries = self.tx.scan(keys::tag_history(repository, tag))?;
        entries.iter().map(|(_, value)| value.decode()).collect()
    }

    /// Returns whether the tag is deleted and none of its former images can be restored.
    pub fn is_history_obsolete(&self, repository: &str, tag: &str) -> io::Result<bool> {
        for entry in self.history(repository, tag)? {
            if let Ok(digest) = entry.digest.parse()
                && (self.has_manifest(repository, &digest)?
                    || self.tx.has(keys::binned(repository, &digest))?)
            {
                return Ok(false);
            }
        }
        Ok(self.tag_record(repository, tag)?.is_none())
    }

    /// Deletes the history of those of the given tags that can no longer be restored.
    pub fn forget_history(&mut self, forget: &pb::ForgetHistory) -> Decision {
        if forget.tags.len() > MAX_FORGOTTEN_TAGS {
            return Err(refusal::too_many_forgotten_tags(MAX_FORGOTTEN_TAGS).into());
        }
        for tag in &forget.tags {
            if self.is_history_obsolete(&forget.repository, tag)? {
                let prefix = keys::tag_history(&forget.repository, tag);
                for (key, _) in self.tx.first(&prefix, &prefix, MAX_HISTORY_ENTRIES)? {
                    self.tx.delete(key);
                }
            }
        }
        Ok(DONE)
    }

    /// Removes a tag and updates usage. The caller is responsible for its history and events.
    pub fn remove_tag(
        &mut self,
        repository: &str,
        tag: &str,
        record: &pb::TagRecord,
    ) -> io::Result<()> {
        self.tx.delete(keys::tag(repository, tag));
        if let Ok(digest) = record.digest.parse::<Digest>() {
            self.tx.delete(keys::tag_of(repository, &digest, tag));
        }
        self.count_tag(repository, tag, false)
    }

    /// Appends `record` to the tag's history, after setting its region.
    pub fn append_history(
        &mut self,
        repository: &str,
        tag: &str,
        record: &mut pb::TagRecord,
    ) -> io::Result<()> {
        if self.supports(VERSION_WITH_TAG_HISTORY_DETAILS)? {
            record.region = self.proposer_region()?;
            let prefix = keys::tag_history(repository, tag);
            let entries = self.tx.first(&prefix, &prefix, MAX_HISTORY_ENTRIES + 1)?;
            // Make room for the new entry. A history that predates the limit shrinks by one.
            let excess = (entries.len() + 1).saturating_sub(MAX_HISTORY_ENTRIES);
            for (oldest, _) in entries.into_iter().take(excess) {
                self.tx.delete(oldest);
            }
        }
        let key = keys::tag_history_at(repository, tag, self.index);
        self.tx.put(key, record);
        Ok(())
    }
}
