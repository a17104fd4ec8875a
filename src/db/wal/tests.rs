//! Tests the segmented log against a model across restarts, and its recovery from torn writes and
//! corruption.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use bytes::Bytes;
use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};
use proptest::prop_oneof;

use crate::db::wal::files::SegmentedLog;
use crate::db::wal::survey::Survey;

/// A small segment size, so that each test has several segments.
const SEGMENT_BYTES: u64 = 500;

fn open_with(dir: &Path, from: u64, segment_bytes: u64) -> Result<SegmentedLog, String> {
    let (survey, store) = (Survey::read(dir).unwrap(), tempfile::tempdir().unwrap());
    survey.check(from, 0)?;
    Ok(SegmentedLog::open_with(survey, from, store.path(), segment_bytes).unwrap())
}

fn open(dir: &Path, from: u64) -> SegmentedLog {
    open_with(dir, from, SEGMENT_BYTES).unwrap()
}

fn sync(log: &SegmentedLog) {
    let (done, is_done) = mpsc::channel();
    log.sync_then(Box::new(move |result| done.send(result).unwrap()));
    is_done.recv().unwrap().unwrap();
}

fn entry(index: u64, term: u8, size: usize) -> Vec<u8> {
    let mut entry = vec![term; size + 9];
    entry[..8].copy_from_slice(&index.to_le_bytes());
    entry
}

fn fill(log: &SegmentedLog, count: u64) {
    for index in 0..count {
        log.append(index, &[entry(index, 1, 40)]).unwrap();
    }
    sync(log);
}

fn file_names(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).unwrap();
    let mut paths: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths
}

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<usize>),
    Truncate(u64),
    Purge(u64),
    Reopen,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let sizes = proptest::collection::vec(0usize..300, 1..5);
    let step = prop_oneof![
        4 => sizes.prop_map(Step::Append),
        1 => (0u64..8).prop_map(Step::Truncate),
        1 => (0u64..8).prop_map(Step::Purge),
        1 => any::<()>().prop_map(|()| Step::Reopen),
    ];
    proptest::collection::vec(step, 1..40)
}

proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig { cases: 64, ..Default::default() })]

    #[test]
    fn matches_model(steps in steps(), reads in proptest::collection::vec((0u64..60, 0u64..60, 0usize..900), 4)) {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), 0);
        let (mut model, mut from, mut next) = (BTreeMap::<u64, Vec<u8>>::new(), 0u64, 0u64);
        for (number, step) in steps.iter().enumerate() {
            match step {
                Step::Append(sizes) => {
                    let term = u8::try_from(number).unwrap();
                    let entries: Vec<_> = (next..).zip(sizes).map(|(index, size)| entry(index, term, *size)).collect();
                    log.append(next, &entries).unwrap();
                    model.extend((next..).zip(entries));
                    next += sizes.len() as u64;
                }
                Step::Truncate(count) => {
                    next = next.saturating_sub(*count).max(from);
                    log.truncate(next);
                    model.retain(|index, _| *index < next);
                }
                Step::Purge(count) => {
                    // Installing a snapshot can purge past the end of the log.
                    from += count;
                    next = next.max(from);
                    log.purge(from).unwrap();
                    model.retain(|index, _| *index >= from);
                }
                Step::Reopen => {
                    drop(log);
                    log = open(dir.path(), from);
                }
            }
            let retained = log.bytes();
            prop_assert_eq!(retained, model.values().map(|entry| entry.len() as u64 + 8).sum::<u64>());
            if let Some((_, last)) = model.last_key_value() {
                let found = log.last().unwrap();
                prop_assert_eq!(found.as_deref(), Some(last.as_slice()));
            }
            for (start, end, max) in &reads {
                let found = log.read(*start, *end, *max).unwrap();
                let expected: Vec<Bytes> = model.range(*start..*end.max(start)).map(|(_, entry)| Bytes::from(entry.clone())).collect();
                prop_assert!(expected.starts_with(&found), "{start}..{end}");
                prop_assert!(found.is_empty() == expected.is_empty(), "at least one");
                let bytes_before_last: usize = found.iter().rev().skip(1).map(Bytes::len).sum();
                prop_assert!(bytes_before_last <= *max, "{bytes_before_last} bytes and one entry more");
            }
            let all = log.read(0, u64::MAX, usize::MAX).unwrap();
            prop_assert_eq!(all.len(), model.len());
        }
    }
}

#[test]
fn torn_write_preserves_earlier_entries() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), 0);
    fill(&log, 4);
    let before = log.bytes();
    drop(log);
    let path = file_names(dir.path()).pop().unwrap();
    let original = std::fs::read(&path).unwrap();
    let last_starts = usize::try_from(before / 4 * 3).unwrap();
    for cut in last_starts..usize::try_from(before).unwrap() {
        // A power cut either truncates the file or leaves zeros in place of the write.
        for rest in [0, 64] {
            let mut torn = original[..cut].to_vec();
            torn.resize(cut + rest, 0);
            std::fs::write(&path, torn).unwrap();
            let log = open(dir.path(), 0);
            // The entry does not end in zeros, so padding cannot complete its frame.
            let retained = log.read(0, u64::MAX, usize::MAX).unwrap().len() as u64;
            assert_eq!(retained, 3, "cut at {cut}");
            log.append(retained, &[entry(retained, 2, 7)]).unwrap();
            sync(&log);
            drop(log);
            let reopened = open(dir.path(), 0).read(0, 9, usize::MAX).unwrap();
            assert_eq!(reopened.last().unwrap().as_ref(), entry(retained, 2, 7));
        }
    }
}

#[test]
fn never_returns_entry_corrupted_before_open() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), 0);
    fill(&log, 20);
    let intact = log.read(0, u64::MAX, usize::MAX).unwrap();
    drop(log);
    let files = file_names(dir.path());
    assert!(files.len() > 2);
    for (number, path) in files.iter().enumerate() {
        let original = std::fs::read(path).unwrap();
        for offset in 0..original.len().min(600) {
            let mut flipped = original.clone();
            flipped[offset] ^= 0x10;
            std::fs::write(path, &flipped).unwrap();
            match open_with(dir.path(), 0, SEGMENT_BYTES) {
                Ok(log) => {
                    assert_eq!(number, files.len() - 1, "only the last segment may be torn");
                    let found = log.read(0, u64::MAX, usize::MAX).unwrap();
                    assert!(intact.starts_with(&found));
                }
                Err(what) => assert!(what.contains("log file"), "{what}"),
            }
            std::fs::write(path, &original).unwrap();
        }
    }
}

#[test]
fn detects_corruption_after_open() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), 0);
    fill(&log, 3);
    let path = file_names(dir.path()).pop().unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[70] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = log.read(1, 2, usize::MAX).unwrap_err();
    assert!(error.to_string().contains("entry 1"), "{error}");
    assert_eq!(log.read(0, 1, usize::MAX).unwrap().len(), 1);
}

#[test]
fn missing_segment_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    fill(&open(dir.path(), 0), 30);
    let files = file_names(dir.path());
    std::fs::remove_file(&files[1]).unwrap();
    let opened = open_with(dir.path(), 0, SEGMENT_BYTES);
    assert!(opened.is_err());
    // A missing segment is harmless if all of its entries were purged.
    std::fs::remove_file(&files[0]).unwrap();
    let first = open(dir.path(), 25).read(25, 26, usize::MAX).unwrap();
    assert_eq!(first, [entry(25, 1, 40)]);
}

#[test]
fn rejects_out_of_order_append() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), 0);
    fill(&log, 3);
    assert!(log.append(4, &[entry(4, 1, 1)]).is_err());
    assert!(log.append(2, &[entry(2, 1, 1)]).is_err());
    log.append(3, &[entry(3, 1, 1)]).unwrap();
}

/// The disk can fill up at any time, including after a truncation or near the end of a segment.
#[test]
fn always_preallocates_space() {
    const PREALLOCATED: u64 = 3 << 20;
    let dir = tempfile::tempdir().unwrap();
    let is_preallocated = || {
        let last = file_names(dir.path()).pop().unwrap().metadata().unwrap();
        last.blocks() * 512 >= last.len() + PREALLOCATED
    };
    let log = open_with(dir.path(), 0, PREALLOCATED).unwrap();
    for index in 0..10 {
        log.append(index, &[entry(index, 1, 700_000)]).unwrap();
        assert!(is_preallocated(), "after entry {index}");
    }
    for from in (1..10).rev() {
        log.truncate(from);
        assert!(is_preallocated(), "without entry {from}");
    }
    drop(log);
    open_with(dir.path(), 0, PREALLOCATED).unwrap();
    assert!(is_preallocated(), "after a start");
}

proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig { cases: 64, ..Default::default() })]

    /// Each frame has 57 bytes.
    #[test]
    fn corruption_costs_only_the_entries_that_it_touches(start in 0usize..1000, len in 1usize..300, noise in any::<u8>()) {
        let dir = tempfile::tempdir().unwrap();
        fill(&open_with(dir.path(), 0, 1 << 20).unwrap(), 30);
        let path = file_names(dir.path()).pop().unwrap();
        let intact = std::fs::read(&path).unwrap();
        let mut bytes = intact[..2000].to_vec();
        bytes[start..start + len].fill(noise);
        std::fs::write(&path, &bytes).unwrap();
        let is_intact = |index: &u64| {
            let frame = *index as usize * 57..(*index as usize + 1) * 57;
            bytes[frame.clone()] == intact[frame]
        };
        let survey = Survey::read(dir.path()).unwrap();
        let found: Vec<u64> = survey.runs().flat_map(|run| run.first..run.next_index()).collect();
        prop_assert_eq!(&found, &(0..30).filter(is_intact).collect::<Vec<_>>());
        prop_assert_eq!(survey.check(0, 29).is_ok(), found.len() == 30);
        prop_assert_eq!(&std::fs::read(&path).unwrap(), &bytes);

        // Once those entries are purged, the rest of the segment is used, also after an append.
        let from = ((start + len).div_ceil(57)) as u64;
        prop_assert_eq!(survey.check(from, 29), Ok(()));
        open(dir.path(), from).append(30, &[entry(30, 1, 40)]).unwrap();
        let expected: Vec<_> = (from..31).map(|index| entry(index, 1, 40)).collect();
        prop_assert_eq!(open(dir.path(), from).read(0, 99, usize::MAX).unwrap(), expected);
    }
}

#[test]
fn torn_tail_is_set_aside() {
    let store = tempfile::tempdir().unwrap();
    let dir = store.path().join("log");
    fill(&open(&dir, 0), 2);
    let path = file_names(&dir).pop().unwrap();
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..100]).unwrap();
    SegmentedLog::open(Survey::read(&dir).unwrap(), 0, store.path()).unwrap();
    let saved = file_names(&store.path().join("damaged")).pop().unwrap();
    assert_eq!(std::fs::read(saved).unwrap(), bytes[57..100]);
}
