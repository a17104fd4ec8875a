//! Tracks the checks of blob files that this node has started for the removal of a region.
//!
//! A check lists all files of a node, so it outlives the request that starts it, and later requests
//! reuse its result.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::topology::NodeId;
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;

/// The deadline of a check, which is long enough to list a large bucket.
pub(crate) const FILE_CHECK_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// A drain can last for days, during which more files may be lost.
const MAX_RESULT_AGE: Duration = Duration::from_secs(3600);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(300));

/// Identifies the check of one start (`boot`) of `node` for one drain of `leaving`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileCheckId {
    pub leaving: NodeId,
    pub drained_at_ms: u64,
    pub node: NodeId,
    pub boot: u64,
}

#[derive(Clone)]
pub(crate) enum FileCheck {
    Running,
    Passed,
    /// Holds the reason and the remedy.
    Failed(String),
}

struct Entry {
    state: FileCheck,
    repeat_at: Instant,
    failures: u32,
}

/// The recent checks. Cheap to clone.
#[derive(Clone, Default)]
pub struct FileChecks(Arc<Mutex<BTreeMap<FileCheckId, Entry>>>);

impl FileChecks {
    /// Returns the state of a check. Returns `None` if the check is due, and the caller must then
    /// run it and call [`Self::finish`].
    pub(crate) fn get_or_begin(&self, id: FileCheckId) -> Option<FileCheck> {
        let (mut entries, now) = (self.0.locked(), Instant::now());
        entries.retain(|_, entry| now < entry.repeat_at + MAX_RESULT_AGE);
        let entry = entries.entry(id).or_insert(Entry {
            state: FileCheck::Running,
            repeat_at: now,
            failures: 0,
        });
        if now < entry.repeat_at {
            return Some(entry.state.clone());
        }
        entry.state = FileCheck::Running;
        entry.repeat_at = now + FILE_CHECK_TIMEOUT;
        None
    }

    /// Records the result of a check. `problem` is `None` if it has passed.
    pub(crate) fn finish(&self, id: FileCheckId, problem: Option<String>) {
        if let Some(entry) = self.0.locked().get_mut(&id) {
            entry.failures += u32::from(problem.is_some());
            let lifetime = match problem {
                Some(_) => RETRY_BACKOFF.delay(entry.failures),
                None => MAX_RESULT_AGE,
            };
            entry.repeat_at = Instant::now() + lifetime;
            entry.state = problem.map_or(FileCheck::Passed, FileCheck::Failed);
        }
    }
}
