//! Keeps the blobs that durability does not require from filling the disk.
//!
//! The backfill and the first fill leave some free space, the *headroom*, to pushes and repairs.
//! Each transfer reserves its size first, so that concurrent ones do not count on the same space.

use std::io;
use std::sync::Mutex;

use crate::blobs::BlobStore;
use crate::util::durability::backfill_capacity;
use crate::util::locks::Locked;

/// Admits the transfers that fit on the disk without using its headroom.
#[derive(Default)]
pub(crate) struct Headroom {
    /// The total size of the admitted transfers that are still running.
    reserved_bytes: Mutex<u64>,
}

/// Reserves the space of one transfer until it is dropped.
pub(super) struct Reservation<'a> {
    headroom: &'a Headroom,
    bytes: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        *self.headroom.reserved_bytes.locked() -= self.bytes;
    }
}

impl Headroom {
    /// Reserves space in `blobs` for a blob of `size` bytes. Returns `None` if the blob does not fit.
    pub(super) async fn reserve(
        &self,
        blobs: &BlobStore,
        size: u64,
    ) -> io::Result<Option<Reservation<'_>>> {
        if blobs.location().is_in_bucket() {
            return Ok(self.reserve_within(u64::MAX, size));
        }
        let (total, free) = blobs.measure_disk().await?;
        Ok(self.reserve_within(backfill_capacity(total, free), size))
    }

    fn reserve_within(&self, capacity: u64, size: u64) -> Option<Reservation<'_>> {
        let mut reserved_bytes = self.reserved_bytes.locked();
        if size >= capacity.saturating_sub(*reserved_bytes) {
            return None;
        }
        *reserved_bytes += size;
        Some(Reservation {
            headroom: self,
            bytes: size,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_transfers_do_not_share_free_space() {
        let headroom = Headroom::default();
        let first = headroom.reserve_within(100, 60).unwrap();
        assert!(headroom.reserve_within(100, 60).is_none());
        assert!(headroom.reserve_within(100, 30).is_some());
        drop(first);
        assert!(headroom.reserve_within(100, 60).is_some());
        assert!(headroom.reserve_within(0, 0).is_none());
    }
}
