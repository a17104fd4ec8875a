//! The local journal: a write-ahead log for the data that only this node has, such as its identity,
//! its Raft vote and its upload sessions. The corresponding sled trees are only an index of the
//! journal, and can be rebuilt from it.
//!
//! Invariants:
//!
//! - Every write is appended to the journal before it is applied to its tree, in the same order.
//! - The journal contains every pair of the journaled trees.
//! - A shard of per-blob records is loaded before any of its keys is read or written, and all
//!   shards are loaded before a compaction.
//! - The segments that the start skipped are read before any shard is loaded.
//! - A new journal is renamed into place only when it is complete.
//! - A journal that lacks synced entries is rejected, because a node must not forget its vote or
//!   its identity.
//! - A hung disk fails a request's write, and does not block its thread indefinitely.

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::db::decode::{decode, invalid};
use crate::db::kv::batch::{Batch, MergedWrites, Pair, Write};
use crate::db::kv::engine;
use crate::db::kv::error::OpenError;
use crate::db::kv::scan::{KeyRange, scan_tree};
use crate::db::kv::summary;
use crate::db::kv::unloaded::{
    SHARDED_TREE, ShardCollector, Unloaded, reaches_shards, shard_of, unsharded_ranges,
};
use crate::db::set_aside;
use crate::db::wal::acknowledged::{AcknowledgedFile, Epoch};
use crate::db::wal::files::SegmentedLog;
use crate::db::wal::group_commit::OnSynced;
use crate::db::wal::segment;
use crate::db::wal::survey::Survey;
use crate::model::proto::state::v1 as pb;
use crate::util::disk_io::{Waiters, WriterThread};
use crate::util::durability;
use crate::util::locks::Locked;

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
/// A summary is postponed to the next segment if it would have more pairs.
const MAX_SUMMARY_PAIRS: usize = 20_000;
/// A stop leaves the index incomplete instead of reading more entries.
const MAX_READS_AT_CLOSE: usize = 10_000;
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
    /// The shards that the index must not serve yet. Never locked during disk access.
    unloaded: Mutex<Unloaded>,
    /// The first index of each segment that the start skipped. Corrupt ones stay listed until a
    /// compaction replaces them.
    skipped: Mutex<Vec<u64>>,
    /// Whether `unloaded` is still incomplete, because the skipped segments have not been read.
    has_unread_segments: AtomicBool,
    skipped_waiters: Waiters,
    /// Whether the index is believed to contain the unloaded shards already.
    is_index_complete: AtomicBool,
    /// Ends compactions and scans, which would keep the index open.
    is_closing: AtomicBool,
}

struct Writer {
    /// The size of the last checkpoint, which is a copy of all pairs in the journal.
    checkpoint_bytes: u64,
    /// The number of bytes appended since the last checkpoint.
    bytes_since_checkpoint: u64,
    /// The index at which a summary was last written or postponed.
    summarized_at: u64,
}

/// A tree whose writes go to the journal first.
#[derive(Clone)]
pub struct Tree {
    pub name: &'static str,
    pub inner: engine::Tree,
    pub journal: Arc<Journal>,
}

impl Tree {
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        if let Some(shard) = shard_of(self.name, key) {
            self.load(shard)?;
        }
        self.inner.get(key)
    }

    /// Returns up to `limit` pairs of a range, and loads only the shards that it reaches.
    pub fn page(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Pair>> {
        self.journal.check_open()?;
        let (mut range, mut page) = (KeyRange::new(from, to), Vec::<Pair>::new());
        if reaches_shards(self.name, &range) {
            self.journal.locate_shards()?;
        }
        while page.len() < limit {
            let (from, to) = range.bounds();
            match self.first_unloaded(&range) {
                Some(shard) if shard > range.start => {
                    let to = Bound::Excluded(shard.as_slice());
                    page.extend(self.inner.page(from, to, limit - page.len())?);
                    range.start = shard;
                }
                Some(shard) => self.load(&shard)?,
                None => {
                    page.extend(self.inner.page(from, to, limit - page.len())?);
                    break;
                }
            }
        }
        Ok(page)
    }

    pub fn last(&self) -> io::Result<Option<Pair>> {
        self.load_shards(usize::MAX)?;
        self.inner.last()
    }

    fn first_unloaded(&self, range: &KeyRange) -> Option<Vec<u8>> {
        if self.name != SHARDED_TREE {
            return None;
        }
        self.journal.unloaded().first_in(range)
    }

    /// Loads `shard` unless it is loaded already. Fails like a write if the disk hangs.
    fn load(&self, shard: &[u8]) -> io::Result<()> {
        self.journal.locate_shards()?;
        if !self.journal.unloaded().contains(shard) {
            return Ok(());
        }
        self.journal.check_open()?;
        let (journal, inner, shard) = (self.journal.clone(), self.inner.clone(), shard.to_vec());
        self.journal
            .thread
            .run(move || journal.load_shard(&journal.writer(), &inner, &shard))
    }

    /// Loads up to `limit` shards.
    pub(super) fn load_shards(&self, limit: usize) -> io::Result<()> {
        if self.name == SHARDED_TREE {
            self.journal.locate_shards()?;
        }
        let shards = std::iter::from_fn(|| self.first_unloaded(&KeyRange::default()));
        shards.take(limit).try_for_each(|shard| self.load(&shard))
    }

    /// Completes the index if that is quick, and returns whether it is complete. Only then may it be
    /// marked as closed cleanly, because a corrupt journal is recreated from it. This call blocks.
    pub(super) fn close(&self) -> io::Result<bool> {
        let journal = &self.journal;
        journal.is_closing.store(true, Ordering::Release);
        if journal.is_index_complete.load(Ordering::Acquire) {
            return Ok(true);
        }
        if journal.has_unread_segments() || journal.unloaded().entry_count() > MAX_READS_AT_CLOSE {
            return Ok(false);
        }
        while let Some(shard) = self.first_unloaded(&KeyRange::default()) {
            journal.load_shard(&journal.writer(), &self.inner, &shard)?;
        }
        Ok(true)
    }

    /// Journals a batch and then applies it. The engine writes each key separately, so a crash may
    /// leave only part of the batch there. A batch that fails with `Stalled` may be applied later.
    pub fn apply(&self, batch: Batch) -> io::Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        if batch
            .writes
            .iter()
            .any(|(key, _)| shard_of(self.name, key).is_some())
        {
            self.journal.locate_shards()?;
        }
        let writes = batch.writes.iter();
        let writes = writes.map(|(key, write)| (key.as_slice(), write.value.clone()));
        let entry = encode(self.name, writes);
        let (name, journal, inner) = (self.name, self.journal.clone(), self.inner.clone());
        self.journal.thread.run(move || {
            let mut writer = journal.writer();
            let keys = batch.writes.iter().map(|(key, _)| key);
            for shard in keys.filter_map(|key| shard_of(name, key)) {
                journal.load_shard(&writer, &inner, shard)?;
            }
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

/// Returns the start of every summary: the deletion of an unused key.
fn summary_marker() -> Vec<u8> {
    encode(SHARDED_TREE, std::iter::once(("journal-summary", None)))
}

/// Calls `visit` for each write of an entry, with the tree's name, the key and the new value.
fn visit_writes(
    entry: &[u8],
    mut visit: impl FnMut(&str, &[u8], Option<Bytes>) -> io::Result<()>,
) -> io::Result<()> {
    for write in decode::<pb::StoredWrites>("notes", entry)?.writes {
        let Some(split) = write.key.iter().position(|byte| *byte == 0) else {
            return Err(invalid("a local journal entry has no tree name"));
        };
        let tree = std::str::from_utf8(&write.key[..split]).map_err(invalid)?;
        visit(tree, &write.key[split + 1..], write.value)?;
    }
    Ok(())
}

/// Returns whether the store directory contains a journal.
pub fn exists(store: &Path) -> bool {
    store.join(DIRECTORY).exists()
}

/// Returns the last readable value of a key in the journal of `store`, which may be corrupt.
pub fn salvage(store: &Path, tree: &str, key: &[u8]) -> io::Result<Option<Bytes>> {
    let mut found = None;
    for run in Survey::read(&store.join(DIRECTORY))?.runs() {
        run.for_each(0, |entry| {
            visit_writes(&entry, |name, written, value| {
                if (name, written) == (tree, key) {
                    found = value;
                }
                Ok(())
            })
        })?;
    }
    Ok(found)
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
        std::fs::create_dir_all(dir).map_err(io_error)?;
        let (survey, skipped) = summary::survey_recent(dir, &summary_marker()).map_err(io_error)?;
        let synced = AcknowledgedFile::open(Some(dir)).map_err(io_error)?;
        let from = survey.runs().next().map_or(0, |run| run.first);
        let checked = survey.check(from, synced.get().last_index);
        checked.map_err(|what| OpenError::damaged(store, what))?;
        let files = SegmentedLog::open(survey, from, store).map_err(io_error)?;
        let next = files.next_index().unwrap_or(1);
        let writer = Writer {
            checkpoint_bytes: 0,
            bytes_since_checkpoint: files.bytes(),
            summarized_at: summary::read_hint(dir)
                .filter(|_| !skipped.is_empty())
                .unwrap_or(0),
        };
        Ok(Journal {
            files,
            synced: Arc::new(synced),
            next_index: AtomicU64::new(next),
            writer: Mutex::new(writer),
            thread: WriterThread::start("local journal", WRITE_TIMEOUT).map_err(io_error)?,
            unloaded: Mutex::default(),
            has_unread_segments: AtomicBool::new(!skipped.is_empty()),
            skipped: Mutex::new(skipped),
            skipped_waiters: Waiters::default(),
            is_index_complete: AtomicBool::new(true),
            is_closing: AtomicBool::new(false),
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
            for file in std::fs::read_dir(&temp_dir).map_err(io_error)?.flatten() {
                set_aside::move_file(store, &file.path()).map_err(io_error)?;
            }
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

    pub(super) fn check_files(&self) -> Option<PathBuf> {
        self.files.check_files()
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.locked()
    }

    fn unloaded(&self) -> MutexGuard<'_, Unloaded> {
        self.unloaded.locked()
    }

    fn skipped(&self) -> MutexGuard<'_, Vec<u64>> {
        self.skipped.locked()
    }

    pub(super) fn has_unread_segments(&self) -> bool {
        self.has_unread_segments.load(Ordering::Acquire)
    }

    /// Reads the segments that the start skipped, unless that is done.
    pub(super) fn locate_shards(&self) -> io::Result<()> {
        if !self.has_unread_segments() {
            return Ok(());
        }
        self.skipped_waiters.run(|| self.read_skipped())?
    }

    fn read_skipped(&self) -> io::Result<()> {
        let mut skipped = self.skipped();
        if !self.has_unread_segments() {
            return Ok(());
        }
        let (dir, mut shards) = (self.files.dir(), ShardCollector::default());
        match summary::verify_skipped(dir, &skipped, self.files.first_index()) {
            Ok(segments) => {
                self.files.prepend(segments);
                skipped.clear();
                self.writer().bytes_since_checkpoint = self.files.bytes();
                self.replay(|index, name, key, _| {
                    if let Some(shard) = shard_of(name, key) {
                        shards.add(shard, index);
                    }
                    Ok(())
                })?;
            }
            Err(error) => {
                summary::remove_hint(dir);
                if !self.is_index_complete.load(Ordering::Acquire) {
                    return Err(error);
                }
                tracing::warn!(%error, "the local journal is corrupt; writing it again from the index");
            }
        }
        *self.unloaded() = shards.finish();
        self.has_unread_segments.store(false, Ordering::Release);
        Ok(())
    }

    fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    fn check_open(&self) -> io::Result<()> {
        if self.is_closing() {
            return Err(io::Error::other("the metadata store is closed"));
        }
        Ok(())
    }

    /// Sets the shards that a replay skipped. `is_index_complete` is true if the index has them
    /// from a clean shutdown. They are loaded anyway, because the index is not verified.
    pub(super) fn set_unloaded(&self, unloaded: Unloaded, is_index_complete: bool) {
        *self.unloaded() = unloaded;
        self.is_index_complete
            .store(is_index_complete, Ordering::Release);
    }

    /// Copies `shard` to `tree` unless it is loaded already. The writer's lock keeps a second load
    /// from overwriting a later write.
    fn load_shard(&self, _writer: &Writer, tree: &engine::Tree, shard: &[u8]) -> io::Result<()> {
        let Some(entries) = self.unloaded().entries(shard) else {
            return Ok(());
        };
        let writes = self.read_shard(shard, &entries)?;
        if let Err(error) = tree.apply(&writes) {
            // The index may be corrupt, and must not be reused unless a later load succeeds.
            self.is_index_complete.store(false, Ordering::Release);
            return Err(error);
        }
        self.unloaded().remove(shard);
        Ok(())
    }

    /// Returns the last write to each key of `shard` in the given entries.
    fn read_shard(&self, shard: &[u8], entries: &[u64]) -> io::Result<MergedWrites> {
        let mut writes = MergedWrites::default();
        for &index in entries {
            let entry = self.files.read(index, index + 1, 0)?.pop();
            let entry = entry.ok_or_else(|| invalid("local journal entries are missing"))?;
            visit_writes(&entry, |tree, key, value| {
                if shard_of(tree, key) == Some(shard) {
                    let replaces = None;
                    writes.add(key.to_vec(), Write { value, replaces });
                }
                Ok(())
            })?;
        }
        Ok(writes)
    }

    fn next_index(&self) -> u64 {
        self.next_index.load(Ordering::Acquire)
    }

    fn append(&self, writer: &mut Writer, entry: Vec<u8>) -> io::Result<()> {
        writer.bytes_since_checkpoint += self.files.append(self.next_index(), &[entry])?;
        self.next_index.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Calls `visit` for each write in order, with the index of its entry, the tree's name, the key
    /// and the new value (`None` for a delete).
    pub fn replay(
        &self,
        mut visit: impl FnMut(u64, &str, &[u8], Option<Bytes>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut from = 0;
        let end = self.next_index();
        while from < end {
            from = from.max(self.files.first_index());
            let entries = self.files.read(from, end, MAX_READ_BYTES)?;
            if entries.is_empty() {
                return Err(invalid("local journal entries are missing"));
            }
            for entry in &entries {
                visit_writes(entry, |tree, key, value| visit(from, tree, key, value))?;
                from += 1;
            }
        }
        Ok(())
    }

    /// Calls `done` once all earlier writes are durable.
    pub(crate) fn sync_then(&self, done: OnSynced) {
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

    /// If most of the journal is obsolete or a skipped segment is corrupt, writes a checkpoint and
    /// deletes the segments before it.
    pub fn compact(&self, trees: &[(&'static str, engine::Tree)]) -> io::Result<()> {
        self.locate_shards()?;
        let corrupt = self.skipped().clone();
        if corrupt.is_empty() {
            self.summarize(trees)?;
        }
        // The checkpoint is read from the index, and unloaded shards need their old entries.
        if !self.unloaded().is_empty() {
            return Ok(());
        }
        let from = {
            let writer = self.writer();
            let due_at = MIN_COMPACTION_BYTES.max(2 * writer.checkpoint_bytes);
            if corrupt.is_empty() && writer.bytes_since_checkpoint < due_at {
                return Ok(());
            }
            self.next_index()
        };
        self.write_checkpoint(trees)?;
        if self.is_closing() {
            return Ok(());
        }
        self.sync()?;
        let dir = self.files.dir();
        for path in corrupt.into_iter().map(|first| segment::path(dir, first)) {
            if path.try_exists()? {
                set_aside::move_file(dir.parent().unwrap_or(dir), &path)?;
            }
        }
        self.skipped().clear();
        self.files.purge(from)
    }

    /// Appends a summary, once in each segment after the first.
    fn summarize(&self, trees: &[(&'static str, engine::Tree)]) -> io::Result<()> {
        let mut writer = self.writer();
        let last_segment = self.files.last_segment_start();
        if last_segment.is_none_or(|start| start <= writer.summarized_at) {
            return Ok(());
        }
        let index = self.next_index();
        writer.summarized_at = index;
        let mut entry = summary_marker();
        for (name, tree) in trees {
            let ranges = unsharded_ranges(name).into_iter();
            let pairs = ranges.flat_map(|range| scan_tree(tree, range));
            let pairs: Vec<Pair> = pairs
                .take(MAX_SUMMARY_PAIRS + 1)
                .collect::<io::Result<_>>()?;
            if pairs.len() > MAX_SUMMARY_PAIRS {
                return Ok(());
            }
            // Concatenated messages decode as one.
            entry.extend(encode(
                name,
                pairs.into_iter().map(|(key, value)| (key, Some(value))),
            ));
        }
        self.append(&mut writer, entry)?;
        drop(writer);
        self.sync()?;
        summary::write_hint(self.files.dir(), index)
    }

    /// Appends a checkpoint: the current value of every key in `trees`. Stops early if the journal
    /// is closing.
    fn write_checkpoint(&self, trees: &[(&'static str, engine::Tree)]) -> io::Result<()> {
        let mut checkpoint_bytes = 0;
        for (name, tree) in trees {
            let mut after: Option<Bytes> = None;
            while !self.is_closing() {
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
