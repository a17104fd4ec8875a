//! The `blob-records` job: deletes the records of blobs that have been unreferenced for the garbage
//! collection grace period.
//!
//! Each node's garbage collector deletes its own blob files. A node that returns later treats a
//! blob without a record as unreferenced.

use std::time::Duration;

use crate::cluster::scheduler::{Job, JobError, Jobs, LONG_RUN_TIME, submit};
use crate::consensus::Metadata;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::machine::deletion::gc::MAX_BLOBS_PER_ENTRY;
use crate::util::tasks::Tasks;
use crate::util::worklist::Worklist;

/// The delay between pages of blob records, so that the job does not starve client requests.
const PAGE_DELAY: Duration = Duration::from_millis(10);

/// Starts the `blob-records` job.
pub fn start(metadata: &Metadata, tasks: &Tasks) {
    let job = BlobRecords {
        metadata: metadata.clone(),
        candidates: metadata.worklist(&[&metadata.changes().unlinked_blobs]),
    };
    Jobs::new(metadata, tasks).spawn(move || job.clone());
}

#[derive(Clone)]
struct BlobRecords {
    metadata: Metadata,
    candidates: Worklist<Digest>,
}

impl Job for BlobRecords {
    const NAME: &'static str = "blob-records";
    const MAX_RUN_TIME: Duration = LONG_RUN_TIME;

    fn interval(&self) -> Duration {
        self.metadata.tuning().gc_interval()
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let view = self.metadata.view();
        if view.collection_pause()?.is_some() {
            return Ok(());
        }
        if let Some(candidates) = self.candidates.begin() {
            for page in Vec::from_iter(candidates).chunks(MAX_BLOBS_PER_ENTRY) {
                self.delete_expired(page).await?;
            }
        } else {
            let mut cursor = Some(None);
            while let Some(after) = cursor {
                let (unreferenced, next) = view.unreferenced_since(u64::MAX, after.as_ref())?;
                self.delete_expired(&unreferenced).await?;
                cursor = next.map(Some);
            }
        }
        self.candidates.finish();
        Ok(())
    }
}

impl BlobRecords {
    /// Deletes the expired records among `page`. The next run checks each unreferenced one again.
    async fn delete_expired(&self, page: &[Digest]) -> Result<(), JobError> {
        let (view, mut digests) = (self.metadata.view(), Vec::new());
        // Log time is the cluster's replicated clock.
        let cutoff_ms = view
            .log_time_ms()?
            .checked_sub(self.metadata.tuning().gc_grace_ms);
        for digest in page {
            let references = view.blob_references(digest)?;
            if references.refs == 0 && view.blob_size(digest)?.is_some() {
                self.candidates.revisit(digest.clone());
                if Some(references.zero_since_ms) <= cutoff_ms {
                    digests.push(digest.to_string());
                }
            }
        }
        if let Some(zero_until_ms) = cutoff_ms
            && !digests.is_empty()
            && view.collection_pause()?.is_none()
        {
            submit(
                &self.metadata,
                Body::ForgetBlobs(pb::ForgetBlobs {
                    digests,
                    zero_until_ms,
                }),
            )
            .await?;
        }
        tokio::time::sleep(PAGE_DELAY).await;
        Ok(())
    }
}
