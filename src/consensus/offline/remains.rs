//! Reads every intact record of a store's snapshot, however damaged the rest is.

use std::io;
use std::path::Path;

use crate::consensus::snapshot::file;
use crate::consensus::snapshot::file::{Reader, SnapshotFile};
use crate::db::kv::layered::block::take_pair;
use crate::db::kv::layered::sidecar::IndexedFile;
use crate::db::kv::tree::Tree;
use crate::model::proto::state::v1 as pb;

/// The kinds of keys that an operator must recreate, by their first byte.
const SUBJECTS: [(&[u8], &str); 9] = [
    (b"blgv", "images and tags"),
    (b"aSGI", "accounts and groups"),
    (b"s", "policies"),
    (b"L", "legal holds"),
    (b"P", "identity providers"),
    (b"O", "upstream registries"),
    (b"V", "webhooks"),
    (b"R", "scanners"),
    (b"6", "replication rules"),
];

/// Sorts after every key.
const LAST_KEY: &[u8] = &[u8::MAX];

/// What was read from a snapshot.
#[derive(Default)]
pub(super) struct Remains {
    /// The last entry that the snapshot covers.
    pub last: Option<pb::LogId>,
    /// The keys of each unreadable part: those after the first key, up to the second.
    gaps: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Remains {
    /// Describes a complete state.
    pub fn whole(last: pb::LogId) -> Remains {
        Remains {
            last: Some(last),
            gaps: Vec::new(),
        }
    }

    /// Describes a snapshot of which nothing is left.
    pub fn nothing(last: pb::LogId) -> Remains {
        Remains {
            last: Some(last),
            gaps: vec![(Vec::new(), LAST_KEY.to_vec())],
        }
    }

    /// Returns whether `key` would have been in an unreadable part.
    pub fn lacks(&self, key: &[u8]) -> bool {
        let mut gaps = self.gaps.iter();
        gaps.any(|(after, last)| after.as_slice() < key && key <= last.as_slice())
    }

    /// Describes the unreadable parts, if there are any.
    pub fn loss(&self) -> Option<String> {
        let is_in_gap = |kind: &u8| {
            let mut gaps = self.gaps.iter();
            gaps.any(|(after, last)| (after.first()..=last.first()).contains(&Some(kind)))
        };
        let subjects = SUBJECTS
            .iter()
            .filter(|(kinds, _)| kinds.iter().any(is_in_gap));
        let subjects: Vec<&str> = subjects.map(|(_, subject)| *subject).collect();
        (!self.gaps.is_empty()).then(|| match subjects.is_empty() {
            true => "parts of the snapshot that hold only internal records".to_owned(),
            false => format!(
                "parts of the snapshot that may have held {}",
                subjects.join(", ")
            ),
        })
    }
}

/// Copies the readable pairs of the newest snapshot in `dir` to `tree`.
pub(super) fn read_snapshot(dir: &Path, tree: &Tree) -> io::Result<Remains> {
    let Some(snapshot) = dir
        .exists()
        .then(|| file::list(dir))
        .transpose()?
        .into_iter()
        .flatten()
        .next()
    else {
        return Ok(Remains::default());
    };
    let (mut gaps, mut last) = (Vec::new(), Vec::new());
    if let Ok(indexed) = IndexedFile::open(&snapshot.path, &snapshot.sidecar()) {
        indexed.salvage(|last_key, block| {
            let previous = std::mem::replace(&mut last, last_key.to_vec());
            gaps.extend(block.is_none().then(|| (previous, last.clone())));
            let mut pairs = block.unwrap_or_default();
            while !pairs.is_empty() {
                let (key, value) = take_pair(&mut pairs)?;
                tree.put(key, value.to_vec())?;
            }
            Ok(())
        })?;
    } else {
        // Without the sidecar, nothing shows where the frame after a corrupt one starts.
        let mut reader = Reader::open(&snapshot).ok();
        while let Some(Ok(pairs)) = reader
            .as_mut()
            .filter(|reader| reader.trailer.is_none())
            .map(Reader::next_pairs)
        {
            for (key, value) in pairs {
                last = key.to_vec();
                tree.put(&key, value)?;
            }
        }
        gaps.extend(
            reader
                .and_then(|reader| reader.trailer)
                .is_none()
                .then(|| (last, LAST_KEY.to_vec())),
        );
    }
    Ok(Remains {
        last: last_entry(&snapshot),
        gaps,
    })
}

/// Returns the last entry that a snapshot covers, according to its name.
fn last_entry(snapshot: &SnapshotFile) -> Option<pb::LogId> {
    let (index, term) = snapshot.path.file_stem()?.to_str()?.split_once('-')?;
    Some(pb::LogId {
        index: index.parse().ok()?,
        term: term.parse().ok()?,
        node: 0,
    })
}
