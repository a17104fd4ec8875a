//! Derives the work of the cleanup jobs and the backfill from the keys that applied entries write.

use crate::db::kv::Batch;
use crate::model::oci::{Digest, RepositoryName};
use crate::state::keys;
use crate::util::worklist::Feed;

#[derive(Default)]
pub(crate) struct Changes {
    /// The blobs that a repository or recycle bin has started to link.
    pub linked_blobs: Feed<Digest>,
    /// The blobs that a repository or recycle bin no longer links.
    pub unlinked_blobs: Feed<Digest>,
    /// The repositories that lost a tag, a manifest or an entry of their recycle bin.
    pub removals: Feed<RepositoryName>,
    /// The repositories that gained a manifest or received one again. A changed policy reports all.
    pub additions: Feed<RepositoryName>,
    /// Reports that some node has a new cached copy of a blob.
    pub cached_copies: Feed<()>,
}

pub(super) enum Change {
    LinkedBlob(Digest),
    UnlinkedBlob(Digest),
    Removal(RepositoryName),
    Addition(RepositoryName),
    Policy,
    CachedCopy,
}

pub(super) fn changes_in(batch: &Batch) -> Vec<Change> {
    let changes = batch.writes.iter().filter_map(|(key, write)| {
        let repository = || keys::take_repository(key)?.parse().ok();
        let is_manifest = keys::REPOSITORY_MANIFESTS.owns(key);
        Some(match write.value.as_deref() {
            None if keys::LINKS.owns(key) => Change::UnlinkedBlob(keys::take_digest(&key[1..])?.0),
            Some(count) if keys::LINKS.owns(key) && write.replaces != Some(count.len()) => {
                Change::LinkedBlob(keys::take_digest(&key[1..])?.0)
            }
            None if is_manifest || keys::MANIFEST_TAGS.owns(key) || keys::BINNED.owns(key) => {
                Change::Removal(repository()?)
            }
            // A repeated pull only replaces a time in the record.
            Some(record) if is_manifest && write.replaces != Some(record.len()) => {
                Change::Addition(repository()?)
            }
            _ if keys::POLICIES.owns(key) => Change::Policy,
            Some(flag) if keys::HELD.owns(key) && !keys::HELD.decode(flag).ok()? => {
                Change::CachedCopy
            }
            _ => return None,
        })
    });
    changes.collect()
}

impl Changes {
    pub(super) fn publish(&self, changes: &[Change]) {
        for change in changes {
            match change {
                Change::LinkedBlob(digest) => self.linked_blobs.add(digest),
                Change::UnlinkedBlob(digest) => self.unlinked_blobs.add(digest),
                Change::Removal(repository) => self.removals.add(repository),
                Change::Addition(repository) => self.additions.add(repository),
                Change::Policy => self.additions.add_all(),
                Change::CachedCopy => self.cached_copies.add(&()),
            }
        }
    }

    /// Reports that a snapshot has replaced the state.
    pub(super) fn publish_all(&self) {
        self.linked_blobs.add_all();
        self.unlinked_blobs.add_all();
        self.removals.add_all();
        self.additions.add_all();
        self.cached_copies.add_all();
    }
}
