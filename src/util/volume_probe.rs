//! Tests whether the directories of a volume work, by writing, syncing and reading a few bytes.
//!
//! Each round probes one of the volume's main directories, and every directory in which a real
//! operation or an earlier probe has failed. The error of a real operation never counts by itself,
//! because one damaged file or a client may have caused it.
//!
//! On a volume with a staging directory, a probe also moves a file from there and removes it, as an
//! upload does. That file has one fixed name, which is no digest, so a directory that refuses the
//! removal keeps at most one.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use rustix::fs::{Advice, Mode, OFlags, fadvise};
use rustix::io::Errno;

use crate::util::durability::sync_parent;
use crate::util::locks::Locked;

/// The number of consecutive failures after which a directory is failing.
const MIN_FAILURES: u32 = 3;
/// Limits the syncs of one round. A fault of the whole volume shows in any directory.
const MAX_WATCHED_DIRECTORIES: usize = 8;
/// The name that a probe has for an instant, unless it uses `O_TMPFILE`.
pub(crate) const PROBE_NAME: &str = ".write-probe";
const CONTENT: [u8; 5] = *b"probe";

/// The entries that a volume's root directory is expected to have.
#[derive(Default)]
pub(crate) struct Layout {
    /// At least one of these exists while the volume is mounted. No write creates them.
    pub landmarks: &'static [&'static str],
    /// The main directories. If there are none, the root is probed.
    pub directories: &'static [&'static str],
    pub staging: Option<StagingDirectory>,
}

/// The main directory in which files are written before they are renamed into the others.
pub(crate) struct StagingDirectory {
    pub name: &'static str,
    /// A missing staging directory is created again only while this file contains `owner`.
    pub owner_file: &'static str,
    pub owner: String,
}

/// A directory whose probes keep failing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailingDirectory {
    pub path: PathBuf,
    /// The error of the last probe.
    pub error: String,
}

/// The probes of one volume.
#[derive(Default)]
pub(super) struct Probes {
    pub root: PathBuf,
    pub layout: Layout,
    state: Mutex<State>,
    /// Held while a probe may have a name, which all probes share.
    name_lock: Mutex<()>,
}

#[derive(Default)]
struct State {
    rounds: usize,
    /// Whether any probe has passed. Until then, the root may not have been created yet.
    has_passed: bool,
    /// The directories that every round probes, with their consecutive failures and the last error.
    watched: BTreeMap<PathBuf, (u32, String)>,
}

/// Returns whether `error` reports a lack of space, memory or file descriptors, which says nothing
/// about the volume.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    const SHORTAGES: [Errno; 8] = [
        Errno::NOSPC,
        Errno::DQUOT,
        Errno::NOMEM,
        Errno::NOBUFS,
        Errno::MFILE,
        Errno::NFILE,
        Errno::AGAIN,
        Errno::INTR,
    ];
    Errno::from_io_error(error).is_some_and(|errno| SHORTAGES.contains(&errno))
}

/// Returns whether a failing volume may have caused `error`.
pub(crate) fn is_storage_error(error: &io::Error) -> bool {
    error.raw_os_error().is_some() && error.kind() != io::ErrorKind::NotFound && !is_shortage(error)
}

impl Probes {
    pub fn new(root: &Path, layout: Layout) -> Probes {
        Probes {
            root: root.to_owned(),
            layout,
            state: Mutex::default(),
            name_lock: Mutex::default(),
        }
    }

    /// Includes `dir` in every round until it passes. Returns whether it was added.
    pub fn watch(&self, dir: &Path) -> bool {
        let watched = &mut self.state.locked().watched;
        let is_added = watched.len() < MAX_WATCHED_DIRECTORIES && !watched.contains_key(dir);
        if is_added {
            watched.insert(dir.to_owned(), Default::default());
        }
        is_added
    }

    pub fn failing(&self) -> Option<FailingDirectory> {
        let state = self.state.locked();
        let mut watched = state.watched.iter();
        let (path, (_, error)) = watched.find(|(_, (failures, _))| *failures >= MIN_FAILURES)?;
        Some(FailingDirectory {
            path: path.clone(),
            error: error.clone(),
        })
    }

    /// Probes the directories that are due, and calls `after_each` for each of them. Blocks.
    pub fn run_round(&self, after_each: impl Fn()) {
        self.restore_staging();
        for (dir, is_watched) in self.next_round() {
            let result = self.probe(&dir, is_watched);
            self.record(dir, result);
            after_each();
        }
    }

    /// Probes each main directory until it passes or counts as failing. Blocks.
    pub fn run_until_decided(&self) {
        for dir in self.layout.directories.iter().map(|it| self.root.join(it)) {
            for _ in 0..MIN_FAILURES {
                let result = self.probe(&dir, false);
                let has_passed = result.is_ok();
                self.record(dir.clone(), result);
                if has_passed {
                    break;
                }
            }
        }
    }

    /// Returns the directories of the next round, each with whether it is watched.
    fn next_round(&self) -> BTreeMap<PathBuf, bool> {
        let (mut state, directories) = (self.state.locked(), self.layout.directories);
        // The main directories take turns, so that an idle volume gets one sync per round.
        let main = match state.rounds.checked_rem(directories.len()) {
            Some(turn) => self.root.join(directories[turn]),
            None => self.root.clone(),
        };
        state.rounds = state.rounds.wrapping_add(1);
        let watched = state.watched.keys().map(|dir| (dir.clone(), true));
        [(main, false)].into_iter().chain(watched).collect()
    }

    /// Creates a missing staging directory, unless the volume is not the owner's.
    fn restore_staging(&self) {
        let Some(staging) = &self.layout.staging else {
            return;
        };
        let path = self.root.join(staging.name);
        let is_own_volume = || {
            let owner = fs::read_to_string(self.root.join(staging.owner_file));
            owner.is_ok_and(|owner| owner.trim() == staging.owner)
        };
        // If this fails, the directory's probe fails too.
        if path.try_exists().is_ok_and(|exists| !exists)
            && is_own_volume()
            && fs::DirBuilder::new().mode(0o700).create(&path).is_ok()
            && sync_parent(&path).is_ok()
        {
            tracing::warn!(path = %path.display(), "the staging directory was missing, and was created again; uploads that were in progress must be repeated");
        }
    }

    /// Tests once whether a file can be stored in `dir`.
    fn probe(&self, dir: &Path, is_named: bool) -> io::Result<()> {
        let Some(staging) = &self.layout.staging else {
            return self.probe_content(dir, is_named).map(drop);
        };
        let staging = self.root.join(staging.name);
        let _name = self.name_lock.locked();
        if dir == staging {
            return self.probe_content(dir, true).map(drop);
        }
        move_and_remove(&staging, self.probe_content(dir, is_named)?)
    }

    /// Writes and reads a file in `dir`, or in its parent if a write would create `dir`. Returns the
    /// directory that it used. Blocks.
    pub fn probe_content<'a>(&self, dir: &'a Path, is_named: bool) -> io::Result<&'a Path> {
        let mut landmarks = self.layout.landmarks.iter();
        let is_required = dir == self.root || landmarks.any(|name| dir == self.root.join(name));
        match (write_and_read(dir, is_named), dir.parent()) {
            (Err(error), Some(parent))
                if error.kind() == io::ErrorKind::NotFound && !is_required =>
            {
                self.probe_content(parent, is_named)
            }
            (result, _) => result.map(|()| dir),
        }
    }

    fn record(&self, dir: PathBuf, result: io::Result<()>) {
        let mut state = self.state.locked();
        match result {
            Ok(()) => {
                state.has_passed = true;
                state.watched.remove(&dir);
            }
            // Neither a failure nor a recovery.
            Err(error) if is_shortage(&error) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound && !state.has_passed => {}
            Err(error) => {
                let (failures, last_error) = state.watched.entry(dir).or_default();
                (*failures, *last_error) = (failures.saturating_add(1), error.to_string());
            }
        }
    }
}

/// Creates, writes, syncs and reads a file that leaves no trace in `dir`. A named file also tests
/// the directory's entries, but a concurrent listing can see it.
fn write_and_read(dir: &Path, is_named: bool) -> io::Result<()> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let unnamed = (!is_named).then(|| rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR));
    let file = match unnamed {
        Some(Ok(file)) => File::from(file),
        // Some file systems lack `O_TMPFILE`.
        _ => create_and_remove(&dir.join(PROBE_NAME))?,
    };
    file.write_all_at(&CONTENT, 0)?;
    file.sync_data()?;
    // Best effort: if the kernel ignores the advice, the page cache is read.
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    let mut read = [0; CONTENT.len()];
    file.read_exact_at(&mut read, 0)?;
    if read != CONTENT {
        return Err(io::Error::other(
            "a file lost the data that was just synced",
        ));
    }
    Ok(())
}

/// Renames an empty file from `staging` into `dir`, and removes it.
fn move_and_remove(staging: &Path, dir: &Path) -> io::Result<()> {
    let (from, to) = (staging.join(PROBE_NAME), dir.join(PROBE_NAME));
    // This failure is not one of `dir`. The probe of the staging directory reports it.
    if create(&from).is_err() {
        return Ok(());
    }
    let Err(error) = fs::rename(&from, &to) else {
        return remove(&to);
    };
    let _ = fs::remove_file(&from);
    if !is_storage_error(&error) {
        return Err(error);
    }
    Err(io::Error::other(format!(
        "failed to move a file here from {}: {error}",
        staging.display()
    )))
}

fn create_and_remove(path: &Path) -> io::Result<File> {
    let file = create(path)?;
    remove(path)?;
    Ok(file)
}

fn create(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    let options = options.read(true).write(true).create(true).mode(0o600);
    options.open(path)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        // A concurrent probe of the same directory may have removed the name.
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECTORIES: &[&str] = &["staging", "blobs"];

    fn layout() -> Layout {
        Layout {
            landmarks: &["staging"],
            directories: DIRECTORIES,
            staging: Some(StagingDirectory {
                name: "staging",
                owner_file: "node",
                owner: "1".to_owned(),
            }),
        }
    }

    fn volume() -> (tempfile::TempDir, Probes) {
        let dir = tempfile::tempdir().unwrap();
        for name in DIRECTORIES {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        let probes = Probes::new(dir.path(), layout());
        probes.run_round(|| ());
        (dir, probes)
    }

    fn failing_after(probes: &Probes, rounds: u32) -> Option<PathBuf> {
        (0..rounds).for_each(|_| probes.run_round(|| ()));
        probes.failing().map(|it| it.path)
    }

    #[test]
    fn each_main_directory_fails_after_repeated_errors_and_recovers() {
        for name in DIRECTORIES {
            let (dir, probes) = volume();
            let path = dir.path().join(name);
            fs::remove_dir(&path).unwrap();
            fs::write(&path, "a file in place of the directory").unwrap();
            assert_eq!(failing_after(&probes, MIN_FAILURES - 1), None);
            assert_eq!(failing_after(&probes, 2), Some(path.clone()));
            assert!(probes.failing().unwrap().error.contains("Not a directory"));

            fs::remove_file(&path).unwrap();
            fs::create_dir(&path).unwrap();
            assert_eq!(failing_after(&probes, 1), None);
            assert_eq!(fs::read_dir(&path).unwrap().count(), 0);
        }
    }

    #[test]
    fn another_directory_counts_once_it_is_watched_and_until_it_passes_itself() {
        let (dir, probes) = volume();
        let shard = dir.path().join("blobs/ab");
        fs::write(&shard, "a file in place of the directory").unwrap();
        assert_eq!(failing_after(&probes, 2 * MIN_FAILURES), None);
        assert!(probes.watch(&shard) && !probes.watch(&shard));
        assert_eq!(
            failing_after(&probes, 2 * MIN_FAILURES),
            Some(shard.clone())
        );

        // A write would create the directory again.
        fs::remove_file(&shard).unwrap();
        assert_eq!(failing_after(&probes, 1), None);
        assert_eq!(probes.next_round().len(), 1);
    }

    #[test]
    fn missing_directory_counts_only_if_no_write_would_create_it() {
        let (dir, probes) = volume();
        fs::remove_dir(dir.path().join("blobs")).unwrap();
        assert_eq!(failing_after(&probes, 2 * MIN_FAILURES), None);
        let staging = dir.path().join("staging");
        fs::remove_dir(&staging).unwrap();
        assert_eq!(failing_after(&probes, 2 * MIN_FAILURES), Some(staging));

        let root = dir.path().join("not yet created");
        let probes = Probes::new(&root, Layout::default());
        assert_eq!(failing_after(&probes, MIN_FAILURES), None);
        fs::create_dir(&root).unwrap();
        assert_eq!(failing_after(&probes, 1), None);
        fs::remove_dir(&root).unwrap();
        assert_eq!(failing_after(&probes, MIN_FAILURES), Some(root));
    }

    #[test]
    fn shortage_is_neither_a_failure_nor_a_recovery() {
        let (dir, probes) = volume();
        let fail = |errno: Errno| {
            (0..MIN_FAILURES).for_each(|_| probes.record(dir.path().to_owned(), Err(errno.into())));
            probes.failing().is_some()
        };
        for errno in [Errno::NOSPC, Errno::DQUOT, Errno::NOMEM, Errno::MFILE] {
            assert!(!fail(errno), "{errno}");
        }
        assert!(fail(Errno::ROFS) && fail(Errno::NFILE));
    }

    #[test]
    fn directory_that_refuses_a_rename_fails_and_no_file_remains() {
        let (dir, probes) = volume();
        let (staging, blobs) = (dir.path().join("staging"), dir.path().join("blobs"));
        // No file can replace a directory.
        fs::create_dir(blobs.join(PROBE_NAME)).unwrap();
        let error = move_and_remove(&staging, &blobs).unwrap_err();
        assert!(error.to_string().contains("failed to move"), "{error}");
        assert_eq!(fs::read_dir(&staging).unwrap().count(), 0);
        assert_eq!(failing_after(&probes, MIN_FAILURES), Some(blobs.clone()));

        // A probe whose removal has failed leaves its file to the next one.
        fs::remove_dir(blobs.join(PROBE_NAME)).unwrap();
        fs::write(blobs.join(PROBE_NAME), "").unwrap();
        fs::write(staging.join(PROBE_NAME), "").unwrap();
        assert_eq!(failing_after(&probes, 1), None);
        for path in [staging, blobs] {
            assert_eq!(fs::read_dir(path).unwrap().count(), 0);
        }
    }

    #[test]
    fn missing_staging_directory_is_created_only_on_the_owners_volume() {
        let (dir, probes) = volume();
        let staging = dir.path().join("staging");
        fs::remove_dir(&staging).unwrap();
        fs::write(dir.path().join("node"), "2\n").unwrap();
        let failing = failing_after(&probes, 2 * MIN_FAILURES);
        assert_eq!(failing, Some(staging.clone()));

        fs::write(dir.path().join("node"), "1\n").unwrap();
        assert_eq!(failing_after(&probes, 1), None);
        assert!(staging.is_dir());
    }
}
