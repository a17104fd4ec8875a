//! Provenance: whether a tag or manifest was pushed, imported or cached.
//!
//! Only cached items are disposable. A push or an import promotes them, and a cache fill never
//! demotes an item.
//!
//! Provenance is stored from cluster version 13 on, and a background migration adds it to older
//! records. Until then it is inferred: a manifest with `fetched` set, or a tag with a nonzero
//! `checked_at_ms`, came from an upstream registry.

use std::io;

use bytes::Bytes;

use crate::model::fault::Fault;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};

/// The number of records that one migration entry reads.
const MIGRATION_BATCH_SIZE: usize = 500;
/// The maximum number of manifests that one entry promotes. Any others are still protected by their
/// parent index.
const MAX_PROMOTED: usize = 4096;

/// How a tag or manifest entered its repository. A promotion increases the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Provenance {
    Cached,
    Imported,
    Pushed,
}

impl Provenance {
    pub(crate) fn of_tag(record: &pb::TagRecord) -> Provenance {
        Provenance::read(record.provenance(), record.checked_at_ms > 0)
    }

    pub(crate) fn of_manifest(record: &pb::RepositoryManifestRecord) -> Provenance {
        Provenance::read(record.provenance(), record.fetched)
    }

    pub(super) fn of_put(put: &pb::PutManifest) -> Provenance {
        match put.import {
            _ if put.fetched => Provenance::Cached,
            Some(_) => Provenance::Imported,
            None => Provenance::Pushed,
        }
    }

    fn read(stored: pb::Provenance, was_fetched: bool) -> Provenance {
        match stored {
            pb::Provenance::Unspecified if was_fetched => Provenance::Cached,
            pb::Provenance::Unspecified | pb::Provenance::Pushed => Provenance::Pushed,
            pb::Provenance::Imported => Provenance::Imported,
            pb::Provenance::Cached => Provenance::Cached,
        }
    }
}

impl From<Provenance> for pb::Provenance {
    fn from(provenance: Provenance) -> pb::Provenance {
        match provenance {
            Provenance::Cached => pb::Provenance::Cached,
            Provenance::Imported => pb::Provenance::Imported,
            Provenance::Pushed => pb::Provenance::Pushed,
        }
    }
}

/// Returns the time by which retention ranks and ages a tag, or `None` if it is unknown.
pub fn tagged_at_ms(record: &pb::TagRecord) -> Option<u64> {
    Some(record.tagged_at_ms.unwrap_or(record.moved_at_ms)).filter(|at_ms| *at_ms > 0)
}

impl Apply<'_> {
    /// Classifies an item that was fetched before cluster version 13. Those versions did not record
    /// a later push or import, so the item is disposable only where neither is possible.
    fn legacy_provenance(&self, repository: &str) -> io::Result<pb::Provenance> {
        Ok(if self.is_cache(repository)? {
            pb::Provenance::Cached
        } else {
            pb::Provenance::Imported
        })
    }

    /// Returns the tag record as the migration leaves it.
    pub fn migrated_tag(
        &self,
        repository: &str,
        mut record: pb::TagRecord,
    ) -> io::Result<pb::TagRecord> {
        if record.provenance() == pb::Provenance::Unspecified && record.checked_at_ms > 0 {
            record.set_provenance(self.legacy_provenance(repository)?);
            if record.provenance() == pb::Provenance::Imported {
                record.tagged_at_ms = Some(0);
            }
        }
        Ok(record)
    }

    /// Returns the repository's record of a manifest as the migration leaves it.
    pub fn migrated_manifest(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> io::Result<Option<pb::RepositoryManifestRecord>> {
        let key = keys::repository_manifest(repository, digest);
        let mut record = self.tx.get(&key)?;
        if let Some(record) = &mut record
            && record.provenance() == pb::Provenance::Unspecified
            && record.fetched
        {
            record.set_provenance(self.legacy_provenance(repository)?);
        }
        Ok(record)
    }

    /// Returns whether the repository has the manifest as a cached item.
    pub fn is_cached(&self, repository: &str, digest: &Digest) -> io::Result<bool> {
        let record = self.migrated_manifest(repository, digest)?;
        Ok(record.is_some_and(|record| Provenance::of_manifest(&record) == Provenance::Cached))
    }

    /// Records that a client pushed or imported a manifest that the repository already had.
    pub(super) fn promote(
        &mut self,
        repository: &str,
        digest: &Digest,
        to: Provenance,
    ) -> io::Result<()> {
        if let Some(mut record) = self.migrated_manifest(repository, digest)?
            && !Fault::KeepsImportsCached.is_injected()
        {
            record.set_provenance(Provenance::of_manifest(&record).max(to).into());
            record.fetched = false;
            self.tx
                .put(keys::repository_manifest(repository, digest), &record);
        }
        Ok(())
    }

    /// Marks the cached manifests among `pending` and their descendants as imported.
    pub fn adopt(&mut self, repository: &str, mut pending: Vec<Digest>) -> io::Result<()> {
        for _ in 0..MAX_PROMOTED {
            let Some(digest) = pending.pop() else { break };
            if let Some(mut record) = self.migrated_manifest(repository, &digest)?
                && Provenance::of_manifest(&record) == Provenance::Cached
            {
                record.set_provenance(pb::Provenance::Imported);
                self.tx
                    .put(keys::repository_manifest(repository, &digest), &record);
                pending.extend(self.children(&digest)?);
            }
        }
        Ok(())
    }

    /// Migrates the next batch of records: all tags first, then all manifests.
    pub fn migrate_provenance(&mut self) -> Decision {
        let Some(cursor) = self.tx.get(keys::PROVENANCE_MIGRATION)? else {
            return Ok(DONE);
        };
        let next = if keys::TAGS.owns(&cursor) {
            // The manifests follow once no tag is left.
            let mut last = keys::REPOSITORY_MANIFESTS.prefix().to_vec();
            for (key, value) in self.tx.first(keys::TAGS, &cursor, MIGRATION_BATCH_SIZE)? {
                let repository = keys::take_repository(&key).unwrap_or_default();
                let record = self.migrated_tag(repository, value.decode()?)?;
                self.tx.put(&key, &record);
                last = key.into();
            }
            Some(last)
        } else {
            let batch = self
                .tx
                .first(keys::REPOSITORY_MANIFESTS, &cursor, MIGRATION_BATCH_SIZE)?;
            for (key, _) in &batch {
                if let Some((repository, digest)) = keys::take_repository_manifest(key)
                    && let Some(record) = self.migrated_manifest(repository, &digest)?
                {
                    self.tx.put(key, &record);
                }
            }
            batch.last().map(|(key, _)| key.to_vec())
        };
        match next {
            Some(next) => self.tx.put(keys::PROVENANCE_MIGRATION, &Bytes::from(next)),
            None => self.tx.delete(keys::PROVENANCE_MIGRATION),
        }
        Ok(DONE)
    }
}
