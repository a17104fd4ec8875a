//! Opens, closes and deletes the sled database.
//!
//! The database is trusted only after a clean shutdown, which syncs all its files and then creates
//! the marker file `whole`. Opening the database removes the marker before anything else is
//! written.

use std::fs::File;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, panic};

use crate::db::kv::error::OpenError;
use crate::db::kv::sled::preallocate::Preallocator;
use crate::db::kv::sled::read_gate::ReadGate;
use crate::db::kv::sled::tree::{FirstCorruption, Tree, from_sled};
use crate::util::durability;
use crate::util::locks::Locked;
use crate::util::shared::{Shared, share};
use crate::util::tasks::blocking;

const DB_FILE: &str = "db";
const CLEAN_SHUTDOWN_FILE: &str = "whole";
/// A flush that takes longer than this may be hung.
const FLUSH_OVERDUE_AFTER: Duration = Duration::from_millis(100);
/// How often sled's background thread cleans a segment of 512 KiB, and then syncs the file.
///
/// While it has more free segments than full ones, sled may move the same pages again and again.
/// This interval therefore also limits the writes of an idle node.
const CLEAN_EVERY_MS: u64 = 10_000;

/// An open sled database.
#[derive(Clone)]
pub struct Store {
    db: Shared<sled::Db>,
    dir: PathBuf,
    preallocator: Arc<Preallocator>,
    reads: Arc<ReadGate>,
    corruption: FirstCorruption,
    was_closed_cleanly: bool,
}

/// Durably removes the clean shutdown marker, and returns whether it existed.
fn take_clean_shutdown_marker(dir: &Path) -> io::Result<bool> {
    match std::fs::remove_file(dir.join(CLEAN_SHUTDOWN_FILE)) {
        Ok(()) => durability::sync_dir(dir).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the files in `dir` that belong to sled. The directory has other content too.
fn sled_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == DB_FILE || name == "conf" || name.starts_with("snap.") {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Waits until sled has released its file lock. Its threads exit shortly after the last handle is
/// dropped.
async fn wait_until_closed(dir: &Path, limit: Duration) -> io::Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    let deadline = Instant::now() + limit;
    loop {
        match File::open(dir.join(DB_FILE))?.try_lock() {
            Ok(()) => return Ok(()),
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Err(_) => return Err(io::Error::other("the metadata store was not closed")),
        }
    }
}

impl Store {
    /// Opens or creates the database in `dir`, with a page cache of `cache_mib` MiB.
    pub fn open(dir: &Path, cache_mib: u64) -> Result<Store, OpenError> {
        let io_error = |source| OpenError::io(dir, source);
        std::fs::create_dir_all(dir).map_err(io_error)?;
        let was_closed_cleanly = take_clean_shutdown_marker(dir).map_err(io_error)?;
        // The node also calls `flush` itself, so that it notices when a flush hangs.
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(cache_mib << 20)
            .flush_every_ms(Some(CLEAN_EVERY_MS));
        // The panic hook is global. Without this lock, concurrent calls could leave the silent hook
        // installed.
        static PANIC_HOOK_LOCK: std::sync::Mutex<()> = std::sync::Mutex::new(());
        let guard = PANIC_HOOK_LOCK.locked();
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(|_| {}));
        let opened = panic::catch_unwind(AssertUnwindSafe(|| config.open()));
        panic::set_hook(previous_hook);
        drop(guard);
        let damaged = |reason| OpenError::damaged(dir, reason);
        let db = match opened {
            Ok(Ok(db)) => db,
            Ok(Err(sled::Error::Io(error))) if error.to_string().contains("lock") => {
                return Err(OpenError::Busy {
                    path: dir.to_owned(),
                });
            }
            Ok(Err(sled::Error::Io(error))) => return Err(io_error(error)),
            Ok(Err(error)) => return Err(damaged(error.to_string())),
            Err(_) => {
                return Err(damaged(
                    "the storage engine panicked while opening it".to_owned(),
                ));
            }
        };
        let preallocator = Arc::new(Preallocator::open(dir).map_err(io_error)?);
        Ok(Store {
            db: share(db),
            dir: dir.to_owned(),
            preallocator,
            reads: Arc::default(),
            corruption: FirstCorruption::default(),
            was_closed_cleanly,
        })
    }

    pub(crate) fn exists(dir: &Path) -> bool {
        dir.join(DB_FILE).exists()
    }

    /// Returns whether the database in `dir` is neither in use nor marked as closed cleanly. Unlike
    /// opening it, this takes no time.
    pub(crate) fn was_abandoned(dir: &Path) -> bool {
        !dir.join(CLEAN_SHUTDOWN_FILE).exists()
            && File::open(dir.join(DB_FILE)).is_ok_and(|file| file.try_lock().is_ok())
    }

    /// Deletes the database in `dir`, after waiting for sled to release it.
    pub fn delete(dir: &Path) -> io::Result<()> {
        if let Ok(file) = File::open(dir.join(DB_FILE)) {
            file.lock()?;
        }
        for file in sled_files(dir)? {
            std::fs::remove_file(file)?;
        }
        durability::sync_dir(dir)
    }

    /// Writes sled's buffer to its file. Calls must not overlap.
    pub async fn flush(&self) -> io::Result<()> {
        let (db, preallocator) = (self.db.clone(), self.preallocator.clone());
        let mut flush = std::pin::pin!(blocking(move || {
            // Cleaning uses space, and truncates the file, even while the node writes nothing.
            preallocator.top_up();
            db.flush().map(drop).map_err(from_sled)
        }));
        if let Ok(flushed) = tokio::time::timeout(FLUSH_OVERDUE_AFTER, &mut flush).await {
            return flushed;
        }
        self.reads.set_flush_overdue(true);
        let flushed = flush.await;
        self.reads.set_flush_overdue(false);
        flushed
    }

    /// Flushes the database, waits up to `limit` for sled to release it, syncs its files and marks
    /// the shutdown as clean. Unless the database `is_complete`, the next start rebuilds it.
    pub async fn close(self, limit: Duration, is_complete: bool) -> io::Result<()> {
        let (db, dir) = (self.db.clone(), self.dir.clone());
        drop(self);
        blocking(move || db.flush().map(drop).map_err(from_sled)).await?;
        wait_until_closed(&dir, limit).await?;
        let sync = move || {
            for file in sled_files(&dir)? {
                File::open(file)?.sync_all()?;
            }
            if is_complete {
                File::create(dir.join(CLEAN_SHUTDOWN_FILE))?.sync_all()?;
            }
            durability::sync_dir(&dir)
        };
        tokio::task::spawn_blocking(sync)
            .await
            .map_err(io::Error::other)?
    }

    pub fn directory(&self) -> &Path {
        &self.dir
    }

    /// Returns whether the last shutdown was clean.
    pub(crate) fn was_closed_cleanly(&self) -> bool {
        self.was_closed_cleanly
    }

    /// Returns the first corruption that was detected since the database was opened.
    pub(crate) fn corruption(&self) -> Option<&String> {
        self.corruption.get()
    }

    pub fn tree(&self, name: &str) -> io::Result<Tree> {
        Ok(Tree {
            tree: share(self.db.open_tree(name).map_err(from_sled)?),
            preallocator: self.preallocator.clone(),
            reads: self.reads.clone(),
            corruption: self.corruption.clone(),
        })
    }

    pub(crate) fn tree_names(&self) -> Vec<String> {
        let names = self.db.tree_names();
        names
            .iter()
            .filter_map(|name| std::str::from_utf8(name).ok().map(str::to_owned))
            .collect()
    }

    pub(crate) fn drop_tree(&self, name: &str) -> io::Result<()> {
        self.db.drop_tree(name).map(|_| ()).map_err(from_sled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_idle_store_cleans_the_segments_that_writes_left_behind() {
        let dir = tempfile::tempdir().unwrap();
        // Each segment keeps a few small records among many deleted ones.
        let config = sled::Config::new().path(dir.path()).flush_every_ms(None);
        let db = config.open().unwrap();
        let key = |table: u64, n: u64| {
            [table, n.wrapping_mul(0x9e37_79b9_7f4a_7c15)].map(u64::to_be_bytes)
        };
        for n in 100..12_000 {
            db.insert(key(0, n).concat(), &[7; 8]).unwrap();
            db.insert(key(1, n).concat(), vec![7; 1000]).unwrap();
            db.remove(key(1, n - 100).concat()).unwrap();
        }
        db.flush().unwrap();
        drop(db);
        let limit = Duration::from_secs(60);
        wait_until_closed(dir.path(), limit).await.unwrap();

        let store = Store::open(dir.path(), 16).unwrap();
        // sled examines the segments of an earlier run only after it has filled a new one.
        for n in 0..600u16 {
            let filler = n.to_be_bytes().repeat(1500);
            store.db.insert("filler", filler).unwrap();
        }
        let contents = async || {
            store.flush().await.unwrap();
            std::fs::read(dir.path().join(DB_FILE)).unwrap()
        };
        let (before, deadline) = (contents().await, Instant::now() + limit);
        while contents().await == before {
            assert!(Instant::now() < deadline, "no page was moved");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(store.db.range(..key(1, 0).concat()).count(), 11_900);
    }
}
