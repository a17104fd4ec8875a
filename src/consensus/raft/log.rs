//! Stores encoded Raft log entries: in segment files, or in memory for the simulation tests.
//!
//! Entries are appended in order and read back unchanged. A crash preserves every synced entry and
//! at most a prefix of the rest. A truncation takes effect before any later append.

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::db::kv::batch::Batch;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::db::wal::files;
use crate::db::wal::group_commit::OnSynced;
use crate::db::wal::survey::Survey;

const DIRECTORY: &str = "log";
const TREE: &str = "raft_log";

/// The storage backend of the Raft log.
pub enum Log {
    Files(files::SegmentedLog),
    Memory(MemoryLog),
}

impl Log {
    /// Verifies the log files of the store in `dir` without changing them.
    pub fn survey(dir: &Path) -> io::Result<Survey> {
        Survey::read(&dir.join(DIRECTORY))
    }

    /// Opens the log that belongs to `kv`, whose files `survey` describes if it is on disk. `from`
    /// is the index of the first entry to retain.
    pub fn open(kv: &Kv, survey: Option<Survey>, from: u64) -> io::Result<Log> {
        Ok(match survey.zip(kv.directory()) {
            Some((survey, dir)) => Log::Files(files::SegmentedLog::open(survey, from, dir)?),
            None => Log::Memory(MemoryLog::open(kv)?),
        })
    }

    /// Returns the last entry, or `None` if the log is empty.
    pub fn last(&self) -> io::Result<Option<Bytes>> {
        match self {
            Log::Files(files) => files.last(),
            Log::Memory(memory) => Ok(memory.tree.last()?.map(|(_, entry)| entry)),
        }
    }

    /// See [`SegmentedLog::check_files`].
    pub fn check_files(&self) -> Option<PathBuf> {
        match self {
            Log::Files(files) => files.check_files(),
            Log::Memory(_) => None,
        }
    }

    /// See [`files::SegmentedLog::end_segment_of`].
    pub fn end_file_of(&self, index: u64) -> Option<u64> {
        match self {
            Log::Files(files) => files.end_segment_of(index),
            Log::Memory(_) => None,
        }
    }

    /// Returns the total size of the retained entries.
    pub fn bytes(&self) -> io::Result<u64> {
        match self {
            Log::Files(files) => Ok(files.bytes()),
            Log::Memory(memory) => memory.bytes(),
        }
    }

    /// Returns the stored entries in `start..end`, in order, up to about `max_bytes`. Returns at
    /// least one entry if the range has any.
    pub fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Bytes>> {
        match self {
            Log::Files(files) => files.read(start, end, max_bytes),
            Log::Memory(memory) => memory.read(start, end, max_bytes),
        }
    }

    /// Appends `entries` without syncing, and returns the bytes written. `first` is the index of
    /// the first one, and must follow the last stored entry.
    pub fn append(&self, first: u64, entries: &[Vec<u8>]) -> io::Result<u64> {
        match self {
            Log::Files(files) => files.append(first, entries),
            Log::Memory(memory) => memory.append(first, entries),
        }
    }

    /// Calls `done` once all earlier appends are durable.
    pub fn sync_then(&self, done: OnSynced) {
        match self {
            Log::Files(files) => files.sync_then(done),
            Log::Memory(memory) => memory.kv.sync_then(done),
        }
    }

    /// Waits until all earlier appends are durable.
    pub async fn sync(&self) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        self.sync_then(Box::new(move |result| drop(done.send(result))));
        synced.await.map_err(io::Error::other)?
    }

    /// Deletes the entries at and after `from`. The deletion takes effect before any later append.
    pub fn truncate(&self, from: u64) -> io::Result<()> {
        match self {
            Log::Files(files) => {
                files.truncate(from);
                Ok(())
            }
            Log::Memory(memory) => memory.delete(Bound::Included(from), Bound::Unbounded),
        }
    }

    /// Discards the entries before `from`. The caller must already have recorded that durably.
    pub fn purge(&self, from: u64) -> io::Result<()> {
        match self {
            Log::Files(files) => files.purge(from),
            Log::Memory(memory) => memory.delete(Bound::Unbounded, Bound::Excluded(from)),
        }
    }
}

/// The simulation's log: a tree in the in-memory store, keyed by big-endian index. A simulated
/// power cut loses the entries that were not synced.
pub struct MemoryLog {
    kv: Kv,
    tree: Tree,
}

impl MemoryLog {
    fn open(kv: &Kv) -> io::Result<MemoryLog> {
        Ok(MemoryLog {
            kv: kv.clone(),
            tree: kv.tree(TREE)?,
        })
    }

    fn bytes(&self) -> io::Result<u64> {
        let entries = self.read(0, u64::MAX, usize::MAX)?;
        Ok(entries.iter().map(|entry| entry.len() as u64).sum())
    }

    /// Returns the entries in `start..end` that fit `max_bytes`, and at least one if there are any.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Bytes>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let (start, end) = (start.to_be_bytes(), end.to_be_bytes());
        let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        for (_, entry) in self.tree.page(range.0, range.1, usize::MAX)? {
            bytes += entry.len();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Appends `entries` from index `first` on without syncing, and returns their total size.
    fn append(&self, first: u64, entries: &[Vec<u8>]) -> io::Result<u64> {
        let mut batch = Batch::default();
        for (index, entry) in (first..).zip(entries) {
            batch.put(index.to_be_bytes(), entry.clone());
        }
        self.tree.apply(batch)?;
        Ok(entries.iter().map(|entry| entry.len() as u64).sum())
    }

    fn delete(&self, from: Bound<u64>, to: Bound<u64>) -> io::Result<()> {
        let (from, to) = (from.map(u64::to_be_bytes), to.map(u64::to_be_bytes));
        let from = from.as_ref().map(<[u8; 8]>::as_slice);
        let to = to.as_ref().map(<[u8; 8]>::as_slice);
        let mut batch = Batch::default();
        for (key, _) in self.tree.page(from, to, usize::MAX)? {
            batch.delete(key);
        }
        self.tree.apply(batch)
    }
}
