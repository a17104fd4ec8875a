//! [`Kv`], a key-value store of named, ordered maps called trees.
//!
//! On disk it has two parts. The *index* is a sled database that serves reads, and is rebuilt after
//! a crash. The *journal* is a write-ahead log that makes the node-local trees durable.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::db::kv::batch::Batch;
use crate::db::kv::error::OpenError;
use crate::db::kv::journal::Journal;
use crate::db::kv::tree::Tree;
use crate::db::kv::{engine, journal, memory, sled};
use crate::db::wal::group_commit::OnSynced;

/// How long closing the store waits for sled's threads to exit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// sled's share of the cache size. sled uses several times as much memory as it accounts for.
const SLED_CACHE_DIVISOR: u64 = 5;
/// The share of the cache size that holds blocks of the snapshot.
const BLOCK_CACHE_DIVISOR: u64 = 8;
/// The size of the block cache of an in-memory store.
const MEMORY_BLOCK_CACHE_BYTES: usize = 256 << 10;
/// The number of journaled writes that are sorted and replayed together.
const REPLAY_BATCH_SIZE: usize = 16 << 10;

/// A handle to the key-value store. Clones share their state.
#[derive(Clone)]
pub enum Kv {
    Disk(Disk),
    Memory(memory::Store),
}

/// A sled index, and the journal that is the source of truth for some of its trees.
#[derive(Clone)]
pub struct Disk {
    index: sled::Store,
    /// `None` until a journal is attached. Until then, writes go only to the index.
    journal: Option<Arc<Journal>>,
    /// The first corruption that a caller found in data that sled could read.
    reported_corruption: Arc<OnceLock<String>>,
    cache_mib: u64,
}

impl Disk {
    fn journaled_trees(&self) -> io::Result<Vec<(&'static str, engine::Tree)>> {
        let tree = |name| Ok((name, engine::Tree::Sled(self.index.tree(name)?)));
        journal::JOURNALED_TREES.into_iter().map(tree).collect()
    }
}

impl Kv {
    /// Opens the index and its journal, and assumes that the index is intact. Use
    /// `consensus::open_store` if the last shutdown may have been unclean.
    ///
    /// `cache_mib` is the approximate memory use of all caches.
    pub fn open_sled(dir: &Path, cache_mib: u64) -> Result<Kv, OpenError> {
        let kv = Kv::open_index(dir, cache_mib)?;
        if journal::exists(dir) {
            kv.with_journal()
        } else {
            kv.with_new_journal()
        }
    }

    /// Opens only the index, without a journal.
    pub(crate) fn open_index(dir: &Path, cache_mib: u64) -> Result<Kv, OpenError> {
        Ok(Kv::Disk(Disk {
            index: sled::Store::open(dir, cache_mib.div_ceil(SLED_CACHE_DIVISOR))?,
            journal: None,
            reported_corruption: Arc::default(),
            cache_mib,
        }))
    }

    /// Attaches the existing journal in the index's directory.
    pub(crate) fn with_journal(self) -> Result<Kv, OpenError> {
        self.attach_journal(|disk| Journal::open(disk.index.directory()))
    }

    /// Creates a journal from the current content of the index, and attaches it.
    pub(crate) fn with_new_journal(self) -> Result<Kv, OpenError> {
        self.attach_journal(|disk| {
            let path = disk.index.directory();
            let trees = disk.journaled_trees();
            Journal::create(path, &trees.map_err(|source| OpenError::io(path, source))?)
        })
    }

    fn attach_journal(
        self,
        open_journal: impl FnOnce(&Disk) -> Result<Journal, OpenError>,
    ) -> Result<Kv, OpenError> {
        match self {
            Kv::Disk(disk) => Ok(Kv::Disk(Disk {
                journal: Some(Arc::new(open_journal(&disk)?)),
                ..disk
            })),
            memory => Ok(memory),
        }
    }

    /// Returns the store on disk and its journal, or `None` if no journal is attached.
    fn journal(&self) -> Option<(&Disk, &Journal)> {
        match self {
            Kv::Disk(disk) => Some((disk, disk.journal.as_deref()?)),
            Kv::Memory(_) => None,
        }
    }

    /// Returns whether the last shutdown was clean, so that the index can be trusted.
    pub(crate) fn was_closed_cleanly(&self) -> bool {
        match self {
            Kv::Disk(disk) => disk.index.was_closed_cleanly(),
            Kv::Memory(_) => true,
        }
    }

    /// Returns the value of `key` according to the journal, ignoring the index.
    pub(crate) fn get_from_journal(&self, tree: &str, key: &[u8]) -> io::Result<Option<Bytes>> {
        let mut found = None;
        if let Some((_, journal)) = self.journal() {
            journal.replay(|name, entry_key, value| {
                if (name, entry_key) == (tree, key) {
                    found = value;
                }
                Ok(())
            })?;
        }
        Ok(found)
    }

    /// Applies the whole journal to the journaled trees of the index.
    pub(crate) fn replay_journal(&self) -> io::Result<()> {
        let Some((disk, journal)) = self.journal() else {
            return Ok(());
        };
        let trees = disk.journaled_trees()?.into_iter();
        let trees = trees.map(|(name, tree)| (name, tree, Batch::default()));
        let mut trees: Vec<_> = trees.collect();
        journal.replay(|name, key, value| {
            if let Some((_, tree, batch)) = trees.iter_mut().find(|tree| tree.0 == name) {
                batch.write(key.to_vec(), value, None);
                if batch.writes.len() == REPLAY_BATCH_SIZE {
                    tree.apply(&std::mem::take(batch).into())?;
                }
            }
            Ok(())
        })?;
        let mut trees = trees.into_iter();
        trees.try_for_each(|(_, tree, batch)| tree.apply(&batch.into()))
    }

    /// Compacts the journal if most of it is obsolete. This call blocks.
    pub fn compact_journal(&self) -> io::Result<()> {
        match self.journal() {
            Some((disk, journal)) => journal.compact(&disk.journaled_trees()?),
            None => Ok(()),
        }
    }

    /// Writes the index's buffer to its file. Until then, a read may have to wait for that write.
    /// Calls must not overlap.
    pub(crate) async fn flush_index(&self) -> io::Result<()> {
        match self {
            Kv::Disk(disk) => disk.index.flush().await,
            Kv::Memory(_) => Ok(()),
        }
    }

    pub fn memory() -> Kv {
        Kv::Memory(memory::Store::default())
    }

    /// Returns the store's directory, or `None` for an in-memory store.
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Kv::Disk(disk) => Some(disk.index.directory()),
            Kv::Memory(_) => None,
        }
    }

    /// Returns an error if corruption has been detected since the store was opened.
    pub fn corruption(&self) -> Option<OpenError> {
        let Kv::Disk(disk) = self else {
            return None;
        };
        let path = disk.index.directory().to_owned();
        if let Some(what) = disk.reported_corruption.get() {
            let what = what.clone();
            return Some(OpenError::Damaged { path, what });
        }
        let what = disk.index.corruption()?.clone();
        Some(OpenError::Index { path, what })
    }

    /// Records corruption that the store cannot detect itself. The description becomes part of
    /// [`OpenError::Damaged`].
    pub fn report_corruption(&self, description: String) {
        // Only the first error is reported.
        let _ = self.corruption_report().set(description);
    }

    /// Returns the cell that [`Kv::report_corruption`] sets.
    pub(super) fn corruption_report(&self) -> Arc<OnceLock<String>> {
        match self {
            Kv::Disk(disk) => disk.reported_corruption.clone(),
            Kv::Memory(_) => Arc::default(),
        }
    }

    pub(super) fn block_cache_bytes(&self) -> usize {
        match self {
            Kv::Disk(disk) => ((disk.cache_mib << 20) / BLOCK_CACHE_DIVISOR) as usize,
            Kv::Memory(_) => MEMORY_BLOCK_CACHE_BYTES,
        }
    }

    /// Opens a tree, and creates it if it does not exist.
    pub fn tree(&self, name: &str) -> io::Result<Tree> {
        let inner = self.engine_tree(name)?;
        let name = journal::JOURNALED_TREES
            .into_iter()
            .find(|journaled| *journaled == name);
        let journal = match self {
            Kv::Disk(disk) => disk.journal.clone(),
            Kv::Memory(_) => None,
        };
        Ok(match (name, journal) {
            // `Noted` is the variant whose writes go to the journal first.
            (Some(name), Some(journal)) => Tree::Noted(journal::Tree {
                name,
                inner,
                journal,
            }),
            _ => Tree::Direct(inner),
        })
    }

    /// Like [`Kv::tree`], but bypasses the journal.
    pub(super) fn engine_tree(&self, name: &str) -> io::Result<engine::Tree> {
        match self {
            Kv::Disk(disk) => disk.index.tree(name).map(engine::Tree::Sled),
            Kv::Memory(store) => Ok(engine::Tree::Memory(store.tree(name))),
        }
    }

    pub fn tree_names(&self) -> Vec<String> {
        match self {
            Kv::Disk(disk) => disk.index.tree_names(),
            Kv::Memory(store) => store.tree_names(),
        }
    }

    pub fn drop_tree(&self, name: &str) -> io::Result<()> {
        match self {
            Kv::Disk(disk) => disk.index.drop_tree(name),
            Kv::Memory(store) => {
                store.drop_tree(name);
                Ok(())
            }
        }
    }

    /// Calls `done` once all earlier writes to journaled trees are durable. Concurrent calls share
    /// one sync. A failed sync aborts the process.
    pub fn sync_then(&self, done: OnSynced) {
        match self {
            Kv::Disk(disk) => match &disk.journal {
                Some(journal) => journal.sync_then(done),
                None => done(Err(io::Error::other(
                    "the metadata store has no local journal",
                ))),
            },
            Kv::Memory(store) => {
                store.sync();
                done(Ok(()));
            }
        }
    }

    /// Waits until all earlier writes to journaled trees are durable.
    pub async fn sync(&self) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.sync_then(Box::new(move |result| {
            let _ = sender.send(result);
        }));
        receiver
            .await
            .map_err(|_| io::Error::other("the metadata store is closed"))?
    }

    /// Waits until all other handles are dropped and the index is synced, so that the next start
    /// does not have to rebuild it.
    pub async fn close(self) -> io::Result<()> {
        match self {
            Kv::Disk(Disk { index, .. }) => index.close(CLOSE_TIMEOUT).await,
            Kv::Memory(_) => Ok(()),
        }
    }

    /// Returns an in-memory store as a power failure would leave it, with only the synced data.
    /// Returns `None` for a store on disk.
    pub fn after_power_cut(&self) -> Option<Kv> {
        match self {
            Kv::Disk(_) => None,
            Kv::Memory(store) => Some(Kv::Memory(store.after_power_cut())),
        }
    }
}
