//! Reads tag history, legal holds and last pull times.
//!
//! A tag's *history* has an entry for each time it was moved or deleted. A *legal hold* protects a
//! manifest from deletion until a date.

use std::collections::HashMap;
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::state::keys::{self, Proto, Row};
use crate::state::machine::images::provenance::{Provenance, tagged_at_ms};
use crate::state::query::view::View;

/// A deleted tag and its last digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedTag {
    pub tag: Tag,
    pub digest: Digest,
    /// The index of the log entry that deleted the tag.
    pub index: u64,
}

/// A legal hold on a manifest.
#[derive(Clone, Debug, PartialEq)]
pub struct LegalHold {
    pub repository: RepositoryName,
    pub digest: Digest,
    pub record: pb::HoldRecord,
}

impl View {
    /// Counts the manifests and tag changes that this state has and `other` lacks.
    pub(crate) fn count_pushes_missing_from(&self, other: &View) -> io::Result<u64> {
        let mut missing = 0;
        for table in [
            keys::untyped(keys::REPOSITORY_MANIFESTS),
            keys::untyped(keys::TAG_HISTORIES),
        ] {
            for pair in self.scan(table) {
                missing += u64::from(!other.has(pair?.0)?);
            }
        }
        Ok(missing)
    }

    /// Returns a tag's history, newest entry first. An entry without a digest is a deletion.
    pub(crate) fn tag_history(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> io::Result<Vec<pb::TagRecord>> {
        let prefix = keys::tag_history(repository.as_str(), tag.as_str());
        let found = self.all(&prefix)?;
        let records = found.iter().rev();
        records.map(|(_, value)| value.decode()).collect()
    }

    /// Returns when a tag was pushed. The record of an undeleted tag has the time of the undelete.
    pub(crate) fn push_time_ms(
        &self,
        repository: &RepositoryName,
        tag: &str,
        record: &pb::TagRecord,
    ) -> io::Result<u64> {
        if record.how != "restore" {
            return Ok(record.moved_at_ms);
        }
        // Unlike the history, this time includes later pushes of the same digest.
        if Provenance::of_tag(record) == Provenance::Pushed
            && let Some(at_ms) = tagged_at_ms(record)
        {
            return Ok(at_ms);
        }
        let push = self.push_before_undelete(repository, tag, record)?;
        Ok(push.map_or(record.moved_at_ms, |push| push.moved_at_ms))
    }

    /// Returns who pushed a tag. The record of an undeleted tag names who undeleted it.
    pub(crate) fn pusher(
        &self,
        repository: &RepositoryName,
        tag: &str,
        record: &pb::TagRecord,
    ) -> io::Result<String> {
        let push = self.push_before_undelete(repository, tag, record)?;
        Ok(push.map_or_else(|| record.actor.clone(), |push| push.actor))
    }

    /// Returns the push or rollback that gave an undeleted tag its digest, if the history has it.
    fn push_before_undelete(
        &self,
        repository: &RepositoryName,
        tag: &str,
        record: &pb::TagRecord,
    ) -> io::Result<Option<pb::TagRecord>> {
        if record.how != "restore" {
            return Ok(None);
        }
        let history = self.tag_history(repository, &tag.parse().map_err(invalid)?)?;
        let mut entries = history.into_iter();
        Ok(entries.find(|entry| entry.digest == record.digest && entry.how != "restore"))
    }

    /// Returns the tags whose latest history entry is a deletion.
    pub(crate) fn deleted_tags(&self, repository: &RepositoryName) -> io::Result<Vec<DeletedTag>> {
        let prefix = keys::tag_histories(repository.as_str());
        // The tag being scanned, its digest before the latest entry, and that entry.
        let mut last: Option<(Tag, Option<Digest>, pb::TagRecord)> = None;
        let mut found = Vec::new();
        let as_deleted = |last: Option<(Tag, Option<Digest>, pb::TagRecord)>| {
            let (tag, previous_digest, record) = last?;
            let digest = previous_digest.filter(|_| record.digest.is_empty())?;
            let index = record.index;
            Some(DeletedTag { tag, digest, index })
        };
        for pair in self.scan(&prefix) {
            let (key, value) = &pair?;
            let rest = &key[prefix.len()..];
            let name = rest.split(|byte| *byte == 0).next().unwrap_or_default();
            let tag: Tag = String::from_utf8_lossy(name).parse().map_err(invalid)?;
            let record = value.decode()?;
            let before = match last.take() {
                Some((last_tag, previous_digest, before)) if last_tag == tag => {
                    before.digest.parse().ok().or(previous_digest)
                }
                other => {
                    found.extend(as_deleted(other));
                    None
                }
            };
            last = Some((tag, before, record));
        }
        found.extend(as_deleted(last));
        Ok(found)
    }

    /// Returns the last recorded pull time of each manifest. A pull of a child also counts for its
    /// parent indexes.
    pub fn pulls(&self, repository: &RepositoryName) -> io::Result<HashMap<Digest, u64>> {
        let manifests = self.held_manifests(repository)?.into_iter();
        let times = manifests.map(|(digest, record)| (digest, record.pulled_at_ms));
        let direct: HashMap<_, _> = times.filter(|(_, at_ms)| *at_ms > 0).collect();
        let mut last = direct.clone();
        let prefix = keys::all_indexes(repository.as_str());
        for (key, _) in self.all(&prefix)? {
            let parsed = keys::take_digest(&key[prefix.len()..])
                .and_then(|(child, rest)| Some((child, keys::take_digest(rest)?.0)));
            let (child, index) = parsed.ok_or_else(|| invalid("invalid index reference key"))?;
            if let Some(at_ms) = direct.get(&child) {
                let latest_ms = last.entry(index).or_default();
                *latest_ms = (*latest_ms).max(*at_ms);
            }
        }
        Ok(last)
    }

    /// Returns the first repository after `after` that has tag history. It may no longer exist.
    pub(crate) fn next_with_history(
        &self,
        after: Option<&RepositoryName>,
    ) -> io::Result<Option<RepositoryName>> {
        let after = after.map(|name| keys::tag_histories(name.as_str()).followed_by(&[u8::MAX]));
        let page = self.page(keys::TAG_HISTORIES, after.as_deref(), 1)?;
        let name = page.first().and_then(|(key, _)| keys::take_repository(key));
        name.map(|name| name.parse().map_err(invalid)).transpose()
    }

    /// Returns the deleted tags whose history refers only to permanently deleted images.
    pub(crate) fn obsolete_histories(
        &self,
        repository: &RepositoryName,
    ) -> io::Result<Vec<String>> {
        let mut tags = Vec::new();
        for DeletedTag { tag, .. } in self.deleted_tags(repository)? {
            if self.dry_run(|apply| apply.is_history_obsolete(repository.as_str(), tag.as_str()))? {
                tags.push(tag.to_string());
            }
        }
        Ok(tags)
    }

    /// Returns the unexpired hold on exactly this manifest.
    pub(crate) fn active_hold(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Option<pb::HoldRecord>> {
        self.dry_run(|apply| apply.active_hold(repository.as_str(), digest))
    }

    /// Returns the legal holds of all repositories, including expired ones.
    pub fn holds(&self) -> io::Result<Vec<LegalHold>> {
        let found = self.all(keys::HOLDS)?;
        let decode_hold = |(key, value): &Row<Proto<pb::HoldRecord>>| {
            let parsed = keys::take_repository_manifest(key);
            let (name, digest) = parsed.ok_or_else(|| invalid("invalid legal hold key"))?;
            Ok(LegalHold {
                repository: name.parse().map_err(invalid)?,
                digest,
                record: value.decode()?,
            })
        };
        found.iter().map(decode_hold).collect()
    }
}
