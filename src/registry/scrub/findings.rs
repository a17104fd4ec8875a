//! The set of open findings. A finding records that this node's copy of a blob was corrupt or
//! missing. The scrubber, which rereads all blobs, a reader, or the inventory, which compares the
//! files with the metadata, may have detected it.
//!
//! Findings are stored in the node's local tree, so they survive restarts. A finding stays open
//! until the blob is repaired or no longer needed; requesting a repair does not close it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use prost::Message;
use tokio::time::Instant;

use crate::db::kv::{Batch, Tree};
use crate::model::oci::Digest;
use crate::model::proto::state::v1::ScrubFinding;
use crate::registry::scrub::status::Status;
use crate::util::locks::Locked;

const PREFIX: &[u8] = b"scrub/found/";
/// A node that lost its whole disk exceeds this limit. Its losses are still reported and repaired.
const MAX_FINDINGS: usize = 10_000;

/// An unresolved finding.
#[derive(Clone)]
pub(super) struct OpenFinding {
    pub finding: ScrubFinding,
    pub status: Status,
    /// When the finding was added, or loaded after a restart.
    pub since: Instant,
}

impl OpenFinding {
    fn new(finding: ScrubFinding) -> OpenFinding {
        OpenFinding {
            finding,
            status: Status::Waiting,
            since: Instant::now(),
        }
    }
}

/// This node's open findings, by blob.
pub(super) struct Findings {
    open: Mutex<BTreeMap<Digest, OpenFinding>>,
}

pub(super) fn key(digest: &Digest) -> Vec<u8> {
    [PREFIX, digest.to_string().as_bytes()].concat()
}

/// Returns the batch that stores a finding.
pub(super) fn put_batch(digest: &Digest, finding: &ScrubFinding) -> Batch {
    let mut batch = Batch::default();
    batch.put(key(digest), finding.encode_to_vec());
    batch
}

impl Findings {
    pub fn load(tree: &Tree) -> io::Result<Findings> {
        let mut open = BTreeMap::new();
        for (key, value) in tree.prefix_page(PREFIX, None, MAX_FINDINGS)? {
            let digest = std::str::from_utf8(&key[PREFIX.len()..]).unwrap_or_default();
            if let (Ok(digest), Ok(finding)) = (digest.parse(), ScrubFinding::decode(value)) {
                open.insert(digest, OpenFinding::new(finding));
            }
        }
        Ok(Findings {
            open: Mutex::new(open),
        })
    }

    pub fn open(&self) -> MutexGuard<'_, BTreeMap<Digest, OpenFinding>> {
        self.open.locked()
    }

    /// Adds a finding in memory. Returns `false` if the blob already has one or the set is full.
    pub fn add(&self, digest: &Digest, finding: ScrubFinding) -> bool {
        let mut open = self.open();
        let is_new = open.len() < MAX_FINDINGS && !open.contains_key(digest);
        if is_new {
            open.insert(digest.clone(), OpenFinding::new(finding));
        }
        is_new
    }

    /// Returns the number of findings that await repair, and the number of lost blobs.
    pub fn counts(&self) -> (u64, u64) {
        let open = self.open();
        let lost = open.values().filter(|open| open.status == Status::Lost);
        let lost = lost.count() as u64;
        (open.len() as u64 - lost, lost)
    }

    pub fn remove(&self, digest: &Digest) {
        self.open().remove(digest);
    }

    /// Returns up to `limit` replicas that have awaited repair for longer than `after`.
    pub(crate) fn overdue(&self, after: Duration, limit: usize) -> Vec<Digest> {
        self.select(limit, |open| {
            // `counted` means that the copy was a replica rather than a cached copy.
            let awaits_repair = open.finding.counted && open.status == Status::Waiting;
            awaits_repair && open.since.elapsed() > after
        })
    }

    /// Returns up to `limit` blobs of which no node has an intact copy.
    pub fn lost(&self, limit: usize) -> Vec<Digest> {
        self.select(limit, |open| open.status == Status::Lost)
    }

    fn select(&self, limit: usize, matches: impl Fn(&OpenFinding) -> bool) -> Vec<Digest> {
        let open = self.open();
        let selected = open.iter().filter(|(_, open)| matches(open)).take(limit);
        selected.map(|(digest, _)| digest.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::kv::Kv;
    use crate::model::oci::Algorithm;

    #[test]
    fn findings_are_unique_and_bounded() {
        let tree = Kv::memory().tree("local").unwrap();
        let digest = |n: usize| Digest::of(Algorithm::Sha256, &n.to_be_bytes());
        let mut batch = put_batch(&digest(1), &ScrubFinding::default());
        batch.put([PREFIX, b"sha256:no digest"].concat(), b"x".to_vec());
        tree.apply(batch).unwrap();
        let findings = Findings::load(&tree).unwrap();
        assert_eq!(findings.counts(), (1, 0));
        assert!(!findings.add(&digest(1), ScrubFinding::default()));
        for n in 2..=MAX_FINDINGS {
            assert!(findings.add(&digest(n), ScrubFinding::default()));
        }
        assert!(!findings.add(&digest(0), ScrubFinding::default()));
        findings.open().get_mut(&digest(5)).unwrap().status = Status::Lost;
        let overdue = findings.overdue(Duration::from_secs(10), MAX_FINDINGS);
        assert!(overdue.is_empty(), "not overdue yet");
        assert_eq!(findings.counts(), (MAX_FINDINGS as u64 - 1, 1));
        assert_eq!(findings.lost(20), [digest(5)]);
    }
}
