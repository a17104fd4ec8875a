//! A write-ahead log in segment files, used for the Raft log and the key-value store's journal.
//!
//! sled is not used here because it is slow for append-only data, and can lose synced writes in a
//! power cut (decisions 0012 and 0025 in `docs/development/decisions`).
//!
//! Segments hold consecutive indexes without gaps, and all but the last are fully synced. A
//! truncation is durable before any later append. A failed sync terminates the process.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;

use crate::db::wal::group_commit::{GroupCommit, OnSynced};
use crate::db::wal::segment::Segment;
use crate::db::wal::survey::Survey;
use crate::util::disk_io::may_block;
use crate::util::durability;
use crate::util::locks::RwLocked;

/// Purging deletes whole segments, so this trades wasted space against the number of files.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The name of the log in the message about a failed sync.
const LOG_NAME: &str = "metadata log";

/// A sequence of entries with consecutive indexes, stored in a directory of segment files.
pub struct SegmentedLog {
    dir: PathBuf,
    /// The size at which a new segment starts. This much space is also preallocated for appends.
    segment_bytes: u64,
    retained: Arc<RwLock<Retained>>,
    syncs: GroupCommit,
}

struct Retained {
    /// The index of the first retained entry. The first segment may start earlier.
    from: u64,
    /// In index order. Only the last segment can be empty.
    segments: Vec<Segment>,
    /// A segment that begins before this index gets no more entries.
    closed_before: u64,
}

impl SegmentedLog {
    /// Cleans up and opens a log that has passed [`Survey::check`]. `from` is the index of the first
    /// entry to retain, and `store` is the directory of the store that the log belongs to.
    pub fn open(survey: Survey, from: u64, store: &Path) -> io::Result<SegmentedLog> {
        SegmentedLog::open_with(survey, from, store, SEGMENT_BYTES)
    }

    /// Like [`open`](Self::open), with a custom segment size.
    pub fn open_with(
        survey: Survey,
        from: u64,
        store: &Path,
        segment_bytes: u64,
    ) -> io::Result<SegmentedLog> {
        let dir = survey.dir().to_owned();
        let mut segments = survey.clean_up(from, store)?;
        if let Some(last) = segments.last_mut() {
            last.preallocate(segment_bytes);
        }
        let retained = Arc::new(RwLock::new(Retained {
            from,
            segments,
            closed_before: 0,
        }));
        let synced = retained.clone();
        // Only the last segment needs a sync: `append` syncs a full one before starting the next.
        let syncs = GroupCommit::start(LOG_NAME, move || {
            let last = read(&synced).segments.last().map(|last| last.file.clone());
            last.map_or(Ok(()), |file| file.sync_data())
        })?;
        Ok(SegmentedLog {
            dir,
            segment_bytes,
            retained,
            syncs,
        })
    }

    fn retained(&self) -> RwLockReadGuard<'_, Retained> {
        read(&self.retained)
    }

    fn retained_mut(&self) -> RwLockWriteGuard<'_, Retained> {
        self.retained.write_locked()
    }

    /// Returns the last entry, or `None` if the log is empty.
    pub fn last(&self) -> io::Result<Option<Bytes>> {
        let retained = self.retained();
        let Some(segment) = retained.segments.iter().rfind(|last| !last.is_empty()) else {
            return Ok(None);
        };
        let next_index = segment.next_index();
        Ok(segment.read(next_index - 1, next_index, 0)?.pop())
    }

    /// Restores the files that something else has deleted, because appends to them succeed but do not
    /// survive the process. Returns a file that was shortened or cannot be restored, if any.
    pub fn check_files(&self) -> Option<PathBuf> {
        if !self.retained().segments.iter().any(Segment::is_lost) {
            return None;
        }
        let segments = &mut self.retained_mut().segments;
        let mut lost = segments.iter_mut().filter(|segment| segment.is_lost());
        lost.find_map(|segment| {
            (segment.restore_deleted().is_err() || segment.is_lost())
                .then(|| segment.path().to_owned())
        })
    }

    /// Returns the index of the first stored entry, or 0 if there are no segments.
    pub fn first_index(&self) -> u64 {
        let retained = self.retained();
        retained.segments.first().map_or(0, |segment| segment.first)
    }

    /// Returns the first index of the last segment, or `None` if there is no segment before it.
    pub fn last_segment_start(&self) -> Option<u64> {
        let retained = self.retained();
        Some(retained.segments.get(1..)?.last()?.first)
    }

    /// Adds `segments`, which must end where the log begins.
    pub fn prepend(&self, segments: Vec<Segment>) {
        let mut retained = self.retained_mut();
        retained.from = segments.first().map_or(retained.from, |first| first.first);
        retained.segments.splice(..0, segments);
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the index of the next entry, or `None` if the log is empty and may start anywhere.
    pub fn next_index(&self) -> Option<u64> {
        self.retained().segments.last().map(Segment::next_index)
    }

    /// Returns the total size of the retained entries, including frame headers.
    pub fn bytes(&self) -> u64 {
        let retained = self.retained();
        let segments = retained.segments.iter();
        segments.map(|s| s.bytes_from(retained.from)).sum()
    }

    /// Returns the retained entries in `start..end`, in order, up to about `max_bytes`.
    pub fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Bytes>> {
        let retained = self.retained();
        let segments = &retained.segments;
        let first_retained = segments.first().map(|s| s.first.max(retained.from));
        let start = start.max(first_retained.unwrap_or(start));
        let mut position = segments.partition_point(|segment| segment.next_index() <= start);
        let (mut entries, mut bytes, mut next) = (Vec::new(), 0, start);
        while let Some(segment) = segments.get(position) {
            if next >= end || (bytes >= max_bytes && !entries.is_empty()) {
                break;
            }
            let batch = segment.read(next, end, max_bytes.saturating_sub(bytes))?;
            next += batch.len() as u64;
            bytes += batch.iter().map(Bytes::len).sum::<usize>();
            entries.extend(batch);
            if next < segment.next_index() {
                break;
            }
            position += 1;
        }
        Ok(entries)
    }

    /// Appends `entries` without syncing, and returns the bytes written. `first` is the index of
    /// the first one, and must follow the last stored entry, if there is one.
    pub fn append(&self, first: u64, entries: &[Vec<u8>]) -> io::Result<u64> {
        let Retained {
            segments,
            closed_before,
            ..
        } = &mut *self.retained_mut();
        let next = segments.last().map_or(first, Segment::next_index);
        if first != next {
            let message = format!("cannot append entry {first}: expected entry {next}");
            return Err(io::Error::other(message));
        }
        // On a full disk, keep using the last segment: it has preallocated space.
        let has_free_space = |last: &Segment| {
            !durability::free(&last.file).is_ok_and(|free| free < self.segment_bytes)
        };
        if segments.last().is_none_or(|last| {
            last.len() >= self.segment_bytes && has_free_space(last)
                || last.first < *closed_before && !last.is_empty()
        }) {
            if let Some(previous) = segments.last_mut() {
                previous
                    .truncate(first)
                    .unwrap_or_else(|error| abort_on_sync_error(&error));
            }
            segments.push(Segment::create(&self.dir, first)?);
            self.sync_dir();
        }
        let last = segments.last_mut().expect("a segment was just ensured");
        let written = last.append(entries.iter().map(Vec::as_slice))?;
        last.preallocate(self.segment_bytes);
        Ok(written)
    }

    /// Ends the segment that has the entry `index`, and returns its last index. Returns `None` once
    /// no file has that entry or an earlier one.
    pub fn end_segment_of(&self, index: u64) -> Option<u64> {
        let mut retained = self.retained_mut();
        retained.closed_before = index + 1;
        let mut segments = retained
            .segments
            .iter()
            .filter(|segment| !segment.is_empty());
        Some(
            segments
                .rfind(|segment| segment.first <= index)?
                .next_index()
                - 1,
        )
    }

    /// Calls `done` once all earlier appends are durable. Concurrent calls share one sync.
    pub fn sync_then(&self, done: OnSynced) {
        self.syncs.sync_then(done);
    }

    /// Durably deletes the entries at and after `from`.
    pub fn truncate(&self, from: u64) {
        let mut retained = self.retained_mut();
        truncate_segments(&mut retained.segments, from)
            .unwrap_or_else(|error| abort_on_sync_error(&error));
        self.sync_dir();
        if let Some(last) = retained.segments.last_mut() {
            last.preallocate(self.segment_bytes);
        }
    }

    /// Discards the entries before `from`, and deletes the segments left unused, oldest first.
    pub fn purge(&self, from: u64) -> io::Result<()> {
        let mut retained = self.retained_mut();
        retained.from = from;
        let unused = retained
            .segments
            .partition_point(|segment| segment.next_index() <= from);
        for segment in retained.segments.drain(..unused) {
            segment.remove()?;
        }
        Ok(())
    }

    fn sync_dir(&self) {
        durability::sync_dir(&self.dir).unwrap_or_else(|error| abort_on_sync_error(&error));
    }
}

/// Deletes the entries at and after `from`, starting with the last segment.
fn truncate_segments(segments: &mut Vec<Segment>, from: u64) -> io::Result<()> {
    while let Some(segment) = segments.pop_if(|segment| segment.first >= from) {
        segment.remove()?;
    }
    match segments.last_mut() {
        Some(segment) if segment.next_index() > from => segment.truncate(from),
        _ => Ok(()),
    }
}

/// Locks the segments for reading. A writer holds the lock during its write, which can hang.
fn read(retained: &RwLock<Retained>) -> RwLockReadGuard<'_, Retained> {
    let wait = |_| may_block(|| retained.read_locked());
    retained.try_read().unwrap_or_else(wait)
}

fn abort_on_sync_error(error: &io::Error) -> ! {
    durability::abort_on_sync_failure(LOG_NAME, error)
}
