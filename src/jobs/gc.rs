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
use crate::state::machine::version::VERSION_WITH_GARBAGE_COLLECTION;
use crate::util::tasks::Tasks;

/// The delay between pages of blob records, so that the job does not starve client requests.
const PAGE_DELAY: Duration = Duration::from_millis(10);

/// Starts the `blob-records` job.
pub fn start(metadata: &Metadata, tasks: &Tasks) {
    let job = BlobRecords(metadata.clone());
    Jobs::new(metadata, tasks).spawn(move || job.clone());
}

#[derive(Clone)]
struct BlobRecords(Metadata);

impl Job for BlobRecords {
    const NAME: &'static str = "blob-records";
    const MAX_RUN_TIME: Duration = LONG_RUN_TIME;

    fn interval(&self) -> Duration {
        self.0.tuning().gc_interval()
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let grace_ms = self.0.tuning().gc_grace_ms;
        let mut after = None;
        while let Some(next) = delete_expired_page(&self.0, grace_ms, after.as_ref()).await? {
            after = Some(next);
            tokio::time::sleep(PAGE_DELAY).await;
        }
        Ok(())
    }
}

/// Deletes the expired records of one page. Returns the start of the next page, if there is one.
async fn delete_expired_page(
    metadata: &Metadata,
    grace_ms: u64,
    after: Option<&Digest>,
) -> Result<Option<Digest>, JobError> {
    let view = metadata.view();
    if !view.supports(VERSION_WITH_GARBAGE_COLLECTION)? || view.collection_pause()?.is_some() {
        return Ok(None);
    }
    // Log time is the cluster's replicated clock.
    let Some(cutoff_ms) = view.log_time_ms()?.checked_sub(grace_ms) else {
        return Ok(None);
    };
    let (unreferenced, next) = view.unreferenced_since(cutoff_ms, after)?;
    if !unreferenced.is_empty() {
        let digests = unreferenced.iter().map(Digest::to_string).collect();
        let body = Body::ForgetBlobs(pb::ForgetBlobs {
            digests,
            // Deletes only records that have had zero references since this time or earlier.
            zero_until_ms: cutoff_ms,
        });
        submit(metadata, body).await?;
    }
    Ok(next)
}
