//! Reserves space on the metadata volume for the next snapshot.
//!
//! Only a snapshot frees the space of the log and of deleted images, so pushes are rejected while it
//! still fits. If the disk fills up anyway, the snapshot is deleted and the log is retained.

use std::io;

use crate::consensus::error::Error;
use crate::consensus::state_machine::store::StateStore;
use crate::util::durability;
use crate::util::durability::WriteKind;

/// The most space for the log to grow while the snapshot is written.
const LOG_HEADROOM_BYTES: u64 = 32 << 20;
/// The sidecar has at most the size of the snapshot divided by this number, plus one parity record.
const SIDECAR_DIVISOR: u64 = 16;
const MIN_SIDECAR_BYTES: u64 = 256 << 10;

/// Updates the reservation, and returns the bytes that the snapshot needs and the volume's total
/// and free bytes.
fn reserve(store: &StateStore) -> io::Result<(u64, (u64, u64))> {
    let bytes = store.unwritten_bytes();
    let needed =
        bytes + bytes / SIDECAR_DIVISOR + MIN_SIDECAR_BYTES + (bytes / 4).min(LOG_HEADROOM_BYTES);
    Ok((
        needed,
        durability::reserve_for_snapshot(store.snapshots(), needed)?,
    ))
}

/// Updates the reservation, and fails if the rest of the volume is too full for `kind`.
pub fn check_space_for(store: &StateStore, kind: WriteKind) -> io::Result<()> {
    let (needed, space) = reserve(store)?;
    durability::check_space(space, kind, needed)
}

/// Fails with [`Error::NoRoom`] unless the next snapshot fits.
pub fn check_free_space(store: &StateStore) -> Result<(), Error> {
    match reserve(store)? {
        (needed, (_, free)) if free < needed => Err(Error::NoRoom { needed, free }),
        _ => Ok(()),
    }
}
