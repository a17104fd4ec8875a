//! The storage below a write-behind buffer, which is read without the buffer's lock.

use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;

use crate::db::kv::batch::{MergedWrites, Pair};
use crate::db::kv::engine;
use crate::db::kv::layered::layers::Layers;
use crate::db::kv::scan::{KeyRange, Scan, overlay, scan_pages, scan_tree, scan_writes};
use crate::util::locks::Locked;

/// The tree below an overlay, which is only read.
pub(super) trait Base: Send + Sync {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>>;
    fn page(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, limit: usize) -> io::Result<Vec<Pair>>;
}

/// The destination of flushed writes.
pub(super) enum Backing {
    Plain(engine::Tree),
    Layered(Layers),
    Borrowed(Arc<dyn Base>),
}

impl Backing {
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self {
            Backing::Plain(tree) => tree.get(key),
            Backing::Layered(layers) => layers.get(key),
            Backing::Borrowed(tree) => tree.get(key),
        }
    }

    pub fn scan<'a>(&'a self, range: &'a KeyRange) -> Scan<'a> {
        match self {
            Backing::Plain(tree) => {
                let pairs = scan_tree(tree, range.clone());
                Box::new(pairs.map(|pair| pair.map(|(key, value)| (key, Some(value)))))
            }
            Backing::Layered(layers) => layers.scan(range),
            Backing::Borrowed(tree) => {
                let pairs = scan_pages(|from, to, limit| tree.page(from, to, limit), range.clone());
                Box::new(pairs.map(|pair| pair.map(|(key, value)| (key, Some(value)))))
            }
        }
    }

    pub fn apply(&self, writes: &MergedWrites) -> io::Result<()> {
        match self {
            Backing::Plain(tree) => tree.apply(writes),
            Backing::Layered(layers) => layers.apply(writes),
            Backing::Borrowed(_) => Err(io::Error::other("an overlay cannot be flushed")),
        }
    }
}

/// The content of a tree without its buffered writes.
#[derive(Clone)]
pub(super) struct Flushed {
    pub backing: Arc<Backing>,
    /// The writes that `backing` may have only in part.
    pub flushing: Option<Arc<MergedWrites>>,
}

impl Flushed {
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.flushing.as_ref().and_then(|group| group.get(key)) {
            Some(write) => Ok(write.value.clone()),
            None => self.backing.get(key),
        }
    }

    /// Scans a range that is not inverted.
    pub fn scan<'a>(&'a self, range: &'a KeyRange) -> Scan<'a> {
        match &self.flushing {
            Some(group) => overlay(scan_writes(group, range), self.backing.scan(range)),
            None => self.backing.scan(range),
        }
    }
}

/// Lets a flush or a change of layers wait for the reads that began before it. Later reads do not wait.
#[derive(Default)]
pub(super) struct Readers {
    /// Each read holds a read lock on the generation in which it began.
    generation: Mutex<Arc<RwLock<()>>>,
    /// Makes a wait cover the generations that earlier waits have ended.
    waiting: Mutex<()>,
}

impl Readers {
    /// Runs `read`, which must take its [`Flushed`] after it has begun.
    pub fn run<T>(&self, read: impl FnOnce() -> T) -> T {
        let current = self.generation.locked();
        let generation = current.clone();
        let _reading = generation.read();
        drop(current);
        read()
    }

    pub fn wait_for_running(&self) {
        let _waiting = self.waiting.locked();
        let ended = std::mem::take(&mut *self.generation.locked());
        drop(ended.write());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;
    use crate::db::kv::{Batch, memory, write_behind};

    /// A disk on which each read takes until the test has passed the barrier twice.
    struct SlowDisk(Barrier);

    impl Base for SlowDisk {
        fn get(&self, _: &[u8]) -> io::Result<Option<Bytes>> {
            self.0.wait();
            self.0.wait();
            Ok(None)
        }

        fn page(&self, _: Bound<&[u8]>, _: Bound<&[u8]>, _: usize) -> io::Result<Vec<Pair>> {
            self.get(b"").map(|_| Vec::new())
        }
    }

    #[test]
    fn write_proceeds_during_slow_reads_and_stays_invisible_to_them() {
        let disk = Arc::new(SlowDisk(Barrier::new(3)));
        let scratch = engine::Tree::Memory(memory::Store::default().tree("test"));
        let tree = write_behind::Tree::overlay(scratch, disk.clone()).unwrap();
        let put = |key: &str| {
            let mut batch = Batch::default();
            batch.put(key, "value");
            tree.apply(batch).unwrap();
        };
        put("a");
        std::thread::scope(|scope| {
            let get = scope.spawn(|| tree.get(b"b").unwrap());
            let page = scope.spawn(|| tree.page(Bound::Unbounded, Bound::Unbounded, 9).unwrap());
            disk.0.wait();
            put("b");
            assert!(tree.get(b"b").unwrap().is_some());
            disk.0.wait();
            assert_eq!(get.join().unwrap(), None);
            assert_eq!(page.join().unwrap(), [("a".into(), "value".into())]);
        });
    }
}
