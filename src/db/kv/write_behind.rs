//! A write-behind buffer in front of a tree of the storage engine, or of a stack of layers.
//!
//! Writes stay in memory up to the buffer's capacity, and a background thread flushes the excess in
//! groups, so writers rarely wait. Small, frequently read key ranges are also cached in memory.
//!
//! Invariants:
//!
//! - Readers see each batch immediately and atomically.
//! - No lock that a write needs is held while the disk is read.
//! - After [`Tree::flush`], the engine holds only complete batches.
//! - The cached key ranges always match the tree.
//! - The amount of unflushed data is bounded. A writer blocks at that bound, so an async task must
//!   write inside `may_block`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, mpsc};

use bytes::Bytes;

use crate::db::kv::backing::{Backing, Base, Flushed, Readers};
use crate::db::kv::batch::{
    Batch, MergedWrites, Pair, Withheld, Write, is_inverted_range, prefix_end,
};
use crate::db::kv::engine;
use crate::db::kv::gaps::Gaps;
use crate::db::kv::layered::layers::Layers;
use crate::db::kv::scan::{Change, KeyRange, overlay, scan_writes, successor};
use crate::util::disk_io::{Waiters, may_block};
use crate::util::locks::{Locked, RwLocked};

/// A flush starts once the buffer exceeds its capacity by this much.
const FLUSH_THRESHOLD_BYTES: usize = 256 << 10;
/// Once the buffer exceeds its capacity by this much, writers wait for the previous flush to finish.
const MAX_BUFFERED_BYTES: usize = 4 * FLUSH_THRESHOLD_BYTES;
/// The approximate memory that a buffered write uses besides its key and value.
const WRITE_OVERHEAD_BYTES: usize = 128;
/// How often a range read is attempted while a concurrent flush makes it fail.
const MAX_READ_ATTEMPTS: usize = 100;
/// A scan that begins with this many tombstones records them as a gap.
const MIN_GAP_TOMBSTONES: usize = 32;
/// The buffered writes that the first attempt at a page copies, at most.
const INITIAL_COPIED_WRITES: usize = 1024;
/// Key-value pairs per read. Small, because a value can be a 4 MiB manifest.
const PAGE_SIZE: usize = 16;

/// The content of the tree. Its lock is held only for work in memory.
struct Buffer {
    flushed: Flushed,
    /// Writes that have not been handed to the flusher.
    writes: MergedWrites,
    /// The approximate memory use of `writes`.
    bytes: usize,
    /// Every pair of the tree whose key begins with one of the cached prefixes. Each prefix has its
    /// own map, so that a large one does not slow the others.
    cache: Vec<BTreeMap<Vec<u8>, Bytes>>,
    gaps: Arc<Mutex<Gaps>>,
}

/// A tree whose writes are buffered before they reach the engine.
pub struct Tree {
    /// The plain tree, or else any tree of the same engine.
    inner: engine::Tree,
    /// The one-byte key prefixes that are cached in memory.
    cached_prefixes: &'static [u8],
    buffer: Arc<RwLock<Buffer>>,
    readers: Arc<Readers>,
    /// Locked while a batch is added or a flush is started.
    flusher: Mutex<Flusher>,
    /// The memory that writes may use without being flushed.
    capacity: usize,
    /// Raises the capacity. See [`Tree::hold_writes`].
    held_bytes: AtomicUsize,
    /// The number of bytes written since the tree was opened, frozen or reset.
    pub(super) changed_bytes: Arc<AtomicU64>,
    /// The readers that wait for a flush.
    waiters: Waiters,
    /// The writes that no flush includes.
    pub(super) withheld: Withheld,
}

/// Writes buffered groups to the engine.
enum Flusher {
    /// Flushes on the writer's thread, because the in-memory engine never blocks.
    Inline,
    /// Flushes on a background thread.
    Thread {
        groups: SyncSender<Arc<MergedWrites>>,
        results: Receiver<io::Result<()>>,
        is_flushing: bool,
    },
}

impl Flusher {
    /// Starts the flusher. When the tree is dropped, its thread finishes the current flush and
    /// exits. Writes that are still buffered are recovered from the Raft log.
    fn start(
        inner: &engine::Tree,
        buffer: &Arc<RwLock<Buffer>>,
        readers: Arc<Readers>,
    ) -> io::Result<Flusher> {
        if let engine::Tree::Memory(_) = inner {
            return Ok(Flusher::Inline);
        }
        // At most one group is in flight, so neither channel ever blocks a sender.
        let (groups, group_receiver) = mpsc::sync_channel::<Arc<MergedWrites>>(1);
        let (done, results) = mpsc::sync_channel(1);
        let buffer = buffer.clone();
        let thread = std::thread::Builder::new().name("metadata store".to_owned());
        thread.spawn(move || {
            while let Ok(group) = group_receiver.recv() {
                // A flush also reads, and those reads must wait for a stalled disk instead of failing.
                let result = may_block(|| flush_group(&buffer, &readers, &group));
                let has_failed = result.is_err();
                if done.send(result).is_err() || has_failed {
                    return;
                }
            }
        })?;
        Ok(Flusher::Thread {
            groups,
            results,
            is_flushing: false,
        })
    }

    /// Returns whether the previous flush has finished. With `wait`, blocks until it has.
    fn poll_flush(&mut self, wait: bool) -> io::Result<bool> {
        let Flusher::Thread {
            results,
            is_flushing,
            ..
        } = self
        else {
            return Ok(true);
        };
        if *is_flushing {
            let result = if wait {
                results.recv().map_err(io::Error::other)?
            } else {
                match results.try_recv() {
                    Ok(result) => result,
                    Err(mpsc::TryRecvError::Empty) => return Ok(false),
                    Err(error) => return Err(io::Error::other(error)),
                }
            };
            // After a failure the thread has ended, and every later write fails, too.
            result?;
            *is_flushing = false;
        }
        Ok(true)
    }
}

/// Writes `group` to the engine. Readers are not blocked, because they see `group` on top of the
/// engine until it is fully written.
fn flush_group(buffer: &RwLock<Buffer>, readers: &Readers, group: &MergedWrites) -> io::Result<()> {
    let backing = buffer.read_locked().flushed.backing.clone();
    // An earlier read does not know `group`, and must not see a part of it.
    readers.wait_for_running();
    backing.apply(group)?;
    buffer.write_locked().flushed.flushing = None;
    Ok(())
}

impl Tree {
    /// Wraps an engine tree, and loads the keys with the given one-byte prefixes into memory.
    pub fn new(inner: engine::Tree, cached_prefixes: &'static [u8]) -> io::Result<Tree> {
        inner.recover_legacy_batch()?;
        Tree::start(inner.clone(), Backing::Plain(inner), cached_prefixes, 0)
    }

    /// Like [`Tree::new`], for `layers` in the same engine as `inner`, and with a capacity in bytes.
    pub(super) fn layered(
        inner: engine::Tree,
        layers: Layers,
        cached_prefixes: &'static [u8],
        capacity: usize,
    ) -> io::Result<Tree> {
        Tree::start(inner, Backing::Layered(layers), cached_prefixes, capacity)
    }

    /// Returns a tree whose writes hide those of `base`, and stay in memory. `scratch` must be an
    /// in-memory tree.
    pub(super) fn overlay(scratch: engine::Tree, base: Arc<dyn Base>) -> io::Result<Tree> {
        Tree::start(scratch, Backing::Borrowed(base), &[], usize::MAX / 4)
    }

    fn start(
        inner: engine::Tree,
        backing: Backing,
        cached_prefixes: &'static [u8],
        capacity: usize,
    ) -> io::Result<Tree> {
        let buffer = Arc::new(RwLock::new(Buffer::new(backing, cached_prefixes)?));
        let readers = Arc::<Readers>::default();
        let flusher = Flusher::start(&inner, &buffer, readers.clone())?;
        Ok(Tree {
            inner,
            cached_prefixes,
            buffer,
            readers,
            flusher: Mutex::new(flusher),
            capacity,
            held_bytes: AtomicUsize::new(0),
            changed_bytes: Arc::default(),
            waiters: Waiters::default(),
            withheld: Withheld::NONE,
        })
    }

    /// Switches to `layers`, which must have the same content as the current ones. Once this
    /// returns, no read or flush uses the old layers.
    pub(super) fn swap_layers(&self, layers: Layers) -> io::Result<()> {
        let mut flusher = self.flusher();
        flusher.poll_flush(true)?;
        // Dropped after the buffer's lock is released.
        let _old = std::mem::replace(
            &mut self.buffer_mut().flushed.backing,
            Arc::new(Backing::Layered(layers)),
        );
        drop(flusher);
        self.readers.wait_for_running();
        Ok(())
    }

    /// Empties the buffer without a flush, and switches to the layers that `absorb` returns, which
    /// must contain the writes that it is given.
    pub(super) fn freeze(&self, absorb: impl FnOnce(MergedWrites) -> Layers) -> io::Result<()> {
        let mut flusher = self.flusher();
        flusher.poll_flush(true)?;
        let mut buffer = self.buffer_mut();
        buffer.flushed.backing = Arc::new(Backing::Layered(absorb(buffer.take_writes(0))));
        self.changed_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Like [`Tree::swap_layers`], for layers with other content. Discards the buffered writes.
    pub(super) fn reset(&self, layers: Layers) -> io::Result<()> {
        let buffer = Buffer::new(Backing::Layered(layers), self.cached_prefixes)?;
        let mut flusher = self.flusher();
        flusher.poll_flush(true)?;
        let _old = std::mem::replace(&mut *self.buffer_mut(), buffer);
        self.readers.wait_for_running();
        self.changed_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Raises the capacity to `bytes`. 0 restores it, and starts a flush of the excess without
    /// waiting for it.
    pub(super) fn hold_writes(&self, bytes: usize) -> io::Result<()> {
        let mut flusher = self.flusher();
        self.held_bytes.store(bytes, Ordering::Relaxed);
        if bytes == 0 && flusher.poll_flush(false)? {
            self.start_flush(&mut flusher, self.capacity)?;
        }
        Ok(())
    }

    fn is_cached(&self, key: &[u8]) -> bool {
        key.first()
            .is_some_and(|prefix| self.cached_prefixes.contains(prefix))
    }

    /// Returns whether the range lies entirely within one cached prefix.
    fn is_range_cached(&self, from: &Bound<&[u8]>, to: &Bound<&[u8]>) -> bool {
        let (Bound::Included(from) | Bound::Excluded(from)) = from else {
            return false;
        };
        let ends_within = match (from.first(), to) {
            (Some(prefix), Bound::Included(to)) => to.first() == Some(prefix),
            (Some(prefix), Bound::Excluded(to)) => {
                to.first() == Some(prefix)
                    || prefix.checked_add(1).is_some_and(|next| *to == [next])
            }
            _ => false,
        };
        ends_within && self.is_cached(from)
    }

    fn buffer(&self) -> RwLockReadGuard<'_, Buffer> {
        self.buffer.read_locked()
    }

    fn buffer_mut(&self) -> RwLockWriteGuard<'_, Buffer> {
        self.buffer.write_locked()
    }

    fn flusher(&self) -> MutexGuard<'_, Flusher> {
        self.flusher.locked()
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        if self.is_cached(key) {
            return Ok(self.buffer().cache[usize::from(key[0])].get(key).cloned());
        }
        if let Some(write) = self.buffer().writes.get(key) {
            return Ok(write.value.clone());
        }
        self.get_flushed(key)
    }

    /// Returns the value that `key` would have without the buffered writes.
    fn get_flushed(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.readers.run(|| {
            let flushed = self.buffer().flushed.clone();
            flushed.get(key)
        })
    }

    /// Returns up to `limit` pairs of a range in key order, including buffered writes.
    pub fn page(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Pair>> {
        if is_inverted_range(&from, &to) || limit == 0 {
            return Ok(Vec::new());
        }
        if self.is_range_cached(&from, &to)
            && let Bound::Included([prefix, ..]) | Bound::Excluded([prefix, ..]) = from
        {
            let buffer = self.buffer();
            let pairs = buffer.cache[usize::from(*prefix)]
                .range::<[u8], _>((from, to))
                .take(limit);
            return Ok(pairs
                .map(|(key, value)| (Bytes::copy_from_slice(key), value.clone()))
                .collect());
        }
        let (mut attempts, mut max_writes) = (1, limit.min(INITIAL_COPIED_WRITES));
        loop {
            let (was_flushing, page) = self.readers.run(|| {
                let excerpt = self.buffer().excerpt(KeyRange::new(from, to), max_writes);
                (excerpt.flushed.flushing.is_some(), excerpt.page(limit))
            });
            match page {
                Ok(Some(page)) => return Ok(page),
                Ok(None) => max_writes *= 8,
                // A chunked value that is being flushed is incomplete in the engine and fails to
                // read. Wait for the flush and retry.
                Err(error)
                    if error.kind() == io::ErrorKind::InvalidData
                        && was_flushing
                        && attempts < MAX_READ_ATTEMPTS =>
                {
                    attempts += 1;
                    self.waiters.run(|| self.flusher().poll_flush(true))??;
                }
                Err(error) => return Err(error),
            }
        }
    }

    pub fn last(&self) -> io::Result<Option<Pair>> {
        let is_plain = matches!(*self.buffer().flushed.backing, Backing::Plain(_));
        if is_plain {
            self.waiters.run(|| self.flush())??;
            return self.inner.last();
        }
        // Layers can only be scanned forward.
        let mut last: Option<Pair> = None;
        loop {
            let after = last.as_ref().map(|(key, _)| &key[..]);
            let from = after.map_or(Bound::Unbounded, Bound::Excluded);
            let Some(pair) = self.page(from, Bound::Unbounded, PAGE_SIZE)?.pop() else {
                return Ok(last);
            };
            last = Some(pair);
        }
    }

    /// Buffers a batch, and starts a flush if the buffer is too large.
    pub fn apply(&self, mut batch: Batch) -> io::Result<()> {
        let mut changed_bytes = 0;
        for (key, write) in &mut batch.writes {
            changed_bytes += (key.len() + write.value_len()) as u64;
            // A buffered write must not keep a larger allocation, such as a request, in memory.
            key.shrink_to_fit();
            write.value = write.value.as_deref().map(Bytes::copy_from_slice);
        }
        let mut flusher = self.flusher();
        let is_only_buffered = |key: &[u8]| {
            let is_buffered = self.buffer().writes.get(key).is_some();
            is_buffered && matches!(self.get_flushed(key), Ok(None))
        };
        let reverts: Vec<bool> = batch
            .writes
            .iter()
            .map(|(key, write)| write.value.is_none() && is_only_buffered(key))
            .collect();
        let bytes = {
            let mut buffer = self.buffer_mut();
            for ((key, write), is_revert) in batch.writes.into_iter().zip(reverts) {
                if self.is_cached(&key) {
                    let cache = &mut buffer.cache[usize::from(key[0])];
                    match &write.value {
                        Some(value) => cache.insert(key.clone(), value.clone()),
                        None => cache.remove(&key),
                    };
                }
                // A needless tombstone would slow down scans until the next merge.
                if is_revert {
                    buffer.remove(&key);
                } else {
                    buffer.add(key, write);
                }
            }
            buffer.bytes
        };
        self.changed_bytes
            .fetch_add(changed_bytes, Ordering::Relaxed);
        let capacity = self.capacity.max(self.held_bytes.load(Ordering::Relaxed));
        let excess = bytes.saturating_sub(capacity);
        if excess >= FLUSH_THRESHOLD_BYTES && flusher.poll_flush(excess >= MAX_BUFFERED_BYTES)? {
            self.start_flush(&mut flusher, capacity)?;
        }
        Ok(())
    }

    /// Writes all buffered data to the engine and waits for it. Does not sync.
    pub fn flush(&self) -> io::Result<()> {
        let mut flusher = self.flusher();
        flusher.poll_flush(true)?;
        self.start_flush(&mut flusher, 0)?;
        flusher.poll_flush(true).map(drop)
    }

    pub(super) fn has_withheld_writes(&self) -> bool {
        !self.withheld.keys(&self.buffer().writes).is_empty()
    }

    /// Hands buffered writes to the flusher, until at most `kept_bytes` remain. The previous flush
    /// must have finished.
    fn start_flush(&self, flusher: &mut Flusher, kept_bytes: usize) -> io::Result<()> {
        let group = {
            let mut buffer = self.buffer_mut();
            let mut group = buffer.take_writes(kept_bytes);
            for key in self.withheld.keys(&group) {
                if let Some(write) = group.remove(&key) {
                    buffer.add(key, write);
                }
            }
            let group = Arc::new(group);
            if group.is_empty() {
                return Ok(());
            }
            buffer.flushed.flushing = Some(group.clone());
            group
        };
        match flusher {
            Flusher::Inline => flush_group(&self.buffer, &self.readers, &group),
            Flusher::Thread {
                groups,
                is_flushing,
                ..
            } => {
                *is_flushing = true;
                groups.send(group).map_err(io::Error::other)
            }
        }
    }
}

/// Returns the approximate memory use of a buffered write.
fn footprint(key_len: usize, value_len: usize) -> usize {
    WRITE_OVERHEAD_BYTES + key_len + value_len
}

impl Buffer {
    fn new(backing: Backing, cached_prefixes: &[u8]) -> io::Result<Buffer> {
        let mut cache = vec![BTreeMap::new(); 256];
        for prefix in cached_prefixes {
            let (start, end) = (vec![*prefix], prefix_end(&[*prefix]));
            let range = KeyRange { start, end };
            for change in backing.scan(&range) {
                if let (key, Some(value)) = change? {
                    // A copy does not keep the value's block in memory.
                    cache[usize::from(*prefix)]
                        .insert(key.to_vec(), Bytes::copy_from_slice(&value));
                }
            }
        }
        Ok(Buffer {
            flushed: Flushed {
                backing: Arc::new(backing),
                flushing: None,
            },
            writes: MergedWrites::default(),
            bytes: 0,
            cache,
            gaps: Arc::default(),
        })
    }

    fn add(&mut self, key: Vec<u8>, write: Write) {
        if write.value.is_some() {
            self.gaps.locked().fill(&key);
        }
        let key_len = key.len();
        self.bytes += footprint(key_len, write.value_len());
        if let Some(superseded) = self.writes.replace(key, write) {
            self.bytes -= footprint(key_len, superseded);
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(write) = self.writes.remove(key) {
            self.bytes -= footprint(key.len(), write.value_len());
        }
    }

    /// Removes and returns the writes with the lowest keys, until at most `kept_bytes` remain.
    fn take_writes(&mut self, kept_bytes: usize) -> MergedWrites {
        if kept_bytes == 0 {
            self.bytes = 0;
            return std::mem::take(&mut self.writes);
        }
        let mut taken = MergedWrites::default();
        while self.bytes > kept_bytes
            && let Some((key, write)) = self.writes.pop_first()
        {
            self.bytes -= footprint(key.len(), write.value_len());
            taken.add(key, write);
        }
        taken
    }

    /// Copies the start of `range`, up to its first `max_writes` buffered writes.
    fn excerpt(&self, mut range: KeyRange, max_writes: usize) -> Excerpt {
        let gaps = self.gaps.locked();
        let (after_gap, fills) = (gaps.skip(&range.start).to_vec(), gaps.fills);
        drop(gaps);
        let start = std::mem::replace(&mut range.start, after_gap);
        let mut writes: Vec<Change> = Vec::new();
        if range.ends_after(&range.start) {
            writes.extend(
                scan_writes(&self.writes, &range)
                    .flatten()
                    .take(max_writes + 1),
            );
        }
        let is_cut = writes.len() > max_writes;
        if is_cut {
            range.end = writes.pop().map(|(key, _)| key.to_vec());
        }
        Excerpt {
            start,
            range,
            is_cut,
            writes,
            flushed: self.flushed.clone(),
            gaps: self.gaps.clone(),
            fills,
        }
    }
}

/// A key range as it was at one time, which can be read without the buffer's lock.
struct Excerpt {
    /// The requested start. No live key lies between it and `range`.
    start: Vec<u8>,
    range: KeyRange,
    /// Whether `range` ends earlier than requested.
    is_cut: bool,
    writes: Vec<Change>,
    flushed: Flushed,
    gaps: Arc<Mutex<Gaps>>,
    fills: u64,
}

impl Excerpt {
    /// Returns up to `limit` pairs, or `None` if that takes a longer excerpt. `limit` must not be 0.
    fn page(self, limit: usize) -> io::Result<Option<Vec<Pair>>> {
        let mut page = Vec::new();
        if !self.range.ends_after(&self.range.start) {
            return Ok(Some(page));
        }
        let (mut tombstones, mut last_tombstone) = (0, Bytes::new());
        for change in overlay(
            Box::new(self.writes.into_iter().map(Ok)),
            self.flushed.scan(&self.range),
        ) {
            match change? {
                (key, Some(value)) => page.push((key, value)),
                (key, None) if page.is_empty() => {
                    tombstones += 1;
                    last_tombstone = key;
                }
                _ => {}
            }
            if page.len() == limit {
                break;
            }
        }
        if tombstones >= MIN_GAP_TOMBSTONES {
            let mut gaps = self.gaps.locked();
            if gaps.fills == self.fills {
                gaps.record(self.start..successor(&last_tombstone));
            }
        }
        Ok((!self.is_cut || page.len() == limit).then_some(page))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::kv::{memory, sled};
    use crate::util::tasks::Tasks;

    #[test]
    fn flushes_only_the_excess_and_forgets_reverted_writes() {
        const VALUE_BYTES: usize = FLUSH_THRESHOLD_BYTES;
        let inner = engine::Tree::Memory(memory::Store::default().tree("state"));
        let (backing, capacity) = (Backing::Plain(inner.clone()), 2 * footprint(1, VALUE_BYTES));
        let tree = Tree::start(inner.clone(), backing, &[], capacity).unwrap();
        let is_flushed = || [1, 2, 3].map(|key| inner.get(&[key]).unwrap().is_some());
        for key in [2, 1, 2, 3] {
            assert_eq!(is_flushed(), [false; 3]);
            let mut batch = Batch::default();
            batch.put([key], vec![0; VALUE_BYTES]);
            tree.apply(batch).unwrap();
        }
        assert_eq!(is_flushed(), [true, false, false]);

        let mut batch = Batch::default();
        (1..=3u8).for_each(|key| batch.delete([key]));
        tree.apply(batch).unwrap();
        assert_eq!(tree.buffer().bytes, footprint(1, 0));
        assert_eq!(
            [1, 2, 3].map(|key| tree.get(&[key]).unwrap()),
            [None, None, None]
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn hung_flush_blocks_the_writer_at_the_bound_but_not_readers() {
        let dir = tempfile::tempdir().unwrap();
        let store = sled::Store::open(dir.path(), 16).unwrap();
        let tree = Tree::new(engine::Tree::Sled(store.tree("state").unwrap()), &[]).unwrap();
        let (tree, tasks) = (Arc::new(tree), Tasks::new());
        // The test takes the place of the flusher's thread.
        let (groups, _flushed) = mpsc::sync_channel(1);
        let (finish_flush, results) = mpsc::sync_channel(1);
        *tree.flusher() = Flusher::Thread {
            groups,
            results,
            is_flushing: true,
        };
        let writer = tree.clone();
        let writer = tasks.spawn(async move {
            for key in 0..5 {
                let mut batch = Batch::default();
                batch.put([key], vec![0; MAX_BUFFERED_BYTES / 4]);
                may_block(|| writer.apply(batch)).unwrap();
            }
        });
        let reader = tree.clone();
        let reader = tasks.spawn(async move {
            while reader.get(&[3]).unwrap().is_none() {
                tokio::task::yield_now().await;
            }
            reader.page(Bound::Unbounded, Bound::Unbounded, 10).unwrap()
        });
        assert_eq!(reader.await.unwrap().len(), 4);
        assert!(!writer.is_finished());
        finish_flush.send(Ok(())).unwrap();
        writer.await.unwrap();
        assert!(tree.get(&[4]).unwrap().is_some());
    }
}
