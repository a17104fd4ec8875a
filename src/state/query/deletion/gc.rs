//! Reads the state that garbage collection needs: reference counts and whether it is paused.
//!
//! *Log time* is the clock that the leader advances through the log, so all nodes agree on it.

use std::io;

use crate::model::oci::Digest;
use crate::state::json_records::RetentionRun;
use crate::state::keys;
use crate::state::machine::deletion::gc;
use crate::state::query::view::View;

/// The reference state of a blob. Both fields are zero for a blob without a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlobReferences {
    /// The number of manifests that reference the blob.
    pub refs: u64,
    /// The log time at which the last reference was dropped.
    pub zero_since_ms: u64,
}

/// Who paused garbage collection, and when, in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GcPause {
    pub actor: String,
    pub at_ms: u64,
}

impl View {
    pub(crate) fn retention_run(&self, prefix: &str) -> io::Result<Option<RetentionRun>> {
        self.get(keys::retention_run(prefix))
    }

    /// Returns whether the retention rule of `prefix` was set at cluster version 17 or later, and
    /// has had no manual run since.
    pub(crate) fn is_rule_unconfirmed(&self, prefix: &str) -> io::Result<bool> {
        self.has(keys::unconfirmed_rule(prefix))
    }

    pub(crate) fn prefixes_with_retention_runs(&self) -> io::Result<Vec<String>> {
        self.names(keys::RETENTION_RUNS, None, usize::MAX)
    }

    /// Returns the reference state of a blob.
    pub fn blob_references(&self, digest: &Digest) -> io::Result<BlobReferences> {
        let record = self.get(keys::blob(digest))?.unwrap_or_default();
        Ok(BlobReferences {
            refs: record.refs,
            zero_since_ms: record.zero_since_ms,
        })
    }

    /// Returns the pause of garbage collection, or `None` if it is not paused.
    pub(crate) fn collection_pause(&self) -> io::Result<Option<GcPause>> {
        let record = self.cluster_record()?;
        Ok(record.collection_pause.map(|pause| GcPause {
            actor: pause.actor,
            at_ms: pause.at_ms,
        }))
    }

    /// Scans one page of blobs for those whose reference count dropped to zero no later than the
    /// log time `cutoff_ms`.
    ///
    /// Returns no more than fit in one `ForgetBlobs` command, and the cursor of the next page
    /// (`None` after the last page).
    pub(crate) fn unreferenced_since(
        &self,
        cutoff_ms: u64,
        after: Option<&Digest>,
    ) -> io::Result<(Vec<Digest>, Option<Digest>)> {
        let after = after.map(keys::blob);
        let page = self.page(keys::BLOBS, after.as_deref(), gc::MAX_BLOBS_PER_ENTRY)?;
        let (mut found, mut last) = (Vec::new(), None);
        for (key, value) in &page {
            let record = value.decode()?;
            let (digest, _) = keys::valid(keys::take_digest(&key[1..]))?;
            if record.refs == 0 && record.zero_since_ms <= cutoff_ms {
                found.push(digest.clone());
            }
            last = Some(digest);
        }
        Ok((
            found,
            last.filter(|_| page.len() == gc::MAX_BLOBS_PER_ENTRY),
        ))
    }
}
