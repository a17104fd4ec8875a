//! The manifests that were most recently pushed, cached from an upstream registry, or restored from
//! the recycle bin.
//!
//! Every node records them while it applies the log, so a new leader finds the images that need a
//! vulnerability scan without reading the whole catalog. The list is best effort: it is bounded,
//! held in memory, and includes commands that were refused.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::util::locks::Locked;

const MAX_MANIFESTS: usize = 4096;

/// A manifest that a command added to a repository, or tried to.
#[derive(Clone, Debug)]
pub(crate) struct RecentManifest {
    pub repository: String,
    pub digest: String,
    /// Whether the manifest came from the recycle bin.
    pub is_restored: bool,
}

/// A bounded list of recently added manifests. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct RecentManifests(Arc<Mutex<Recent>>);

#[derive(Default)]
struct Recent {
    manifests: VecDeque<RecentManifest>,
    /// The sequence number of the oldest entry.
    first: u64,
}

impl RecentManifests {
    fn lock(&self) -> MutexGuard<'_, Recent> {
        self.0.locked()
    }

    /// Records the manifests of an entry whose writes are already visible.
    pub(super) fn record(&self, entry: &pb::Entry) {
        let Some(pb::entry::Payload::Command(command)) = &entry.payload else {
            return;
        };
        match &command.body {
            // `internal` marks the registry's own scan reports and SBOMs, which are not scanned.
            Some(Body::PutManifest(put)) if !put.internal => {
                self.push(&put.repository, &put.digest, false);
            }
            Some(Body::Restore(restore)) => {
                for digest in &restore.manifests {
                    self.push(&restore.repository, digest, true);
                }
            }
            _ => {}
        }
    }

    fn push(&self, repository: &str, digest: &str, is_restored: bool) {
        let mut recent = self.lock();
        if recent.manifests.len() == MAX_MANIFESTS {
            recent.manifests.pop_front();
            recent.first += 1;
        }
        recent.manifests.push_back(RecentManifest {
            repository: repository.to_owned(),
            digest: digest.to_owned(),
            is_restored,
        });
    }

    /// Records that a snapshot replaced an unknown number of entries.
    pub(super) fn record_gap(&self) {
        let mut recent = self.lock();
        recent.first += recent.manifests.len() as u64 + 1;
        recent.manifests.clear();
    }

    /// Returns the last `limit` manifests of one repository.
    pub fn latest_in(&self, repository: &str, limit: usize) -> BTreeSet<Digest> {
        let recent = self.lock();
        let own = recent
            .manifests
            .iter()
            .rev()
            .filter(|manifest| manifest.repository == repository);
        own.take(limit)
            .filter_map(|manifest| manifest.digest.parse().ok())
            .collect()
    }

    /// Returns the manifests from `cursor` on, oldest first, and whether any were missed. Advances
    /// the cursor.
    pub fn read(&self, cursor: &mut u64) -> (Vec<RecentManifest>, bool) {
        let recent = self.lock();
        let has_gap = *cursor < recent.first;
        let seen = usize::try_from(cursor.saturating_sub(recent.first)).unwrap_or(usize::MAX);
        *cursor = recent.first + recent.manifests.len() as u64;
        let unseen = recent.manifests.iter().skip(seen);
        (unseen.cloned().collect(), has_gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_sees_each_manifest_once_or_a_gap() {
        let (manifests, mut cursor) = (RecentManifests::default(), 0);
        let mut read = || {
            let (found, has_gap) = manifests.read(&mut cursor);
            (found.len(), has_gap)
        };
        manifests.push("a", "1", false);
        assert_eq!((read(), read()), ((1, false), (0, false)));
        (0..=MAX_MANIFESTS).for_each(|_| manifests.push("a", "2", false));
        assert_eq!((read(), read()), ((MAX_MANIFESTS, true), (0, false)));
        manifests.record_gap();
        assert_eq!((read(), read()), ((0, true), (0, false)));
    }
}
