//! Protects data on disk against failed syncs and full volumes.
//!
//! A failed fsync aborts the process (D9). The kernel reports the error once and drops the dirty
//! pages, so a retry would falsely succeed. A restart verifies the data on disk.
//!
//! A reserve of free space ensures that a filling disk rejects pushes before it blocks the Raft log
//! (A14). Pushes to other regions still add metadata, so the metadata store also preallocates space
//! in its own files, where other writers cannot consume it.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::util::locks::Locked;
use crate::util::log_writer;

/// The most free space that manifest writes must leave, so that deletes can still run. It comes on
/// top of the space for the next snapshot. Blob writes must leave twice as much, so they are rejected
/// first.
const MAX_RESERVE_BYTES: u64 = 256 << 20;
/// Limits the reserve of a small volume to its size divided by this number.
const RESERVE_DIVISOR: u64 = 20;
/// The most free space that the backfill leaves on top of the reserve. It is half of the space that
/// cache eviction keeps free, so that cached copies make way for replicas.
const MAX_HEADROOM_BYTES: u64 = 10 << 30;
const MAX_RESERVE_INODES: u64 = 1000;
const OPEN_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Five minutes, in which idle and stalled connections time out.
const MAX_OPEN_ATTEMPTS: u32 = 30_000;

/// The test override that replaces the reserve.
static RESERVE_OVERRIDE_BYTES: OnceLock<u64> = OnceLock::new();

/// The file system ID of the metadata volume, and the bytes that its next snapshot needs.
static SNAPSHOT_RESERVATION: Mutex<(u64, u64)> = Mutex::new((0, 0));

/// The kind of data to be written, which determines how much space must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    Blobs,
    Manifests,
}

/// Returns the total and free bytes of the volume that contains `path`. The space for the next
/// metadata snapshot is not free, so that nothing else uses it.
pub fn volume_space(path: &Path) -> io::Result<(u64, u64)> {
    let stat = rustix::fs::statvfs(path)?;
    let (volume, bytes) = *SNAPSHOT_RESERVATION.locked();
    let reserved = if volume == stat.f_fsid { bytes } else { 0 };
    let free = (stat.f_bavail * stat.f_frsize).saturating_sub(reserved);
    // No space can be used without inodes. A file system without a limit reports a total of 0.
    let has_inodes = stat.f_favail >= MAX_RESERVE_INODES.min(stat.f_files / RESERVE_DIVISOR);
    Ok((
        stat.f_blocks * stat.f_frsize,
        if has_inodes { free } else { 0 },
    ))
}

/// Returns the percentage of free inodes on the volume of `path`, if their number is limited.
pub(crate) fn free_inode_percent(path: &Path) -> io::Result<Option<u64>> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_favail.checked_div(stat.f_files.div_ceil(100)))
}

/// Reserves `bytes` on the volume of `dir` for the next metadata snapshot, in place of the previous
/// reservation. Returns the volume's total bytes, and its free bytes including the reserved ones.
pub(crate) fn reserve_for_snapshot(dir: &Path, bytes: u64) -> io::Result<(u64, u64)> {
    let stat = rustix::fs::statvfs(dir)?;
    *SNAPSHOT_RESERVATION.locked() = (stat.f_fsid, bytes);
    Ok((stat.f_blocks * stat.f_frsize, stat.f_bavail * stat.f_frsize))
}

/// Returns the free bytes of the volume that contains `file`.
pub fn free(file: &File) -> io::Result<u64> {
    let stat = rustix::fs::fstatvfs(file)?;
    Ok(stat.f_bavail * stat.f_frsize)
}

/// Returns whether a write failed because the disk is full or a disk quota is exhausted.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Fails with `StorageFull` if the volume of `path` has less free space than its reserve.
pub(crate) fn check_free_space(path: &Path, kind: WriteKind) -> io::Result<()> {
    check_free_space_for(path, kind, 0)
}

/// Fails with `StorageFull` if writing `bytes` more bytes would cut into the reserve.
pub(crate) fn check_free_space_for(path: &Path, kind: WriteKind, bytes: u64) -> io::Result<()> {
    check_space(volume_space(path)?, kind, bytes)
}

/// Like [`check_free_space_for`], given the volume's total and free bytes.
pub(crate) fn check_space(
    (total, free): (u64, u64),
    kind: WriteKind,
    bytes: u64,
) -> io::Result<()> {
    if free >= required_free_bytes(reserve(total), kind).saturating_add(bytes) {
        Ok(())
    } else {
        Err(io::ErrorKind::StorageFull.into())
    }
}

/// Preallocates `bytes` bytes at `offset` without changing the file's length.
///
/// Best effort: if the disk is full or the file system lacks support, space is allocated on write.
pub(crate) fn preallocate(file: &File, offset: u64, bytes: u64) {
    let _ = fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes);
}

/// Syncs `dir`, making the creation, renaming and removal of its entries durable.
///
/// Every directory sync goes through this function. The caller decides whether to return a failure
/// or to abort with [`abort_on_sync_failure`].
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    retry_without_descriptors(|| File::open(dir))?.sync_all()
}

/// Repeats `open` while the process has no file descriptor left, which says nothing about the disk
/// and usually ends when a connection closes. Blocks.
fn retry_without_descriptors(mut open: impl FnMut() -> io::Result<File>) -> io::Result<File> {
    for _ in 1..MAX_OPEN_ATTEMPTS {
        match open() {
            Err(error)
                if matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::MFILE | Errno::NFILE)
                ) =>
            {
                #[allow(
                    clippy::disallowed_methods,
                    reason = "nothing signals a free descriptor"
                )]
                std::thread::sleep(OPEN_RETRY_INTERVAL);
            }
            result => return result,
        }
    }
    open()
}

/// Syncs the directory that contains `path`, making its entry durable. Accepts a bare file name.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    sync_dir(&path.with_file_name("."))
}

/// Returns whether a volume with `total` and `free` bytes is too full to accept blobs.
pub(crate) fn is_too_full_for_blobs(total: u64, free: u64) -> bool {
    free < blob_reserve(total)
}

/// Returns how many bytes of replicas that durability does not require fit on a volume with `total`
/// and `free` bytes. The rest is left for pushes and repairs.
pub(crate) fn backfill_capacity(total: u64, free: u64) -> u64 {
    let headroom = MAX_HEADROOM_BYTES.min(total / RESERVE_DIVISOR);
    free.saturating_sub(blob_reserve(total).saturating_add(headroom))
}

/// Returns whether a volume with `total` and `free` bytes is too full to accept manifests.
pub(crate) fn is_too_full_for_manifests(total: u64, free: u64) -> bool {
    free < required_free_bytes(reserve(total), WriteKind::Manifests)
}

/// Returns the number of bytes that blobs must leave free on a volume of `total` bytes.
pub(crate) fn blob_reserve(total: u64) -> u64 {
    required_free_bytes(reserve(total), WriteKind::Blobs)
}

/// Replaces the reserve for the whole process. Only the first call has an effect.
pub(super) fn set_reserve(bytes: u64) {
    let _ = RESERVE_OVERRIDE_BYTES.set(bytes);
}

fn reserve(total: u64) -> u64 {
    let default = MAX_RESERVE_BYTES.min(total / RESERVE_DIVISOR);
    RESERVE_OVERRIDE_BYTES.get().copied().unwrap_or(default)
}

fn required_free_bytes(reserve: u64, kind: WriteKind) -> u64 {
    match kind {
        WriteKind::Blobs => reserve.saturating_mul(2),
        WriteKind::Manifests => reserve,
    }
}

/// Logs a failed sync of `what` and aborts the process.
pub(crate) fn abort_on_sync_failure(what: &str, error: &io::Error) -> ! {
    tracing::error!(
        %what,
        %error,
        "failed to sync to disk; aborting because written data may be lost; check the disk, then restart the node"
    );
    log_writer::abort()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_waits_for_a_file_descriptor_but_not_for_a_failing_disk() {
        for (errno, is_opened) in [(Errno::MFILE, true), (Errno::IO, false)] {
            let mut errors = [errno; 2].into_iter();
            let open = || {
                errors
                    .next()
                    .map_or_else(|| File::open("/"), |it| Err(it.into()))
            };
            assert_eq!(retry_without_descriptors(open).is_ok(), is_opened);
        }
    }

    #[test]
    fn reserve_depends_on_volume_size_and_write_kind() {
        assert_eq!(reserve(1 << 40), MAX_RESERVE_BYTES);
        assert_eq!(reserve(1 << 30), (1 << 30) / 20);
        let reserve = reserve(1 << 40);
        assert!(
            required_free_bytes(reserve, WriteKind::Blobs)
                > required_free_bytes(reserve, WriteKind::Manifests)
        );
        check_free_space(Path::new("/"), WriteKind::Manifests).unwrap();
        assert!(check_free_space_for(Path::new("/"), WriteKind::Manifests, u64::MAX).is_err());
        assert!(check_free_space(Path::new("/no/such/place"), WriteKind::Blobs).is_err());
    }
}
