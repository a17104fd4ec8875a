//! The state of one transfer of a blob to another region, and the stream that feeds it.
//!
//! Invariant: progress is judged by the bytes that the receiver has confirmed. A transfer waits for
//! its receiver only while sent bytes are unconfirmed or the blob is being stored, so the client's
//! own pauses do not count against the receiver.

use std::io;
use std::time::Duration;

use futures_util::stream;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::blobs::{ByteStream, Progress, UploadReader};
use crate::model::oci::Digest;
use crate::model::proto::state::v1::Receipt;
use crate::model::topology::NodeId;
use crate::registry::delta::service::STEP_TIMEOUT;
use crate::registry::engine::pacer::Flow;

/// A transfer ends if its upload delivers no data for this long.
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a transfer that has delivered data waits for its receiver, if no other can replace it.
pub(super) const MAX_OUTAGE: Duration = Duration::from_secs(120);
const MAX_CHUNK_BYTES: usize = 256 << 10;
/// A transfer is advancing if the receiver has confirmed bytes within this time.
const ADVANCING_WITHIN: Duration = Duration::from_secs(2);

/// The blob that a receiver is to verify, and to link: to make readable for the repository.
#[derive(Clone)]
pub(crate) struct LinkedBlob {
    pub digest: Digest,
    pub size: u64,
    /// The log index at which the repository was allowed to read the blob.
    pub index: u64,
}

/// The progress of one transfer, published by its task.
#[derive(Clone, Default)]
pub(crate) struct Transfer {
    /// The receiver, once it is chosen.
    pub(super) to: Option<NodeId>,
    /// Set when sending starts.
    pub(super) flow: Option<Flow>,
    /// Set while the transfer waits for others to the same receiver to finish.
    pub(super) is_queued: bool,
    /// Set if the receiver is chosen from the blob's first bytes. The upload must then continue until they have arrived.
    pub(super) needs_head: bool,
    /// Set if the data is sent as a delta.
    pub(super) is_encoded: bool,
    all_sent_at: Option<Instant>,
    /// Set if the client went idle, in which case trying another receiver would not help.
    pub(super) is_paused: bool,
    /// Set while the transfer waits for a long outage to end. No client waits for it then.
    pub(super) is_interrupted: bool,
    /// Set by the push that started the transfer, if it got enough receipts without it.
    pub(super) is_redundant: bool,
    pub(super) finished_at: Option<Instant>,
    /// The receiver's promise that it has synced the blob. Set when the transfer succeeds.
    pub(super) receipt: Option<Receipt>,
}

impl Transfer {
    pub fn begin(to: Option<NodeId>) -> Transfer {
        Transfer {
            to,
            ..Transfer::default()
        }
    }

    /// Records that the blob is now being sent to `to`, from its first byte.
    pub(super) fn start(&mut self, to: NodeId, flow: Flow) {
        self.to = Some(to);
        self.flow = Some(flow);
        (self.is_encoded, self.is_interrupted) = (false, false);
        self.all_sent_at = None;
    }

    /// Records that the last byte has been handed to a request.
    pub(super) fn mark_all_sent(&mut self) {
        self.all_sent_at = Some(Instant::now());
    }

    pub fn is_finished(&self) -> bool {
        self.finished_at.is_some()
    }

    pub fn end(&mut self, receipt: Option<Receipt>) {
        self.receipt = receipt;
        self.finished_at = Some(Instant::now());
    }

    /// Returns whether the receiver has confirmed bytes recently.
    pub(super) fn is_advancing(&self) -> bool {
        let activity = self.flow.as_ref().and_then(Flow::activity);
        let confirmed_at = activity.and_then(|activity| activity.confirmed_at);
        // Nothing is confirmed while either node reads the base of a delta from a slow bucket.
        let max_pause = if self.is_encoded {
            STEP_TIMEOUT
        } else {
            ADVANCING_WITHIN
        };
        confirmed_at.is_some_and(|at| at.elapsed() < max_pause)
    }

    /// Returns whether the receiver has confirmed every byte, and has yet to issue its receipt.
    pub(super) fn is_storing(&self) -> bool {
        let activity = self.flow.as_ref().and_then(Flow::activity);
        self.all_sent_at.is_some()
            && activity.is_some_and(|activity| activity.waiting_since.is_none())
    }

    /// Returns how long the receiver has owed a confirmation or its receipt.
    pub(super) fn waited(&self) -> Duration {
        let Some(activity) = self.flow.as_ref().and_then(Flow::activity) else {
            return Duration::ZERO;
        };
        let storing_since = self
            .all_sent_at
            .and(self.all_sent_at.max(activity.confirmed_at));
        let since = activity.waiting_since.or(storing_since);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

pub(super) type TransferWatch = watch::Receiver<Transfer>;

/// Waits until the last chunk has been sent, or the transfer's task has ended.
pub(super) async fn wait_until_all_sent(mut transfer: TransferWatch) {
    let all_sent = |transfer: &Transfer| transfer.all_sent_at.is_some();
    let _ = transfer.wait_for(all_sent).await;
}

/// Streams an upload while it is written, until the completed blob's size is announced.
pub(super) fn follow(
    growing: UploadReader,
    completed: watch::Receiver<Option<LinkedBlob>>,
    transfer: watch::Sender<Transfer>,
) -> ByteStream {
    let start = (growing.progress(), completed, 0u64);
    let bytes = stream::unfold(Some(start), move |offset| {
        let (growing, transfer) = (growing.clone(), transfer.clone());
        async move {
            let (mut progress, mut completed, offset) = offset?;
            let abandoned = || Some((Err(io::Error::other("the upload was abandoned")), None));
            loop {
                let written = match *progress.borrow_and_update() {
                    Progress::Growing { len } | Progress::Done { len } => len,
                    Progress::Failed => return abandoned(),
                };
                if offset < written {
                    let max_len = (written - offset).min(MAX_CHUNK_BYTES as u64) as usize;
                    return match growing.read_at(offset, max_len).await {
                        Ok(chunk) if chunk.is_empty() => abandoned(),
                        Ok(chunk) => {
                            let next = offset + chunk.len() as u64;
                            Some((Ok(chunk), Some((progress, completed, next))))
                        }
                        Err(error) => Some((Err(error), None)),
                    };
                }
                if matches!(&*completed.borrow_and_update(), Some(blob) if blob.size == offset) {
                    return None;
                }
                tokio::select! {
                    changed = progress.changed() => if changed.is_err() { return abandoned() },
                    changed = completed.changed() => if changed.is_err() { return abandoned() },
                    () = tokio::time::sleep(CLIENT_IDLE_TIMEOUT) => {
                        transfer.send_modify(|transfer| transfer.is_paused = true);
                        return Some((Err(io::Error::other("the upload is paused")), None));
                    }
                }
            }
        }
    });
    Box::pin(bytes)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::StreamExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_upload_ends_its_transfers() {
        use crate::blobs::BlobStore;
        use crate::util::telemetry::Metrics;
        let dir = tempfile::tempdir().unwrap();
        let node = crate::model::topology::NodeId(1);
        let store = BlobStore::open(dir.path(), node, Metrics::new()).await;
        let (store, _) = store.unwrap();
        let algorithm = crate::model::oci::Algorithm::Sha256;
        let mut upload = store.staging().create(algorithm).await.unwrap();
        upload.append(Bytes::from_static(b"abc")).await.unwrap();
        upload.flush().await.unwrap();
        let transfer = watch::Sender::new(Transfer::default());
        let end = watch::Sender::new(None);
        let mut bytes = follow(upload.follow(), end.subscribe(), transfer.clone());
        assert_eq!(bytes.next().await.unwrap().unwrap(), "abc");
        assert!(!transfer.borrow().is_paused);
        assert!(bytes.next().await.unwrap().is_err());
        assert!(transfer.borrow().is_paused);
        assert!(bytes.next().await.is_none());
    }
}
