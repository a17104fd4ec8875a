//! A write-behind buffer in front of a tree of the storage engine.
//!
//! Writes are buffered and a background thread flushes them in groups, so writers rarely wait and a
//! key that many batches overwrite is flushed only once. Small, frequently read key ranges are also
//! cached in memory.
//!
//! Invariants:
//!
//! - Readers see each batch immediately and atomically.
//! - After [`Tree::flush`] or after the tree is closed, the engine holds only complete batches.
//! - The cached key ranges always match the tree.
//! - The amount of unflushed data is bounded. A writer blocks at that bound, so an async task must
//!   write inside `may_block`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::mpsc::{Receiver, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, mpsc};

use bytes::Bytes;

use crate::db::kv::batch::{Batch, MergedWrites, Pair, Write, is_inverted_range, prefix_end};
use crate::db::kv::engine;
use crate::util::disk_io::Waiters;

/// A flush starts once the buffered writes add up to this size, counting overwritten ones. A larger
/// value coalesces more writes.
const FLUSH_THRESHOLD_BYTES: usize = 256 << 10;
/// At this buffer size, writers wait for the previous flush to finish.
const MAX_BUFFERED_BYTES: usize = 4 * FLUSH_THRESHOLD_BYTES;
/// How often a range read is attempted while a concurrent flush makes it fail.
const MAX_READ_ATTEMPTS: usize = 100;

/// The in-memory state that readers consult before the engine.
#[derive(Default)]
struct Buffer {
    /// Writes that have not been handed to the flusher.
    writes: MergedWrites,
    bytes: usize,
    /// Older writes that are being flushed.
    flushing: Option<Arc<MergedWrites>>,
    /// Every pair of the tree whose key begins with one of the cached prefixes.
    cache: BTreeMap<Vec<u8>, Bytes>,
}

/// A tree whose writes are buffered before they reach the engine.
pub struct Tree {
    inner: engine::Tree,
    /// The one-byte key prefixes that are cached in memory.
    cached_prefixes: &'static [u8],
    buffer: Arc<RwLock<Buffer>>,
    /// Locked while a batch is added or a flush is started.
    flusher: Mutex<Flusher>,
    /// The readers that wait for a flush.
    waiters: Waiters,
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
    fn start(inner: &engine::Tree, buffer: &Arc<RwLock<Buffer>>) -> io::Result<Flusher> {
        if let engine::Tree::Memory(_) = inner {
            return Ok(Flusher::Inline);
        }
        // At most one group is in flight, so neither channel ever blocks a sender.
        let (groups, group_receiver) = mpsc::sync_channel::<Arc<MergedWrites>>(1);
        let (done, results) = mpsc::sync_channel(1);
        let (inner, buffer) = (inner.clone(), buffer.clone());
        let thread = std::thread::Builder::new().name("metadata store".to_owned());
        thread.spawn(move || {
            while let Ok(group) = group_receiver.recv() {
                let result = flush_group(&inner, &buffer, &group);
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
fn flush_group(
    inner: &engine::Tree,
    buffer: &RwLock<Buffer>,
    group: &MergedWrites,
) -> io::Result<()> {
    inner.apply(group)?;
    buffer.write().expect("no panic while held").flushing = None;
    Ok(())
}

impl Tree {
    /// Wraps an engine tree, and loads the keys with the given one-byte prefixes into memory.
    pub fn new(inner: engine::Tree, cached_prefixes: &'static [u8]) -> io::Result<Tree> {
        inner.recover_legacy_batch()?;
        let mut cache = BTreeMap::new();
        for prefix in cached_prefixes {
            let end = prefix_end(&[*prefix]);
            let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let pairs = inner.page(Bound::Included(&[*prefix]), to, usize::MAX)?;
            cache.extend(pairs.into_iter().map(|(key, value)| (key.to_vec(), value)));
        }
        let buffer = Arc::new(RwLock::new(Buffer {
            cache,
            ..Buffer::default()
        }));
        let flusher = Flusher::start(&inner, &buffer)?;
        Ok(Tree {
            inner,
            cached_prefixes,
            buffer,
            flusher: Mutex::new(flusher),
            waiters: Waiters::default(),
        })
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

    /// Locks the buffer for reading. A writer that is ahead of the caller can itself be waiting for
    /// a reader that hangs in the engine.
    fn buffer(&self) -> io::Result<RwLockReadGuard<'_, Buffer>> {
        let wait = || Ok(self.buffer.read().expect("no panic while held"));
        let buffer = self.buffer.try_read();
        buffer.or_else(|_| self.inner.guard_read(wait))
    }

    fn flusher(&self) -> MutexGuard<'_, Flusher> {
        self.flusher.lock().expect("no panic while held")
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let buffer = self.buffer()?;
        if self.is_cached(key) {
            return Ok(buffer.cache.get(key).cloned());
        }
        let flushing = || buffer.flushing.as_ref()?.get(key);
        match buffer.writes.get(key).or_else(flushing) {
            Some(write) => Ok(write.value.clone()),
            None => self.inner.get(key),
        }
    }

    /// Returns up to `limit` pairs of a range in key order, including buffered writes.
    pub fn page(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Pair>> {
        let mut attempts = 1;
        loop {
            let buffer = self.buffer()?;
            match self.page_with(&buffer, from, to, limit) {
                // A chunked value that is being flushed is incomplete in the engine and fails to
                // read. Wait for the flush and retry.
                Err(error)
                    if error.kind() == io::ErrorKind::InvalidData
                        && buffer.flushing.is_some()
                        && attempts < MAX_READ_ATTEMPTS =>
                {
                    attempts += 1;
                }
                page => return page,
            }
            drop(buffer);
            self.waiters.run(|| self.flusher().poll_flush(true))??;
        }
    }

    fn page_with(
        &self,
        buffer: &Buffer,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        limit: usize,
    ) -> io::Result<Vec<Pair>> {
        let mut output = Vec::new();
        if self.is_range_cached(&from, &to) {
            if !is_inverted_range(&from, &to) {
                let pairs = buffer.cache.range::<[u8], _>((from, to)).take(limit);
                output
                    .extend(pairs.map(|(key, value)| (Bytes::copy_from_slice(key), value.clone())));
            }
            return Ok(output);
        }
        let mut from = from.map(<[u8]>::to_vec);
        loop {
            let start = from.as_ref().map(Vec::as_slice);
            let page = self.inner.page(start, to, limit)?;
            // Buffered writes past the end of a full page belong to the next page.
            let end = page.last().filter(|_| page.len() == limit);
            let end = end.map(|(key, _)| key.to_vec());
            let upto = end.as_deref().map_or(to, Bound::Included);
            let range = (start, upto);
            if is_inverted_range(&range.0, &range.1) {
                output.extend(page);
            } else {
                merge(page, buffer.range(range), &mut output);
            }
            match end {
                Some(end) if output.len() < limit => from = Bound::Excluded(end),
                _ => break,
            }
        }
        output.truncate(limit);
        Ok(output)
    }

    pub fn last(&self) -> io::Result<Option<Pair>> {
        self.waiters.run(|| self.flush())??;
        self.inner.last()
    }

    /// Buffers a batch, and starts a flush if the buffer is large enough.
    pub fn apply(&self, batch: Batch) -> io::Result<()> {
        let mut flusher = self.flusher();
        let bytes = {
            let mut buffer = self.buffer.write().expect("no panic while held");
            for (key, write) in batch.writes {
                buffer.bytes += key.len() + write.value.as_ref().map_or(0, Bytes::len);
                if self.is_cached(&key) {
                    match &write.value {
                        Some(value) => buffer.cache.insert(key.clone(), value.clone()),
                        None => buffer.cache.remove(&key),
                    };
                }
                buffer.writes.add(key, write);
            }
            buffer.bytes
        };
        if bytes >= FLUSH_THRESHOLD_BYTES && flusher.poll_flush(bytes >= MAX_BUFFERED_BYTES)? {
            self.start_flush(&mut flusher)?;
        }
        Ok(())
    }

    /// Writes all buffered data to the engine and waits for it. Does not sync.
    pub fn flush(&self) -> io::Result<()> {
        let mut flusher = self.flusher();
        flusher.poll_flush(true)?;
        self.start_flush(&mut flusher)?;
        flusher.poll_flush(true).map(drop)
    }

    /// Hands the buffered writes to the flusher. The previous flush must have finished.
    fn start_flush(&self, flusher: &mut Flusher) -> io::Result<()> {
        let group = {
            let mut buffer = self.buffer.write().expect("no panic while held");
            if buffer.writes.is_empty() {
                return Ok(());
            }
            buffer.bytes = 0;
            let group = Arc::new(std::mem::take(&mut buffer.writes));
            buffer.flushing = Some(group.clone());
            group
        };
        match flusher {
            Flusher::Inline => flush_group(&self.inner, &self.buffer, &group),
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

impl Buffer {
    /// Returns the latest unflushed write of each key in `range`, in key order.
    fn range<'a>(
        &'a self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl Iterator<Item = (&'a Vec<u8>, &'a Write)> {
        let flushing = self
            .flushing
            .iter()
            .flat_map(|flushing| flushing.range(range));
        let mut writes: BTreeMap<_, _> = flushing.collect();
        writes.extend(self.writes.range(range));
        writes.into_iter()
    }
}

/// Appends `page` to `output` in key order, overlaid with the `writes` of the same range.
fn merge<'a>(
    page: Vec<Pair>,
    writes: impl Iterator<Item = (&'a Vec<u8>, &'a Write)>,
    output: &mut Vec<Pair>,
) {
    let mut page = page.into_iter().peekable();
    for (key, Write { value, .. }) in writes {
        while let Some(pair) = page.next_if(|(stored_key, _)| stored_key.as_ref() < key.as_slice())
        {
            output.push(pair);
        }
        page.next_if(|(stored_key, _)| stored_key.as_ref() == key.as_slice());
        if let Some(value) = value {
            output.push((Bytes::copy_from_slice(key), value.clone()));
        }
    }
    output.extend(page);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::kv::sled;
    use crate::util::disk_io::may_block;
    use crate::util::tasks::Tasks;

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
