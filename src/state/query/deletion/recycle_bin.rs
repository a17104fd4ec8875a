//! Reads recycle bins. A deleted manifest is *binned*: it moves to a hidden repository, from which
//! it can be restored until it is purged.

use std::collections::BTreeMap;
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::keys::{self, Proto, Row, TableKey};
use crate::state::query::view::View;

/// A manifest in a recycle bin.
#[derive(Clone, Debug, PartialEq)]
pub struct Binned {
    pub repository: RepositoryName,
    pub digest: Digest,
    pub record: pb::BinnedRecord,
}

impl View {
    /// Returns a page of all recycle bins, ordered by repository and digest. Pass the last item of
    /// the previous page as `after`.
    pub fn binned(&self, after: Option<&Binned>, limit: usize) -> io::Result<Vec<Binned>> {
        let after = after.map(|last| keys::binned(last.repository.as_str(), &last.digest));
        self.binned_in(keys::BINNED, after.as_deref(), limit)
    }

    /// Returns a page of one repository's recycle bin, ordered by digest.
    pub(crate) fn binned_page_of(
        &self,
        repository: &RepositoryName,
        after: Option<&Binned>,
        limit: usize,
    ) -> io::Result<Vec<Binned>> {
        let name = repository.as_str();
        let after = after.map(|last| keys::binned(name, &last.digest));
        self.binned_in(keys::binned_of(name), after.as_deref(), limit)
    }

    pub(crate) fn is_binned(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        let key = keys::binned(repository.as_str(), digest);
        self.has(&key)
    }

    /// Returns when a deleted manifest was pushed, in milliseconds since the Unix epoch.
    pub(crate) fn binned_push_time_ms(&self, binned: &Binned) -> io::Result<u64> {
        let bin = keys::bin_of(binned.repository.as_str());
        let record = self.get(keys::repository_manifest(&bin, &binned.digest))?;
        Ok(record.unwrap_or_default().pushed_at_ms)
    }

    /// Returns whether the repository has the manifest and all its blobs again, so that purging it
    /// loses nothing.
    pub fn is_restored(&self, binned: &Binned) -> io::Result<bool> {
        let live = self.held_manifest(&binned.repository, &binned.digest)?;
        // `absent` lists the blobs that it lacks, and `fetched` marks a mere cached copy.
        Ok(live.is_some_and(|live| live.absent.is_empty() && !live.fetched))
    }

    /// Returns the total size of the blobs in `binned` that only this recycle bin links.
    pub(crate) fn bytes_only_in_bin(
        &self,
        repository: &RepositoryName,
        binned: &[Binned],
    ) -> io::Result<u64> {
        let bin = keys::bin_of(repository.as_str());
        let mut blobs = BTreeMap::new();
        for entry in binned {
            let record = self.manifest_record(&entry.digest)?.unwrap_or_default();
            blobs.extend(record.blob_digests()?);
        }
        let mut bytes = 0;
        for (blob, size) in blobs {
            // Two results suffice: at least one of them would be another repository.
            let linked = self.repositories_with(&blob, 2)?;
            bytes += if linked == [bin.clone()] { size } else { 0 };
        }
        Ok(bytes)
    }

    /// Returns all manifests in a repository's recycle bin.
    pub(crate) fn binned_of(&self, repository: &RepositoryName) -> io::Result<Vec<Binned>> {
        self.binned_in(keys::binned_of(repository.as_str()), None, usize::MAX)
    }

    fn binned_in(
        &self,
        prefix: impl TableKey<Codec = Proto<pb::BinnedRecord>>,
        after: Option<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Binned>> {
        let found = self.page(prefix, after, limit)?;
        let binned = |(key, value): &Row<Proto<pb::BinnedRecord>>| {
            let parsed = keys::take_repository_manifest(key);
            let (name, digest) = parsed.ok_or_else(|| invalid("invalid recycle bin key"))?;
            Ok(Binned {
                repository: name.parse().map_err(invalid)?,
                digest,
                record: value.decode()?,
            })
        };
        found.iter().map(binned).collect()
    }
}
