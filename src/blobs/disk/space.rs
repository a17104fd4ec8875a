//! Checks the free space for uploads. If the volume caches a bucket, cached data is evicted to free
//! more.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;

use crate::util::durability;
use crate::util::durability::WriteKind;
use crate::util::volume::Volume;

/// Eviction starts this early, because an upload writes a few batches between two checks.
pub(in crate::blobs) const HEADROOM_BYTES: u64 = 4 << 20;

/// Tries to free space for the given number of bytes.
type Evict = Box<dyn Fn(u64) -> BoxFuture<'static, ()> + Send + Sync>;

/// Checks free space, and holds the eviction callback that the blob store registers.
#[derive(Clone)]
pub(in crate::blobs) struct SpaceManager {
    volume: Volume,
    evict: Arc<OnceLock<Evict>>,
}

impl SpaceManager {
    pub fn new(volume: &Volume) -> SpaceManager {
        let (volume, evict) = (volume.clone(), Arc::default());
        SpaceManager { volume, evict }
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
        self.check(path, bytes).await
    }

    /// Like [`Self::ensure`], without eviction.
    pub async fn check(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let path = path.to_owned();
        let check = move || durability::check_free_space_for(&path, WriteKind::Blobs, bytes);
        self.volume.guarded_write(check).await
    }
}
