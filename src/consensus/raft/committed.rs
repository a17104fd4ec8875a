//! Records the last log entry known to be committed, in `DATA_DIR/meta/committed`. At startup, the
//! node applies its log up to that entry even if no peer is reachable.
//!
//! The file never claims more than was committed. The state machine writes it before it applies
//! entries, so a node that crashed returns to the state that it served. It is synced only for a change of
//! access, because that delays the log's own syncs, and may therefore lag or be empty after a power cut.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::model::proto::state::v1 as pb;
use crate::util::disk_io::may_block;
use crate::util::locks::Locked;

const FILE_NAME: &str = "committed";
/// The entry's term, node and index, and a CRC-32 of all three, in little-endian order.
const RECORD_LEN: usize = 28;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

fn encode(id: &pb::LogId) -> [u8; RECORD_LEN] {
    let mut bytes = [0; RECORD_LEN];
    let numbers = [id.term, id.node, id.index].map(u64::to_le_bytes);
    bytes[..24].copy_from_slice(numbers.as_flattened());
    let crc = crc32fast::hash(&bytes[..24]);
    bytes[24..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8; RECORD_LEN]) -> Option<pb::LogId> {
    let number = |offset: usize| {
        Some(u64::from_le_bytes(
            bytes.get(offset..offset + 8)?.try_into().ok()?,
        ))
    };
    let id = pb::LogId {
        term: number(0)?,
        node: number(8)?,
        index: number(16)?,
    };
    (encode(&id) == *bytes).then_some(id)
}

/// The last committed log ID and its file. An in-memory store has no file.
pub struct CommittedFile {
    file: Option<File>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    id: Option<pb::LogId>,
    /// Whether the file lacks `id`.
    is_pending: bool,
    written_at: Option<Instant>,
}

impl CommittedFile {
    /// Opens the file in the store's `directory`, which is `None` for an in-memory store.
    pub fn open(directory: Option<&Path>) -> io::Result<CommittedFile> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let file = directory.map(|directory| options.open(directory.join(FILE_NAME)));
        let file = file.transpose()?;
        let mut bytes = [0; RECORD_LEN];
        let read = file.as_ref().map(|file| file.read_exact_at(&mut bytes, 0));
        let id = read.filter(Result::is_ok).and_then(|_| decode(&bytes));
        let state = Mutex::new(State {
            id,
            ..State::default()
        });
        Ok(CommittedFile { file, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let wait = |_| may_block(|| self.state.locked());
        self.state.try_lock().unwrap_or_else(wait)
    }

    pub fn get(&self) -> Option<pb::LogId> {
        self.state().id
    }

    /// Updates the log ID, and writes the file unless it was written very recently.
    pub fn set(&self, id: pb::LogId) -> io::Result<()> {
        let mut state = self.state();
        (state.id, state.is_pending) = (Some(id), true);
        if state
            .written_at
            .is_none_or(|at| at.elapsed() >= WRITE_INTERVAL)
        {
            self.write(&mut state)
        } else {
            Ok(())
        }
    }

    /// Writes the latest log ID if [`Self::set`] has skipped it.
    pub fn flush(&self) -> io::Result<()> {
        self.write(&mut self.state())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.flush()?;
        self.file
            .as_ref()
            .map_or(Ok(()), |file| may_block(|| file.sync_data()))
    }

    fn write(&self, state: &mut State) -> io::Result<()> {
        state.written_at = Some(Instant::now());
        if let (Some(file), Some(id), true) = (&self.file, &state.id, state.is_pending) {
            may_block(|| file.write_all_at(&encode(id), 0))?;
        }
        state.is_pending = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survives_restart_and_ignores_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let open = || CommittedFile::open(Some(dir.path())).unwrap();
        assert_eq!(open().get(), None);
        let id = pb::LogId {
            term: 3,
            node: u64::MAX,
            index: 70_000,
        };
        let file = open();
        file.set(pb::LogId { index: 1, ..id }).unwrap();
        file.set(id).unwrap();
        file.flush().unwrap();
        assert_eq!(open().get(), Some(id));
        let path = dir.path().join(FILE_NAME);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[16] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(open().get(), None);
    }
}
