//! Tracks the pushed blobs that no manifest has referenced yet, and each repository's push activity.
//!
//! The table is in memory, and only nominates blobs: the garbage collector decides. A blob that is not
//! listed keeps its full grace and link periods.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::ancestors;
use crate::util::locks::Locked;

/// The maximum number of blobs, and also of active repositories. Further ones are not recorded.
const MAX_ENTRIES: usize = 200_000;

#[derive(Clone)]
pub(crate) struct UnfinishedBlob {
    pub repository: RepositoryName,
    pub size: u64,
    /// The log time of the arrival.
    pub stored_ms: u64,
}

#[derive(Default)]
struct Table {
    blobs: HashMap<Digest, UnfinishedBlob>,
    /// The total size of `blobs` under each prefix, including `*`.
    bytes_by_prefix: HashMap<String, u64>,
    last_activity: HashMap<RepositoryName, Instant>,
}

impl Table {
    fn remove(&mut self, digest: &Digest) {
        if let Some(blob) = self.blobs.remove(digest) {
            for prefix in ancestors(blob.repository.as_str()) {
                if let Some((key, bytes)) = self.bytes_by_prefix.remove_entry(prefix)
                    && bytes > blob.size
                {
                    self.bytes_by_prefix.insert(key, bytes - blob.size);
                }
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct UnfinishedPushes(Mutex<Table>);

impl UnfinishedPushes {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.locked()
    }

    /// Lists a pushed blob. A blob that is pushed again counts only toward its latest repository.
    pub fn add(&self, repository: &RepositoryName, digest: &Digest, size: u64, stored_ms: u64) {
        let mut table = self.table();
        table.remove(digest);
        if table.blobs.len() < MAX_ENTRIES {
            for prefix in ancestors(repository.as_str()) {
                *table.bytes_by_prefix.entry(prefix.to_owned()).or_default() += size;
            }
            let repository = repository.clone();
            table.blobs.insert(
                digest.clone(),
                UnfinishedBlob {
                    repository,
                    size,
                    stored_ms,
                },
            );
        }
    }

    pub fn remove(&self, digest: &Digest) {
        self.table().remove(digest);
    }

    pub fn bytes_under(&self, prefix: &str) -> u64 {
        self.table()
            .bytes_by_prefix
            .get(prefix)
            .copied()
            .unwrap_or(0)
    }

    pub fn oldest_first(&self) -> Vec<(Digest, UnfinishedBlob)> {
        let mut blobs = Vec::from_iter(self.table().blobs.clone());
        blobs.sort_by_key(|(_, blob)| blob.stored_ms);
        blobs
    }

    pub fn record_activity(&self, repository: &RepositoryName) {
        let activity = &mut self.table().last_activity;
        if let Some(at) = activity.get_mut(repository) {
            *at = Instant::now();
        } else if activity.len() < MAX_ENTRIES {
            activity.insert(repository.clone(), Instant::now());
        }
    }

    /// Returns the repositories that were active within `period`, and forgets the others.
    pub fn active_within(&self, period: Duration) -> Vec<String> {
        let activity = &mut self.table().last_activity;
        activity.retain(|_, at| at.elapsed() < period);
        activity.keys().map(ToString::to_string).collect()
    }
}
