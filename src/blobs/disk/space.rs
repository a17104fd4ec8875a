//! Checks the free space for uploads. To free more, it evicts the cached data of a bucket, and then asks
//! the registry to reclaim space.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use crate::util::durability;
use crate::util::durability::WriteKind;
use crate::util::volume::Volume;

/// Eviction starts this early, because an upload writes a few batches between two checks.
pub(crate) const HEADROOM_BYTES: u64 = 4 << 20;

/// How long a write waits for the registry to reclaim space.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a write asks the registry to reclaim space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpaceNeed {
    /// The volume lacks space for this many bytes.
    Bytes(u64),
    /// The unfinished pushes under a prefix exceed the limit that follows from its quota.
    PrefixOverLimit,
}

/// A write that waits for the registry to reclaim space. Dropping the request ends the wait.
pub(crate) struct SpaceRequest {
    need: SpaceNeed,
    _done: oneshot::Sender<()>,
}

impl SpaceRequest {
    /// Returns the free space that the write needs on the volume.
    pub fn volume_bytes(&self) -> u64 {
        match self.need {
            SpaceNeed::Bytes(bytes) => bytes,
            SpaceNeed::PrefixOverLimit => 0,
        }
    }

    pub fn is_for_prefix(&self) -> bool {
        self.need == SpaceNeed::PrefixOverLimit
    }
}

/// Tries to free space for the given number of bytes.
type Evict = Box<dyn Fn(u64) -> BoxFuture<'static, ()> + Send + Sync>;

/// Checks free space, and holds the eviction callback that the blob store registers.
#[derive(Clone)]
pub(crate) struct SpaceManager {
    volume: Volume,
    evict: Arc<OnceLock<Evict>>,
    requests: Arc<OnceLock<mpsc::Sender<SpaceRequest>>>,
}

impl SpaceManager {
    pub fn new(volume: &Volume) -> SpaceManager {
        let (volume, evict) = (volume.clone(), Arc::default());
        SpaceManager {
            volume,
            evict,
            requests: Arc::default(),
        }
    }

    pub fn volume(&self) -> &Volume {
        &self.volume
    }

    pub fn set_eviction(&self, evict: Evict) {
        self.evict.get_or_init(|| evict);
    }

    /// Fails with `StorageFull` if, even after eviction, `bytes` more would use the reserve of the
    /// volume of `path`. Also fails if the volume is stalled.
    pub async fn ensure(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let wanted = bytes.saturating_add(HEADROOM_BYTES);
        if self.check(path, wanted).await.is_ok() {
            return Ok(());
        }
        if let Some(evict) = self.evict.get() {
            self.volume.guard(evict(wanted)).await?;
        }
        if self
            .check(path, wanted)
            .await
            .is_err_and(|error| durability::is_full(&error))
        {
            self.reclaim(SpaceNeed::Bytes(wanted)).await;
        }
        self.check(path, bytes).await
    }

    pub fn set_reclaimer(&self, requests: mpsc::Sender<SpaceRequest>) {
        self.requests.get_or_init(|| requests);
    }

    /// Waits for one attempt of the registry to meet `need`. The caller must check the result.
    pub async fn reclaim(&self, need: SpaceNeed) {
        let (done, attempt) = oneshot::channel();
        let request = SpaceRequest { need, _done: done };
        if self
            .requests
            .get()
            .is_some_and(|it| it.try_send(request).is_ok())
        {
            let _ = tokio::time::timeout(RECLAIM_TIMEOUT, attempt).await;
        }
    }

    /// Like [`Self::ensure`], without eviction.
    pub async fn check(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let path = path.to_owned();
        let check = move || durability::check_free_space_for(&path, WriteKind::Blobs, bytes);
        self.volume.guarded_write(check).await
    }
}
