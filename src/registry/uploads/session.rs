//! One upload session: its staging file, its state, and the lock that admits one request at a time.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::blobs::Upload;
use crate::model::oci::{Algorithm, Digest, RepositoryName};
use crate::model::space::UploadOwner;
use crate::registry::error::Error;
use crate::registry::push::outgoing::UploadTransfers;
use crate::registry::uploads::known::KnownLayer;
use crate::util::locks::Locked;

pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const MAX_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// A request that receives no data for this long yields to a waiting one, which most likely comes
/// from the same client after a broken connection.
const PREEMPT_AFTER: Duration = Duration::from_secs(5);

/// The longest pause that is expected between two requests of an upload.
const NEXT_REQUEST_WITHIN: Duration = Duration::from_secs(2);

/// The result of a completed upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Completed {
    pub digest: Digest,
    pub size: u64,
}

/// The result of looking up a session ID.
pub(crate) enum SessionLookup {
    Live(Arc<Session>),
    Completed(Completed),
}

/// A resumable upload that has not ended.
pub(crate) struct Session {
    pub id: String,
    /// The name of the staging file.
    pub file: String,
    pub algorithm: Algorithm,
    pub owner: UploadOwner,
    /// Whether the last request with data failed. Most clients then start another upload.
    pub is_interrupted: AtomicBool,
    /// The client's address. `None` if it is unknown, as it is after a restart.
    pub(super) client: Option<IpAddr>,
    /// The client's account, likewise.
    pub(super) account: Option<String>,
    pub(super) started_at: Instant,
    last_used: Mutex<Instant>,
    pub(super) state: Arc<tokio::sync::Mutex<State>>,
    /// The number of requests that are waiting for the lock.
    waiting: AtomicUsize,
    /// The bytes received so far, including those of the running request.
    pub length: AtomicU64,
    /// Whether the client queried the offset during the running request.
    pub is_offset_known: AtomicBool,
    /// Whether the session's record is known to be durable.
    pub is_record_synced: AtomicBool,
}

/// The state of a session's staging file.
pub(crate) enum State {
    Open(Box<OpenUpload>),
    /// The file is closed, and is reopened by the next request.
    Parked,
    Ended,
}

/// The open staging file of an upload, and the transfers that replicate it.
pub(crate) struct OpenUpload {
    pub upload: Upload,
    pub transfers: UploadTransfers,
    /// The known layers that match the data so far. The transfers start once there are none.
    pub known: Vec<KnownLayer>,
    /// The start of a failed request without a declared offset. Unless the client queries the
    /// offset, its retry resends that request, so the file is truncated to this length.
    pub interrupted_at: Option<u64>,
    /// The declared offset of a failed request. A chunk that declares it again replaces its data.
    pub interrupted_chunk: Option<u64>,
}

impl OpenUpload {
    pub fn new(repository: &RepositoryName, upload: Upload) -> Box<OpenUpload> {
        let transfers = UploadTransfers::new(repository, upload.follow());
        Box::new(OpenUpload {
            upload,
            transfers,
            known: Vec::new(),
            interrupted_at: None,
            interrupted_chunk: None,
        })
    }

    /// Returns whether the upload may still be a known layer if `bytes` follow.
    pub fn remains_known(&mut self, bytes: &[u8]) -> bool {
        let offset = self.upload.len();
        self.known.retain(|layer| layer.matches(offset, bytes));
        !self.known.is_empty()
    }

    /// Appends data, and waits if the transfers are too far behind.
    pub async fn append(&mut self, bytes: Bytes) -> Result<(), Error> {
        let len = bytes.len() as u64;
        self.upload.append(bytes).await?;
        self.transfers.throttle(len).await;
        Ok(())
    }
}

impl Session {
    pub(super) fn new(id: String, file: String, algorithm: Algorithm, state: State) -> Session {
        let now = Instant::now();
        Session {
            id,
            file,
            algorithm,
            owner: UploadOwner::default(),
            is_interrupted: AtomicBool::new(false),
            client: None,
            account: None,
            started_at: now,
            last_used: Mutex::new(now),
            state: Arc::new(tokio::sync::Mutex::new(state)),
            waiting: AtomicUsize::new(0),
            length: AtomicU64::new(0),
            is_offset_known: AtomicBool::new(false),
            is_record_synced: AtomicBool::new(false),
        }
    }

    pub(super) fn touch(&self) {
        *self.last_used.locked() = Instant::now();
    }

    /// Returns whether a request is running, or the next one is likely to arrive at any moment.
    pub(super) fn is_active(&self) -> bool {
        let last_used = *self.last_used.locked();
        // A request that holds or awaits the lock has a reference to it.
        Arc::strong_count(&self.state) > 1 || last_used.elapsed() < NEXT_REQUEST_WITHIN
    }

    pub(super) fn idle_time(&self) -> Duration {
        self.last_used.locked().elapsed()
    }

    pub(super) fn is_expired(&self) -> bool {
        self.idle_time() >= IDLE_TIMEOUT || self.started_at.elapsed() >= MAX_LIFETIME
    }

    /// Locks the session, waiting for any running request.
    pub async fn lock(&self) -> OwnedMutexGuard<State> {
        struct Waiting<'a>(&'a AtomicUsize);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        self.state.clone().lock_owned().await
    }

    /// Locks the session, or returns `None` if a request is running.
    pub fn try_lock(&self) -> Option<OwnedMutexGuard<State>> {
        self.state.clone().try_lock_owned().ok()
    }

    /// Completes when another request wants the lock. The lock's holder races this against reading
    /// its body, so that a silent client is preempted.
    pub async fn wait_for_preemption(&self) {
        loop {
            tokio::time::sleep(PREEMPT_AFTER).await;
            if self.waiting.load(Ordering::Relaxed) > 0 {
                return;
            }
        }
    }
}
