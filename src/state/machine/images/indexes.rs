//! Tracks the parent indexes of each manifest, so that an immutable tag's image stays complete. A
//! manifest cannot be deleted while an immutable tag reaches it through any chain of indexes.
//!
//! A *parent record* is a key that says that an index lists a manifest.
//!
//! Invariant: every child of an index that was pushed with command version 3 or later has a parent
//! record. Older indexes have none until they are pushed again. Deletions rely only on these
//! records, which are identical on all nodes.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::{Digest, Tag};
use crate::model::policy::{Effective, Immutable};
use crate::model::proto::state::v1 as pb;
use crate::state::keys::{self, Empty, Key};
use crate::state::machine::context::Apply;
use crate::state::machine::images::links::RepositoryManifest;
use crate::state::machine::images::tags::immutable_tag_refusal;
use crate::state::machine::refusal::{self, Refusal};

/// The first command version that records parent indexes.
const VERSION_WITH_PARENT_RECORDS: u32 = 3;
/// The maximum number of indexes and tags that one deletion reads, so that it cannot stall the log.
const MAX_KEYS_PER_CHECK: usize = 2000;

impl Apply<'_> {
    pub(super) fn tracks_parent_indexes(&self) -> bool {
        self.version >= VERSION_WITH_PARENT_RECORDS
    }

    pub fn add_parent_records(&mut self, index: &RepositoryManifest, children: &BTreeSet<Digest>) {
        if self.tracks_parent_indexes() {
            for child in children {
                let key = keys::index(index.repository, child, index.digest);
                self.tx.mark(key);
            }
        }
    }

    pub fn remove_parent_records(
        &mut self,
        index: &RepositoryManifest,
        record: &pb::ManifestRecord,
    ) {
        for child in record.children.iter().flat_map(|child| child.parse()) {
            self.tx
                .delete(keys::index(index.repository, &child, index.digest));
        }
    }

    /// Returns a refusal if an immutable tag reaches the manifest through indexes, or if there are
    /// too many indexes and tags to check.
    pub fn immutable_parent_refusal(
        &self,
        policy: &Effective,
        repository: &str,
        manifest: &Digest,
    ) -> io::Result<Option<Refusal>> {
        let immutable = &policy.immutable;
        if matches!(immutable.value, Immutable::None) {
            return Ok(None);
        }
        let mut budget = MAX_KEYS_PER_CHECK;
        let mut seen = BTreeSet::from([manifest.clone()]);
        let mut pending = vec![manifest.clone()];
        while let Some(child) = pending.pop() {
            let indexes = keys::indexes(repository, &child);
            for key in self.keys_within_budget(&indexes, &mut budget)? {
                let Some((index, _)) = keys::take_digest(&key[indexes.len()..]) else {
                    continue;
                };
                if !seen.insert(index.clone()) {
                    continue;
                }
                let tags = keys::tags_of(repository, &index);
                for key in self.keys_within_budget(&tags, &mut budget)? {
                    let tag = String::from_utf8_lossy(&key[tags.len()..]).parse::<Tag>();
                    let immutable_tag = tag
                        .ok()
                        .and_then(|tag| immutable_tag_refusal(policy, &tag, &index.to_string()));
                    if let Some(tag) = immutable_tag {
                        return Ok(Some(refusal::part_of_immutable_image(manifest, &tag)));
                    }
                }
                pending.push(index);
            }
            if budget == 0 {
                let from = immutable.from.as_deref().unwrap_or_default();
                let refusal = refusal::too_many_indexes(MAX_KEYS_PER_CHECK, manifest, from);
                return Ok(Some(refusal));
            }
        }
        Ok(None)
    }

    /// Returns at most `budget` keys under `prefix` and subtracts their number from it. If the
    /// budget reaches zero, there may be more keys.
    fn keys_within_budget(
        &self,
        prefix: &Key<Empty>,
        budget: &mut usize,
    ) -> io::Result<Vec<Key<Empty>>> {
        let found = self.tx.first(prefix, prefix, *budget)?;
        *budget -= found.len();
        Ok(found.into_iter().map(|(key, _)| key).collect())
    }
}
