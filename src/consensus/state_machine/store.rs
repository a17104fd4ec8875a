//! Stores the replicated state as a layered tree whose base is the newest snapshot.
//!
//! A new snapshot is synced and named before readers switch to it, and the old one is deleted only
//! afterwards. A crash at any point therefore leaves a snapshot from which the log continues.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

use crate::consensus::raft::log_store::purged;
use crate::consensus::snapshot::file::{Reader, SnapshotFile};
use crate::consensus::snapshot::{content, file, indexed, receive};
use crate::consensus::state_machine::legacy;
use crate::consensus::state_machine::size::{SizeEstimate, SnapshotSizes};
use crate::db::decode::invalid;
use crate::db::kv::layered::sidecar::{Checked, IndexedFile};
use crate::db::kv::layered::tree::LayeredTree;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::applied::last_applied;
use crate::util::locks::Locked;

/// Key-value pairs per read. Small, because a value can be a 4 MiB manifest.
const MEASURE_PAGE_SIZE: usize = 16;
/// Replaying larger changes from the log takes less time than writing them to the index.
const MAX_SEALED_BYTES: u64 = 2 << 20;

/// The state tree and its snapshot directory. The methods that change either of them block.
pub struct StateStore {
    tree: Tree,
    snapshots: PathBuf,
    /// Locked while the layers or the snapshot files change, which includes a whole build.
    layered: Mutex<LayeredTree>,
    /// The base file and its last entry. Never locked during disk access.
    current: Mutex<Option<(pb::Applied, SnapshotFile)>>,
    /// The number of reasons to cancel builds: a waiting installation, or the seal.
    cancellations: AtomicUsize,
    failed_builds: AtomicUsize,
    size: SizeEstimate,
}

fn applied_of(file: &SnapshotFile) -> io::Result<pb::Applied> {
    Ok(Reader::open(file)?.header.applied.unwrap_or_default())
}

fn index_of(applied: &pb::Applied) -> Option<u64> {
    applied.last.map(|last| last.index)
}

/// Describes a store whose snapshot is missing or corrupt, although its log is purged.
pub fn uncovered_message(purged: u64) -> String {
    format!("no snapshot covers the purged log entries up to entry {purged}")
}

/// Opens the newest snapshot that is valid or can be repaired.
fn open_newest(dir: &Path) -> io::Result<Option<(IndexedFile, SnapshotFile)>> {
    for file in file::list(dir)? {
        match indexed::open(&file, &file.sidecar()) {
            Ok(opened) => return Ok(Some((opened, file))),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(path = %file.path.display(), %error, "failed to read a snapshot; skipping it");
            }
            Err(error) => return Err(error),
        }
    }
    indexed::restore_deleted(dir)
}

impl StateStore {
    /// Opens the state as it was sealed, or else as of the newest valid snapshot, and deletes the
    /// files that a crash left behind. Fails with `InvalidData` if the log does not continue from
    /// that state.
    pub fn open(kv: &Kv, snapshots: &Path) -> io::Result<StateStore> {
        let store = StateStore::inspect(kv, snapshots)?;
        store.clean_up(kv)?;
        Ok(store)
    }

    /// The first half of [`Self::open`]. Repairs a snapshot from its parity, but removes no file.
    pub fn inspect(kv: &Kv, snapshots: &Path) -> io::Result<StateStore> {
        std::fs::create_dir_all(snapshots)?;
        legacy::save_state(kv, snapshots)?;
        let (base, file) = open_newest(snapshots)?.unzip();
        let current = file
            .map(|file| io::Result::Ok((applied_of(&file)?, file)))
            .transpose()?;
        let layered = LayeredTree::open(kv, base, keys::CACHED_TABLES)?;
        Ok(StateStore {
            tree: layered.handle(),
            snapshots: snapshots.to_owned(),
            size: SizeEstimate::new(file::newest_bytes(snapshots), layered.changed_bytes()),
            layered: Mutex::new(layered),
            current: Mutex::new(current),
            cancellations: AtomicUsize::new(0),
            failed_builds: AtomicUsize::new(0),
        })
    }

    /// The second half of [`Self::open`].
    pub fn clean_up(&self, kv: &Kv) -> io::Result<()> {
        let (applied, purged) = (last_applied(&self.tree)?, purged(kv)?);
        if let Some(index) = purged.filter(|_| index_of(&applied) < purged) {
            return Err(invalid(uncovered_message(index)));
        }
        let base = self.current().map(|(_, file)| file);
        file::set_aside_newer(&self.snapshots, base.as_ref())?;
        receive::sweep(&self.snapshots, &applied)?;
        file::keep_newest(&self.snapshots, true)?;
        // openraft purges the log up to a state that is ahead of it, even without a snapshot.
        if self.snapshot_index() < purged {
            self.freeze()?;
            self.build_snapshot()?;
        }
        Ok(())
    }

    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    pub fn snapshots(&self) -> &Path {
        &self.snapshots
    }

    /// Returns the snapshot that the state is based on, and its last entry, without reading it.
    pub fn current(&self) -> Option<(pb::Applied, SnapshotFile)> {
        self.current.locked().clone()
    }

    /// Returns the index of the last entry that the snapshot covers.
    pub fn snapshot_index(&self) -> Option<u64> {
        self.current().and_then(|(applied, _)| index_of(&applied))
    }

    /// Records that `file` has become the base, and deletes the previous snapshot.
    fn set_current(&self, applied: pb::Applied, file: SnapshotFile) -> io::Result<()> {
        self.size.set_snapshot(std::fs::metadata(&file.path)?.len());
        *self.current.locked() = Some((applied, file));
        file::keep_newest(&self.snapshots, false)
    }

    /// Returns whether the snapshot's files were deleted or resized. They are still open, so a new
    /// snapshot can usually replace them. Does not wait, so it returns `false` during a build.
    pub fn is_snapshot_lost(&self) -> bool {
        self.layered
            .try_lock()
            .is_ok_and(|layered| layered.is_base_lost())
    }

    /// Returns the approximate size of the changes since the last freeze or start.
    pub fn changed_bytes(&self) -> u64 {
        self.size.changed()
    }

    /// Returns an upper bound on the size of the state.
    pub fn estimated_bytes(&self) -> u64 {
        self.size.get()
    }

    pub(crate) fn snapshot_sizes(&self) -> SnapshotSizes {
        self.size.snapshot_sizes()
    }

    /// Reads the whole state to correct the estimate of its size. Does nothing during a build.
    pub fn measure(&self) -> io::Result<()> {
        let Ok(_layered) = self.layered.try_lock() else {
            return Ok(());
        };
        let (changed, mut bytes) = (self.size.changed(), 0);
        self.tree.for_each_page(MEASURE_PAGE_SIZE, |page| {
            bytes += page
                .iter()
                .map(|(key, value)| file::pair_bytes(key, value))
                .sum::<u64>();
            if self.is_canceled() {
                Err(io::ErrorKind::Interrupted.into())
            } else {
                Ok(())
            }
        })?;
        self.size.set(bytes, changed);
        Ok(())
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LayeredTree> {
        self.layered.locked()
    }

    pub(super) fn is_canceled(&self) -> bool {
        self.cancellations.load(Ordering::Relaxed) > 0
    }

    /// Selects the current state for the next snapshot. Does nothing once the store is sealed.
    pub fn freeze(&self) -> io::Result<()> {
        let mut layered = self.lock();
        if self.is_canceled() {
            return Ok(());
        }
        self.freeze_layers(&mut layered)
    }

    fn freeze_layers(&self, layered: &mut LayeredTree) -> io::Result<()> {
        let bytes = self.size.get();
        layered.freeze()?;
        self.size.set(bytes, self.size.changed());
        Ok(())
    }

    /// Writes the frozen state as a snapshot, and makes that the base. Fails with `Interrupted` if
    /// the build is canceled or has been overtaken by an installation. A build that replaces a lost
    /// snapshot cannot be canceled.
    pub fn build_snapshot(&self) -> io::Result<(pb::Applied, SnapshotFile)> {
        self.merge_frozen(&mut self.lock())
    }

    /// Returns how many of the builds that Raft has started ended without a snapshot.
    pub fn failed_builds(&self) -> usize {
        self.failed_builds.load(Ordering::Relaxed)
    }

    pub(super) fn record_failed_build(&self) {
        self.failed_builds.fetch_add(1, Ordering::Relaxed);
    }

    fn merge_frozen(&self, layered: &mut LayeredTree) -> io::Result<(pb::Applied, SnapshotFile)> {
        let must_finish = layered.is_base_lost();
        let layers = layered.frozen().ok_or(io::ErrorKind::Interrupted)?;
        let written = content::write_merged(&self.snapshots, layers, |bytes| {
            self.size.set_built(bytes);
            must_finish || !self.is_canceled()
        });
        self.size.set_built(0);
        let (applied, built) = written?;
        layered.replace_frozen(IndexedFile::open(&built.path, &built.sidecar())?)?;
        self.set_current(applied.clone(), built.clone())?;
        Ok((applied, built))
    }

    /// Verifies a snapshot, moves or copies it into the snapshot directory, and replaces the state
    /// with it. Cancels a running build, unless that replaces a lost snapshot. An invalid snapshot
    /// changes nothing.
    pub fn install(&self, received: &SnapshotFile) -> io::Result<()> {
        self.cancellations.fetch_add(1, Ordering::Relaxed);
        let mut layered = self.lock();
        self.cancellations.fetch_sub(1, Ordering::Relaxed);
        // The file can be in a backup, which must not be modified.
        let sidecar = received.sidecar();
        let sidecar = self.snapshots.join(sidecar.file_name().unwrap_or_default());
        indexed::open(received, &sidecar)?;
        let applied = applied_of(received)?;
        let installed = SnapshotFile::named(&self.snapshots, &file::name(&applied));
        std::fs::rename(sidecar, installed.sidecar())?;
        file::adopt(&self.snapshots, received, &applied)?;
        layered.replace_all(IndexedFile::open(&installed.path, &installed.sidecar())?)?;
        self.set_current(applied, installed)
    }

    /// Repairs the corruption that a read has found in the snapshot, and then checks one of its
    /// groups, if a number is given. Returns `None` while the snapshot is being replaced.
    pub fn scrub(&self, group: Option<u64>) -> io::Result<Option<Checked>> {
        let layered = self.layered.try_lock().ok();
        layered.map(|layered| layered.scrub(group)).transpose()
    }

    /// Like [`Self::seal`], but leaves large changes to the next start if `has_log_from` confirms that
    /// the log is intact from the given index on.
    pub fn close(&self, has_log_from: impl FnOnce(u64) -> bool) -> io::Result<()> {
        let layered = self.end_builds();
        let growth = self
            .estimated_bytes()
            .saturating_sub(file::newest_bytes(&self.snapshots));
        if growth.max(self.changed_bytes()) <= MAX_SEALED_BYTES
            || layered.is_base_lost()
            || !has_log_from(self.snapshot_index().map_or(0, |index| index + 1))
        {
            return layered.seal();
        }
        layered.abandon()
    }

    /// Cancels all builds, and lets the next start reuse the state without replaying the log.
    pub fn seal(&self) -> io::Result<()> {
        self.end_builds().seal()
    }

    /// Cancels running and future builds, and returns the locked tree. If the snapshot is lost,
    /// writes a new one first, because the open file is its only copy.
    fn end_builds(&self) -> MutexGuard<'_, LayeredTree> {
        self.cancellations.fetch_add(1, Ordering::Relaxed);
        let mut layered = self.lock();
        if layered.is_base_lost() {
            let frozen = self.freeze_layers(&mut layered);
            if let Err(error) = frozen.and_then(|()| self.merge_frozen(&mut layered)) {
                tracing::warn!(%error, "failed to replace the missing metadata snapshot");
            }
        }
        layered
    }
}
