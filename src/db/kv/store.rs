//! [`Kv`], a key-value store of named, ordered maps called trees.
//!
//! On disk it has two parts. The *index* is a sled database that serves reads, and is rebuilt after
//! a crash. The *journal* is a write-ahead log that makes the node-local trees durable.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::db::kv::batch::Withheld;
use crate::db::kv::error::OpenError;
use crate::db::kv::journal::Journal;
use crate::db::kv::replay::replay;
use crate::db::kv::tree::Tree;
use crate::db::kv::unloaded::SHARDED_TREE;
use crate::db::kv::{engine, journal, memory, sled};
use crate::db::wal::group_commit::OnSynced;
use crate::util::disk_io::may_block;
use crate::util::tasks::blocking;

/// How long closing the store waits for sled's threads to exit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// sled's share of the cache size. sled uses several times as much memory as it accounts for.
const SLED_CACHE_DIVISOR: u64 = 8;
/// The share of the cache size that holds blocks of the snapshot.
const BLOCK_CACHE_PERCENT: u64 = 18;
/// The share of the cache size that holds the writes since the last snapshot. With the default
/// size, the manifest pushes between two snapshots fit, and never have to be written to sled.
const WRITE_BUFFER_PERCENT: u64 = 38;
/// Limits the write buffer of a large cache. If the log is damaged, a stop writes it to sled, and
/// must finish before the service manager kills the process.
const MAX_WRITE_BUFFER_BYTES: usize = 160 << 20;
/// The size of the block cache and of the write buffer of an in-memory store.
const MEMORY_CACHE_BYTES: usize = 256 << 10;
/// The number of shards that are loaded at startup, and then before each attempt at compaction.
pub(super) const SHARDS_PER_STEP: usize = 256;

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
    /// The first damage to a file that a restart may be able to repair.
    damaged_file: Arc<OnceLock<String>>,
    cache_mib: u64,
    withheld: Withheld,
}

impl Disk {
    fn journaled_trees(&self) -> io::Result<Vec<(&'static str, engine::Tree)>> {
        let tree = |name| Ok((name, engine::Tree::Sled(self.index.tree(name)?)));
        journal::JOURNALED_TREES.into_iter().map(tree).collect()
    }

    /// Returns the tree with the per-blob records, or `None` if no journal is attached.
    fn sharded_tree(&self) -> io::Result<Option<journal::Tree>> {
        let Some(journal) = self.journal.clone() else {
            return Ok(None);
        };
        Ok(Some(journal::Tree {
            name: SHARDED_TREE,
            inner: engine::Tree::Sled(self.index.tree(SHARDED_TREE)?),
            journal,
        }))
    }

    fn load_next_shards(&self) -> io::Result<()> {
        let tree = self.sharded_tree()?;
        tree.map_or(Ok(()), |tree| tree.load_shards(SHARDS_PER_STEP))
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
            damaged_file: Arc::default(),
            cache_mib,
            withheld: Withheld::NONE,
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

    /// Keeps the changes to a layered tree that pass `test` in memory until a snapshot has them.
    pub(crate) fn withholding(mut self, test: fn(&[u8], &[u8]) -> bool) -> Kv {
        if let Kv::Disk(disk) = &mut self {
            disk.withheld = Withheld(test);
        }
        self
    }

    pub(super) fn withheld(&self) -> Withheld {
        match self {
            Kv::Disk(disk) => disk.withheld,
            Kv::Memory(_) => Withheld::NONE,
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
            journal.replay(|_, name, entry_key, value| {
                if (name, entry_key) == (tree, key) {
                    found = value;
                }
                Ok(())
            })?;
        }
        Ok(found)
    }

    /// Applies the journal to the journaled trees of the index. Most per-blob records are only
    /// located, and are applied later.
    pub(crate) fn replay_journal(&self) -> io::Result<()> {
        let Some((disk, journal)) = self.journal() else {
            return Ok(());
        };
        let unloaded = replay(journal, &disk.journaled_trees()?)?;
        journal.set_unloaded(unloaded, disk.index.was_closed_cleanly());
        if journal.has_unread_segments() {
            return Ok(());
        }
        // Startup waits for a stalled disk instead of failing.
        may_block(|| disk.load_next_shards())
    }

    /// Loads some of the journal's remaining per-blob records. Once all are loaded, compacts the
    /// journal if most of it is obsolete. This call blocks.
    pub fn compact_journal(&self) -> io::Result<()> {
        match self.journal() {
            Some((disk, journal)) => {
                // The next start reads the whole journal, and decides how to recover.
                let damaged = |error: &io::Error| drop(disk.damaged_file.set(error.to_string()));
                may_block(|| journal.locate_shards()).inspect_err(damaged)?;
                disk.load_next_shards()?;
                journal.compact(&disk.journaled_trees()?)
            }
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
    pub(crate) fn corruption(&self) -> Option<OpenError> {
        let Kv::Disk(disk) = self else {
            return None;
        };
        let path = disk.index.directory().to_owned();
        if let Some(what) = disk.reported_corruption.get() {
            let what = what.clone();
            return Some(OpenError::Damaged { path, what });
        }
        let what = disk.damaged_file.get().or(disk.index.corruption())?.clone();
        Some(OpenError::Index { path, what })
    }

    /// Records corruption that the store cannot detect itself. The description becomes part of
    /// [`OpenError::Damaged`].
    pub(crate) fn report_corruption(&self, description: String) {
        if let Kv::Disk(disk) = self {
            // Only the first error is reported.
            let _ = disk.reported_corruption.set(description);
        }
    }

    /// Returns the cell for the description that becomes part of [`OpenError::Index`].
    pub(crate) fn damaged_file(&self) -> Arc<OnceLock<String>> {
        match self {
            Kv::Disk(disk) => disk.damaged_file.clone(),
            Kv::Memory(_) => Arc::default(),
        }
    }

    /// Restores deleted journal files, and returns one that is lost, if any. Blocks.
    pub(crate) fn check_journal_files(&self) -> Option<PathBuf> {
        self.journal()?.1.check_files()
    }

    fn cache_share(&self, percent: u64) -> usize {
        match self {
            Kv::Disk(disk) => ((disk.cache_mib << 20) / 100 * percent) as usize,
            Kv::Memory(_) => MEMORY_CACHE_BYTES,
        }
    }

    pub(super) fn block_cache_bytes(&self) -> usize {
        self.cache_share(BLOCK_CACHE_PERCENT)
    }

    pub(super) fn write_buffer_bytes(&self) -> usize {
        let share = self.cache_share(WRITE_BUFFER_PERCENT);
        share.min(MAX_WRITE_BUFFER_BYTES)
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

    pub(crate) fn tree_names(&self) -> Vec<String> {
        match self {
            Kv::Disk(disk) => disk.index.tree_names(),
            Kv::Memory(store) => store.tree_names(),
        }
    }

    pub(crate) fn drop_tree(&self, name: &str) -> io::Result<()> {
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
    pub(crate) fn sync_then(&self, done: OnSynced) {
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
            Kv::Disk(disk) => {
                let is_complete = match disk.sharded_tree()? {
                    Some(tree) => blocking(move || tree.close()).await?,
                    None => true,
                };
                disk.index.close(CLOSE_TIMEOUT, is_complete).await
            }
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
