//! The local journal: a write-ahead log for the data that only this node has, such as its identity,
//! its Raft vote and its upload sessions. The corresponding sled trees are only an index of the
//! journal, and can be rebuilt from it.
//!
//! Invariants:
//!
//! - Every write is appended to the journal before it is applied to its tree, in the same order.
//! - The journal contains every pair of the journaled trees.
//! - A new journal is renamed into place only when it is complete.
//! - A journal that lacks synced entries is rejected, because a node must not forget its vote or
//!   its identity.
//! - A hung disk fails a request's write, and does not block its thread indefinitely.

use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::db::decode::{decode, invalid};
use crate::db::kv::batch::{Batch, Pair};
use crate::db::kv::engine;
use crate::db::kv::error::OpenError;
use crate::db::wal::acknowledged::{AcknowledgedFile, Epoch};
use crate::db::wal::files;
use crate::db::wal::files::SegmentedLog;
use crate::db::wal::group_commit::OnSynced;
use crate::model::proto::state::v1 as pb;
use crate::util::disk_io::WriterThread;
use crate::util::durability;

/// The names of the journaled trees.
pub const JOURNALED_TREES: [&str; 2] = ["raft_meta", "local"];
/// The journal's directory within the store.
const DIRECTORY: &str = "notes";
/// Holds a journal that is being created or deleted.
const TEMP_DIRECTORY: &str = "notes.part";
const PAIRS_PER_ENTRY: usize = 200;
const MAX_READ_BYTES: usize = 2 << 20;
/// The minimum number of bytes that are appended between two compactions.
const MIN_COMPACTION_BYTES: u64 = 16 << 20;
/// A write, which needs no sync, fails after this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);

/// The journal's segment files and write position.
pub struct Journal {
    files: SegmentedLog,
    /// Records the last synced entry, so that a truncated journal can be detected.
    synced: Arc<AcknowledgedFile>,
    /// The index of the next entry. Changed only under `writer`, which a hung write can hold.
    next_index: AtomicU64,
    writer: Mutex<Writer>,
    thread: WriterThread,
}

struct Writer {
    /// The size of the last checkpoint, which is a copy of all pairs in the journal.
    checkpoint_bytes: u64,
    /// The number of bytes appended since the last checkpoint.
    bytes_since_checkpoint: u64,
}

/// A tree whose writes go to the journal first.
#[derive(Clone)]
pub struct Tree {
    pub name: &'static str,
    pub inner: engine::Tree,
    pub journal: Arc<Journal>,
}

impl Tree {
    /// Journals a batch and then applies it. The engine writes each key separately, so a crash may
    /// leave only part of the batch there. A batch that fails with `Stalled` may be applied later.
    pub fn apply(&self, batch: Batch) -> io::Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let writes = batch.writes.iter();
        let writes = writes.map(|(key, write)| (key.as_slice(), write.value.clone()));
        let entry = encode(self.name, writes);
        let (journal, inner) = (self.journal.clone(), self.inner.clone());
        self.journal.thread.run(move || {
            let mut writer = journal.writer();
            journal.append(&mut writer, entry)?;
            inner.apply(&batch.into())
        })
    }
}

/// Encodes writes as a journal entry. Each key is prefixed with the tree's name and a zero byte.
fn encode(tree: &str, writes: impl Iterator<Item = (impl AsRef<[u8]>, Option<Bytes>)>) -> Vec<u8> {
    let writes = writes.map(|(key, value)| pb::StoredWrite {
        key: [tree.as_bytes(), &[0], key.as_ref()].concat().into(),
        value,
    });
    let writes = writes.collect();
    pb::StoredWrites { writes }.encode_to_vec()
}

/// Returns whether the store directory contains a journal.
pub fn exists(store: &Path) -> bool {
    store.join(DIRECTORY).exists()
}

fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl Journal {
    /// Opens the journal of the store in directory `store`.
    pub fn open(store: &Path) -> Result<Journal, OpenError> {
        Journal::open_dir(store, &store.join(DIRECTORY))
    }

    fn open_dir(store: &Path, dir: &Path) -> Result<Journal, OpenError> {
        let io_error = |source| OpenError::io(store, source);
        let files = SegmentedLog::open_all(dir).map_err(|error| match error {
            files::OpenError::Damaged { what } => OpenError::damaged(store, what),
            files::OpenError::Io(source) => io_error(source),
        })?;
        let synced = AcknowledgedFile::open(Some(dir)).map_err(io_error)?;
        let (next, last_synced) = (files.next_index().unwrap_or(1), synced.get().last_index);
        if last_synced >= next {
            let reason = format!(
                "the local journal ends before entry {next}, but entry {last_synced} was synced"
            );
            return Err(OpenError::damaged(store, reason));
        }
        let writer = Writer {
            checkpoint_bytes: 0,
            bytes_since_checkpoint: files.bytes(),
        };
        Ok(Journal {
            files,
            synced: Arc::new(synced),
            next_index: AtomicU64::new(next),
            writer: Mutex::new(writer),
            thread: WriterThread::start("local journal", WRITE_TIMEOUT).map_err(io_error)?,
        })
    }

    /// Creates a journal from the current content of `trees`, replacing any existing one.
    pub fn create(
        store: &Path,
        trees: &[(&'static str, engine::Tree)],
    ) -> Result<Journal, OpenError> {
        let io_error = |source| OpenError::io(store, source);
        let (temp_dir, dir) = (store.join(TEMP_DIRECTORY), store.join(DIRECTORY));
        remove_dir_if_exists(&temp_dir).map_err(io_error)?;
        if dir.exists() {
            std::fs::rename(&dir, &temp_dir).map_err(io_error)?;
            durability::sync_dir(store).map_err(io_error)?;
            remove_dir_if_exists(&temp_dir).map_err(io_error)?;
        }
        let journal = Journal::open_dir(store, &temp_dir)?;
        journal
            .write_checkpoint(trees)
            .and_then(|()| journal.sync())
            .map_err(io_error)?;
        drop(journal);
        std::fs::rename(&temp_dir, dir).map_err(io_error)?;
        durability::sync_dir(store).map_err(io_error)?;
        Journal::open(store)
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().expect("no panic while held")
    }

    fn next_index(&self) -> u64 {
        self.next_index.load(Ordering::Acquire)
    }

    fn append(&self, writer: &mut Writer, entry: Vec<u8>) -> io::Result<()> {
        writer.bytes_since_checkpoint += self.files.append(self.next_index(), &[entry])?;
        self.next_index.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Calls `visit` for each write in order, with the tree's name, the key and the new value
    /// (`None` for a delete).
    pub fn replay(
        &self,
        mut visit: impl FnMut(&str, &[u8], Option<Bytes>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut from = 0;
        let end = self.next_index();
        while from < end {
            from = from.max(self.files.first_index());
            let entries = self.files.read(from, end, MAX_READ_BYTES)?;
            if entries.is_empty() {
                return Err(invalid("local journal entries are missing"));
            }
            from += entries.len() as u64;
            for entry in &entries {
                for write in decode::<pb::StoredWrites>("notes", entry)?.writes {
                    let Some(split) = write.key.iter().position(|byte| *byte == 0) else {
                        return Err(invalid("a local journal entry has no tree name"));
                    };
                    let tree = std::str::from_utf8(&write.key[..split]).map_err(invalid)?;
                    visit(tree, &write.key[split + 1..], write.value)?;
                }
            }
        }
        Ok(())
    }

    /// Calls `done` once all earlier writes are durable.
    pub fn sync_then(&self, done: OnSynced) {
        let last = self.next_index().saturating_sub(1);
        // The journal is never truncated, so its epoch never changes.
        let (synced, epoch) = (self.synced.clone(), Epoch::default());
        self.files.sync_then(Box::new(move |result| {
            if result.is_ok() {
                synced.raise(epoch, last, 0);
            }
            done(result);
        }));
    }

    /// Blocks until all earlier writes are durable.
    fn sync(&self) -> io::Result<()> {
        let (done, synced) = mpsc::sync_channel(1);
        self.sync_then(Box::new(move |result| drop(done.send(result))));
        synced.recv().map_err(io::Error::other)?
    }

    /// If most of the journal is obsolete, writes a checkpoint and deletes the segments before it.
    pub fn compact(&self, trees: &[(&'static str, engine::Tree)]) -> io::Result<()> {
        let from = {
            let writer = self.writer();
            if writer.bytes_since_checkpoint < MIN_COMPACTION_BYTES.max(2 * writer.checkpoint_bytes)
            {
                return Ok(());
            }
            self.next_index()
        };
        self.write_checkpoint(trees)?;
        self.sync()?;
        self.files.purge(from)
    }

    /// Appends a checkpoint: the current value of every key in `trees`.
    fn write_checkpoint(&self, trees: &[(&'static str, engine::Tree)]) -> io::Result<()> {
        let mut checkpoint_bytes = 0;
        for (name, tree) in trees {
            let mut after: Option<Bytes> = None;
            loop {
                // Block other writers from the read to the append. Otherwise an old value could be
                // journaled after a newer one.
                let mut writer = self.writer();
                let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let page: Vec<Pair> = tree.page(from, Bound::Unbounded, PAIRS_PER_ENTRY)?;
                let Some((last, _)) = page.last() else {
                    break;
                };
                after = Some(last.clone());
                let writes = page.into_iter().map(|(key, value)| (key, Some(value)));
                let entry = encode(name, writes);
                checkpoint_bytes += entry.len() as u64;
                self.append(&mut writer, entry)?;
            }
        }
        let mut writer = self.writer();
        if self.next_index() == 1
            && let Some((name, _)) = trees.first()
        {
            // `replay` treats an empty journal as lost, so start it by deleting an unused key.
            let entry = encode(name, std::iter::once(("journal-start", None)));
            self.append(&mut writer, entry)?;
        }
        (writer.checkpoint_bytes, writer.bytes_since_checkpoint) = (checkpoint_bytes, 0);
        Ok(())
    }
}
