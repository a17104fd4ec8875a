//! Tracks when blobs were last read on this node, so that eviction can pick the least recently used
//! ones.

use crate::model::oci::Digest;
use crate::util::cache::Cache;
use crate::util::clock::wall_ms;

/// For a blob without an entry, eviction uses the timestamp of its file.
const MAX_ENTRIES: usize = 1 << 16;

/// The time of the last read of each blob, in milliseconds since the Unix epoch.
#[derive(Default)]
pub(crate) struct LastRead(Cache<Digest, u64, MAX_ENTRIES>);

impl LastRead {
    pub fn record(&self, digest: &Digest) {
        self.0.insert(digest.clone(), wall_ms());
    }

    pub fn get(&self, digest: &Digest) -> Option<u64> {
        self.0.peek(digest)
    }

    pub fn forget(&self, digest: &Digest) {
        self.0.remove(digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    #[test]
    fn remembers_recent_reads_within_bound() {
        let reads = LastRead::default();
        let digest = |n: usize| Digest::of(Algorithm::Sha256, n.to_string().as_bytes());
        for n in 0..MAX_ENTRIES + 10 {
            reads.record(&digest(n));
        }
        assert!(reads.0.len() <= MAX_ENTRIES);
        assert!(reads.get(&digest(MAX_ENTRIES + 9)).is_some());
    }
}
