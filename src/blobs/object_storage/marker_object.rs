//! Reads and replaces a bucket's ownership marker.
//!
//! The ownership marker is the object `PREFIX/node`, which names the prefix's owner. The owner
//! renews a lease by rewriting it, and needs that lease to delete objects. A legacy marker, used
//! below cluster version 13, holds only a node ID.

use std::io;

use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

use crate::blobs::disk::files::if_exists;
use crate::blobs::object_storage::bucket::{Bucket, with_timeout};
use crate::blobs::object_storage::connect::REQUEST_TIMEOUT;
use crate::blobs::prefix_owner::marker::Marker;

const MAX_MARKER_BYTES: u64 = 4096;
/// After this many rejections in a row, the store is assumed not to support conditional writes.
const MAX_REJECTED_CONDITIONS: u32 = 3;

impl Bucket {
    pub(super) fn marker_key(&self) -> ObjectPath {
        self.key_for("node".as_ref())
    }

    /// Returns the ownership marker and its version for a conditional write, or `None` if the
    /// prefix has no marker.
    pub(in crate::blobs) async fn read_marker(
        &self,
    ) -> io::Result<Option<(Marker, UpdateVersion)>> {
        let key = self.marker_key();
        let read = async {
            let response = self.objects.get(&key).await?;
            let version = UpdateVersion {
                e_tag: response.meta.e_tag.clone(),
                version: response.meta.version.clone(),
            };
            let marker = if response.meta.size <= MAX_MARKER_BYTES {
                Marker::parse(&response.bytes().await?)
            } else {
                Marker::Unrecognized
            };
            Ok((marker, version))
        };
        let found = if_exists(with_timeout(REQUEST_TIMEOUT, read).await)?;
        if let Some(store) = found.as_ref().and_then(|(marker, _)| marker.store()) {
            self.fence().state().observed_store = Some(store);
        }
        Ok(found)
    }

    /// Replaces the marker `current` with `new`. Returns `false` if another writer came first.
    ///
    /// The result is always read back, because a response may be lost and some stores ignore
    /// conditions.
    pub(in crate::blobs) async fn replace_marker(
        &self,
        current: Option<&(Marker, UpdateVersion)>,
        new: &Marker,
    ) -> io::Result<bool> {
        let key = self.marker_key();
        let read = || async { io::Result::Ok(self.read_marker().await?.map(|(marker, _)| marker)) };
        let mut may_overwrite = true;
        if self.fence().state().rejected_conditions < MAX_REJECTED_CONDITIONS {
            let mode = current.map_or(PutMode::Create, |(_, version)| {
                PutMode::Update(version.clone())
            });
            let put = self
                .objects
                .put_opts(&key, new.encode().into(), mode.into());
            match tokio::time::timeout(REQUEST_TIMEOUT, put).await {
                Ok(Ok(_)) => {
                    self.fence().state().rejected_conditions = 0;
                    return Ok(read().await?.as_ref() == Some(new));
                }
                // The marker exists even if reads claim otherwise.
                Ok(Err(object_store::Error::AlreadyExists { .. })) => may_overwrite = false,
                // Stores reject conditions with many different errors. The plain write reports a
                // real failure.
                Ok(Err(_)) | Err(_) => {}
            }
        }
        let found = read().await?;
        if !may_overwrite || found.as_ref() != current.map(|(marker, _)| marker) {
            return Ok(found.as_ref() == Some(new));
        }
        self.put_bytes(&key, new.encode()).await?;
        {
            let rejected = &mut self.fence().state().rejected_conditions;
            *rejected = rejected.saturating_add(1);
        }
        Ok(read().await?.as_ref() == Some(new))
    }
}
