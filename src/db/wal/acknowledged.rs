//! Records the last log index and vote term that this node acknowledged, in a file next to the
//! store (`DATA_DIR/meta/acknowledged`).
//!
//! A store can silently lose its tail, because a damaged record looks like the end of the log. The
//! node could then vote for a leader that lacks entries it acknowledged, and undo a commit. This
//! second record lets the node detect the loss at startup (A18).
//!
//! The file never claims more than the store has synced. It is raised after each append or vote is
//! synced, and is lowered and synced before a truncation. Raising it needs no sync: after a power
//! cut it may lag, which can hide a loss but never stops a node that lost nothing.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use crate::util::disk_io::may_block;
use crate::util::durability;
use crate::util::locks::Locked;

const FILE_NAME: &str = "acknowledged";
/// The last index, the vote term and a CRC-32 of both, in little-endian order.
const RECORD_LEN: usize = 20;

/// The highest log index and vote term that this node has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Acknowledged {
    pub last_index: u64,
    pub vote_term: u64,
}

impl Acknowledged {
    pub fn encode(self) -> [u8; RECORD_LEN] {
        let mut bytes = [0; RECORD_LEN];
        bytes[..8].copy_from_slice(&self.last_index.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.vote_term.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..16]);
        bytes[16..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns `None` if `bytes` has the wrong length or checksum.
    pub fn decode(bytes: &[u8]) -> Option<Acknowledged> {
        let number = |offset: usize| {
            Some(u64::from_le_bytes(
                bytes.get(offset..offset + 8)?.try_into().ok()?,
            ))
        };
        let record = Acknowledged {
            last_index: number(0)?,
            vote_term: number(8)?,
        };
        (record.encode() == *bytes).then_some(record)
    }
}

/// The record and its file. An in-memory store has no file.
pub struct AcknowledgedFile {
    file: Option<File>,
    state: Mutex<(Acknowledged, Epoch)>,
}

/// Counts truncations, so that a sync that started before one cannot raise the record after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epoch(u64);

impl AcknowledgedFile {
    /// Opens the file in the store's `directory`, which is `None` for an in-memory store. A corrupt
    /// file is treated as empty.
    pub fn open(directory: Option<&Path>) -> io::Result<AcknowledgedFile> {
        let mut record = Acknowledged::default();
        let file = match directory {
            None => None,
            Some(directory) => {
                let path = directory.join(FILE_NAME);
                let mut options = File::options();
                options.read(true).write(true).create(true).truncate(false);
                let file = options.open(&path)?;
                let mut bytes = [0; RECORD_LEN];
                if file.read_exact_at(&mut bytes, 0).is_ok() {
                    record = Acknowledged::decode(&bytes).unwrap_or_else(|| {
                        tracing::warn!(path = %path.display(), "failed to decode the acknowledgment file; ignoring it");
                        Acknowledged::default()
                    });
                }
                Some(file)
            }
        };
        Ok(AcknowledgedFile {
            file,
            state: Mutex::new((record, Epoch::default())),
        })
    }

    /// Locks the record. The lock is held while the file is written, which can hang.
    fn state(&self) -> MutexGuard<'_, (Acknowledged, Epoch)> {
        let wait = |_| may_block(|| self.state.locked());
        self.state.try_lock().unwrap_or_else(wait)
    }

    pub fn get(&self) -> Acknowledged {
        self.state().0
    }

    pub fn epoch(&self) -> Epoch {
        self.state().1
    }

    /// Raises the record after a sync. Does nothing if the log was truncated since `epoch`.
    pub fn raise(&self, epoch: Epoch, last_index: u64, vote_term: u64) {
        let mut state = self.state();
        if state.1 != epoch {
            return;
        }
        let raised = Acknowledged {
            last_index: state.0.last_index.max(last_index),
            vote_term: state.0.vote_term.max(vote_term),
        };
        if raised != state.0 {
            state.0 = raised;
            // A failed write leaves the file lagging, which is safe.
            if let Err(error) = may_block(|| self.write(raised)) {
                tracing::warn!(%error, "failed to write the acknowledgment file");
            }
        }
    }

    /// Durably lowers the record to `last_index`, before the log is truncated there.
    pub fn lower(&self, last_index: u64) {
        let mut state = self.state();
        state.1.0 += 1;
        if last_index < state.0.last_index {
            state.0.last_index = last_index;
            let sync = |file: &File| file.sync_data();
            let written = self.write(state.0);
            let synced = written.and_then(|()| self.file.as_ref().map_or(Ok(()), sync));
            // The file would claim too much, and prevent an intact node from restarting.
            if let Err(error) = synced {
                durability::abort_on_sync_failure("acknowledgment file", &error);
            }
        }
    }

    fn write(&self, record: Acknowledged) -> io::Result<()> {
        match &self.file {
            Some(file) => file.write_all_at(&record.encode(), 0),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_highest_values_across_restart() {
        let dir = tempfile::tempdir().unwrap();
        let record = AcknowledgedFile::open(Some(dir.path())).unwrap();
        let epoch = record.epoch();
        record.raise(epoch, 7, 2);
        record.raise(epoch, 5, 3);
        drop(record);
        let reopened = AcknowledgedFile::open(Some(dir.path())).unwrap();
        let expected = Acknowledged {
            last_index: 7,
            vote_term: 3,
        };
        assert_eq!(reopened.get(), expected);
    }

    #[test]
    fn ignores_sync_from_before_truncation() {
        let dir = tempfile::tempdir().unwrap();
        let record = AcknowledgedFile::open(Some(dir.path())).unwrap();
        let before = record.epoch();
        record.raise(before, 9, 1);
        record.lower(4);
        record.raise(before, 12, 1);
        assert_eq!(record.get().last_index, 4);
        record.raise(record.epoch(), 6, 1);
        drop(record);
        let reopened = AcknowledgedFile::open(Some(dir.path())).unwrap();
        assert_eq!(reopened.get().last_index, 6);
    }

    #[test]
    fn ignores_corrupt_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE_NAME), [0x5a; RECORD_LEN]).unwrap();
        let record = AcknowledgedFile::open(Some(dir.path())).unwrap();
        assert_eq!(record.get(), Acknowledged::default());
    }
}
