//! The blobs that most recently gained their first reference.
//!
//! The replicated state does not record when a blob was added. With this list, the status can tell
//! that only recent pushes lack replicas. The list is bounded, held in memory, and has no blobs from
//! an installed snapshot, so a reader must treat an unlisted blob as old.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use crate::model::oci::Digest;
use crate::util::locks::Locked;

const MAX_NEW_BLOBS: usize = 4096;

/// A bounded list of blobs, each with the log index that added it. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct NewBlobs(Arc<Mutex<VecDeque<(u64, Digest)>>>);

impl NewBlobs {
    pub fn record(&self, index: u64, digests: Vec<Digest>) {
        let mut blobs = self.0.locked();
        for digest in digests {
            if blobs.len() == MAX_NEW_BLOBS {
                blobs.pop_front();
            }
            blobs.push_back((index, digest));
        }
    }

    /// Returns the blobs, oldest first.
    pub fn list(&self) -> Vec<(u64, Digest)> {
        self.0.locked().iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    #[test]
    fn forgets_the_oldest_blobs_beyond_the_limit() {
        let blobs = NewBlobs::default();
        for index in 0..=MAX_NEW_BLOBS as u64 {
            let digest = Digest::of(Algorithm::Sha256, &index.to_be_bytes());
            blobs.record(index, vec![digest]);
        }
        let listed = blobs.list();
        assert_eq!((listed.len(), listed[0].0), (MAX_NEW_BLOBS, 1));
    }
}
