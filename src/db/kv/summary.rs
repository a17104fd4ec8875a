//! Lets a start skip the older segments of the local journal.
//!
//! A *summary* is an ordinary journal entry that repeats every pair except the per-blob records. A
//! start therefore needs only the segment with the latest summary and those after it. A file names
//! that entry. It is only a hint: if it is missing or wrong, the start reads every segment.

use std::io;
use std::path::Path;

use crate::db::decode::invalid;
use crate::db::wal::segment::Segment;
use crate::db::wal::survey::{Survey, list_segments};

const HINT_FILE: &str = "summary";

/// Returns the index of the latest summary in the journal directory `dir`, if one is recorded.
pub fn read_hint(dir: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(dir.join(HINT_FILE));
    text.ok()?.parse().ok()
}

pub fn write_hint(dir: &Path, index: u64) -> io::Result<()> {
    std::fs::write(dir.join(HINT_FILE), index.to_string())
}

/// Makes the next start read every segment.
pub fn remove_hint(dir: &Path) {
    let _ = std::fs::remove_file(dir.join(HINT_FILE));
}

/// Verifies the segments that a start needs. Also returns the first index of each skipped one. A
/// summary is an entry that begins with `marker`.
pub fn survey_recent(dir: &Path, marker: &[u8]) -> io::Result<(Survey, Vec<u64>)> {
    if let Some(index) = read_hint(dir) {
        let mut skipped = list_segments(dir)?;
        let position = skipped.partition_point(|first| *first <= index);
        let recent = Survey::read_segments(dir, &skipped.split_off(position.saturating_sub(1)))?;
        let run = recent.runs().next();
        let run = run.filter(|run| (run.first..run.next_index()).contains(&index));
        let entries = run.map(|run| run.read(index, index + 1, 0)).transpose()?;
        if entries.is_some_and(|entries| entries.iter().any(|entry| entry.starts_with(marker))) {
            return Ok((recent, skipped));
        }
    }
    Ok((Survey::read(dir)?, Vec::new()))
}

/// Verifies the `skipped` segments, which must contain every entry from the first one up to `end`.
pub fn verify_skipped(dir: &Path, skipped: &[u64], end: u64) -> io::Result<Vec<Segment>> {
    let survey = Survey::read_segments(dir, skipped)?;
    let first = skipped.first().copied().unwrap_or(end);
    survey.check(first, end - 1).map_err(invalid)?;
    Ok(survey.into_first_runs())
}
