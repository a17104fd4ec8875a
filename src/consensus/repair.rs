//! Opens the log and the state of a store, and repairs them as far as the node's own files allow.
//!
//! | Finding | Action |
//! |---|---|
//! | Corrupt snapshot that its parity can restore | Restores it |
//! | Unreadable entries that the state contains | Purges them, after writing a snapshot |
//! | No usable snapshot, but an intact vote and log | Reports that a peer's snapshot is needed |
//! | Lost identity, vote or acknowledged entry | Fails (A18) |
//!
//! Invariant: no file is removed or shortened before the store is known to be usable. A failure
//! leaves the state sealed, because it may have entries that the log has lost.

use std::io;
use std::path::Path;

use crate::consensus::error::StartError;
use crate::consensus::membership::identity;
use crate::consensus::open::to_open_error;
use crate::consensus::raft::log_store::{FoundLog, LogStore, purged};
use crate::consensus::state_machine::store::{StateStore, uncovered_message};
use crate::db::kv::store::Kv;
use crate::state::machine::applied::last_applied;

/// The log and the state of a usable store.
pub(crate) struct Stores {
    pub log: LogStore,
    pub state: StateStore,
}

/// An intact log that no snapshot precedes.
pub(crate) struct MissingSnapshot {
    pub log: FoundLog,
    /// The last purged entry, which a snapshot must cover.
    pub purged: u64,
}

impl MissingSnapshot {
    /// Returns the error for a caller that cannot obtain a snapshot.
    pub fn into_error(self) -> StartError {
        self.log.damaged(uncovered_message(self.purged))
    }
}

pub(crate) type Opened = Result<Stores, MissingSnapshot>;

/// Opens and repairs the log and state of `kv`. Blocks the calling thread.
pub(crate) fn open(kv: &Kv, snapshots: &Path) -> Result<Opened, StartError> {
    let classify = |error| match (error, kv.directory()) {
        (StartError::Io(error), Some(dir)) => to_open_error(dir, error).into(),
        (error, _) => error,
    };
    let state = StateStore::inspect(kv, snapshots).map_err(|error| classify(error.into()))?;
    match repair(kv, &state) {
        Ok(log) => Ok(log.map(|log| Stores { log, state })),
        Err(error) => {
            let _ = state.seal();
            Err(classify(error))
        }
    }
}

fn repair(kv: &Kv, state: &StateStore) -> Result<Result<LogStore, MissingSnapshot>, StartError> {
    let log = FoundLog::read(kv)?;
    if log.was_used() && identity::load(kv)?.is_none() {
        return Err(log.damaged("the node has a log, but its identity is missing".to_owned()));
    }
    let next = |index: Option<u64>| index.map_or(0, |index| index + 1);
    let applied = last_applied(state.tree())?.last.map(|last| last.index);
    let purged = purged(kv)?;
    let (first_retained, first_needed) = (next(purged), next(applied.max(purged)));
    log.check(first_needed)?;
    if let Some(purged) = purged.filter(|_| applied < purged) {
        return Ok(Err(MissingSnapshot { log, purged }));
    }
    state.clean_up(kv)?;
    let first_unreadable = log.end_after(first_retained);
    if log.check(first_retained).is_err()
        || first_unreadable.max(first_needed) < log.end_after(first_needed)
    {
        tracing::warn!(
            entry = first_unreadable,
            "the metadata log has corrupt or missing entries; purging them, because they are already applied; check the disk"
        );
        if state.snapshot_index() < applied {
            state.freeze()?;
            state.build_snapshot()?;
        }
        let last = last_applied(state.tree())?.last;
        log.skip_to(last.ok_or(io::Error::from(io::ErrorKind::InvalidData))?)?;
    }
    Ok(Ok(log.open()?))
}
