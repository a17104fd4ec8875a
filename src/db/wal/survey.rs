//! Finds the readable entries of a write-ahead log without changing any file.
//!
//! The owner of the log compares the result with its other evidence, and only then has the files
//! cleaned up. A log that it rejects therefore stays as it was found.

use std::io;
use std::path::{Path, PathBuf};

use crate::db::set_aside;
use crate::db::wal::segment::{Segment, parse_first_index};
use crate::util::durability;

/// The runs of valid entries in a log's directory.
pub struct Survey {
    dir: PathBuf,
    /// The runs of each file, in index order. Every file has at least one.
    files: Vec<Vec<Segment>>,
}

/// Returns the first index of each segment in `dir`, in order.
pub fn list_segments(dir: &Path) -> io::Result<Vec<u64>> {
    let mut first_indexes = Vec::new();
    if dir.try_exists()? {
        for file in std::fs::read_dir(dir)? {
            first_indexes.extend(file?.file_name().to_str().and_then(parse_first_index));
        }
    }
    first_indexes.sort_unstable();
    Ok(first_indexes)
}

impl Survey {
    /// Verifies every segment in `dir`. A missing directory is an empty log.
    pub fn read(dir: &Path) -> io::Result<Survey> {
        Survey::read_segments(dir, &list_segments(dir)?)
    }

    /// Verifies only the segments that start at `first_indexes`, which must be sorted.
    pub fn read_segments(dir: &Path, first_indexes: &[u64]) -> io::Result<Survey> {
        let open = |first: &u64| Segment::open_runs(dir, *first);
        let files = first_indexes.iter().map(open).collect::<io::Result<_>>()?;
        Ok(Survey {
            dir: dir.to_owned(),
            files,
        })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns all runs in index order.
    pub fn runs(&self) -> impl Iterator<Item = &Segment> {
        self.files.iter().flatten()
    }

    /// Returns the first run of each file.
    pub fn into_first_runs(self) -> Vec<Segment> {
        let files = self.files.into_iter();
        files.filter_map(|runs| runs.into_iter().next()).collect()
    }

    /// Returns the first index at or after `from` whose entry is corrupt or absent.
    pub fn end_after(&self, from: u64) -> u64 {
        let extend = |end: u64, run: &Segment| match run.first <= end {
            true => end.max(run.next_index()),
            false => end,
        };
        self.runs().fold(from, extend)
    }

    /// Fails with a description unless every synced entry from `from` on is readable. `synced` is
    /// an entry that is known to have been synced, or 0. So are all files but the last.
    pub fn check(&self, from: u64, synced: u64) -> Result<(), String> {
        let end = self.end_after(from);
        let last_file = self.files.last().map_or(0, |runs| runs[0].first);
        if last_file <= end && (synced < end || synced == 0) {
            return Ok(());
        }
        let (dir, synced) = (self.dir.display(), synced.max(last_file.saturating_sub(1)));
        Err(format!(
            "entry {end} is corrupt or missing in the log files of {dir}, but this node had \
             acknowledged the entries up to {synced}"
        ))
    }

    /// Removes everything but the consecutive entries from `from` on, and returns their segments.
    /// Unreadable data is set aside in `store`. Call [`Self::check`] first.
    pub(super) fn clean_up(self, from: u64, store: &Path) -> io::Result<Vec<Segment>> {
        std::fs::create_dir_all(&self.dir)?;
        // Syncing files is useless unless their directory's own entry is durable too.
        durability::sync_parent(&self.dir)?;
        let end = self.end_after(from);
        let mut segments: Vec<Segment> = Vec::new();
        for mut runs in self.files {
            let is_needed = |run: &Segment| run.next_index() > from && run.first <= end;
            match runs.iter().position(is_needed) {
                Some(position) => segments.push(runs.swap_remove(position)),
                None if runs[0].tail()?.is_empty() => runs[0].remove()?,
                None => set_aside::move_file(store, runs[0].path())?,
            }
        }
        if let Some(last) = segments.last_mut() {
            let tail = last.tail()?;
            if tail.is_empty() {
                last.file.sync_all()?;
            } else {
                tracing::warn!(
                    path = %last.path().display(), next = end,
                    "truncating a partially written entry at the end of the log"
                );
                set_aside::save_tail(store, last.path(), &tail);
                last.truncate(end)?;
            }
        }
        durability::sync_dir(&self.dir)?;
        Ok(segments)
    }
}
