//! Deduplicates requests to upstreams: concurrent callers share one running update per key, and
//! recent results are reused briefly.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::registry::error::Error;
use crate::state::query::StoredManifest;
use crate::util::locks::Locked;

/// How long a result, such as "not found", is reused.
const RESULT_TTL: Duration = Duration::from_secs(10);
const MAX_RESULTS: usize = 10_000;

/// The progress of one update.
#[derive(Clone, Debug)]
pub(crate) enum Progress {
    /// The request has been sent.
    Requested,
    /// The tag has moved, and its new image is being fetched.
    Downloading,
    /// The upstream sent a manifest that is not recorded yet. This is the final state if recording
    /// fails.
    Fetched(StoredManifest),
    /// The update has ended, with an error or with its result in the replicated state.
    Finished(Option<Arc<Error>>),
}

/// Copies the error of a shared update for one of its waiters.
pub(super) fn shared_error(error: &Error) -> Error {
    match error {
        Error::ManifestUnknown => Error::ManifestUnknown,
        Error::Denied(reason) => Error::Denied(reason.clone()),
        error => Error::Unavailable(error.to_string()),
    }
}

/// When an update ended, and its error if it failed.
type RecentResult = (Instant, Option<Arc<Error>>);

/// The running updates and the recent results, by key.
#[derive(Default)]
pub(crate) struct Updates {
    running: Mutex<HashMap<String, watch::Receiver<Progress>>>,
    results: Mutex<HashMap<String, RecentResult>>,
}

impl Updates {
    /// Joins the running update for `key`, or registers a new one. For a new one it also returns
    /// the sender, and the caller must run the update.
    pub fn begin(&self, key: &str) -> (watch::Receiver<Progress>, Option<watch::Sender<Progress>>) {
        let mut running = self.running.locked();
        // An update whose task has ended will never report a result.
        if let Some(receiver) = running.get(key)
            && receiver.has_changed().is_ok()
        {
            return (receiver.clone(), None);
        }
        let (progress, receiver) = watch::channel(Progress::Requested);
        running.insert(key.to_owned(), receiver.clone());
        (receiver, Some(progress))
    }

    pub fn end(&self, key: &str) {
        let mut running = self.running.locked();
        running.remove(key);
    }

    /// Remembers a result for `RESULT_TTL`. `error` is `None` for a success.
    pub fn remember_result(&self, key: &str, error: Option<Arc<Error>>) {
        let mut results = self.results.locked();
        if results.len() >= MAX_RESULTS {
            results.retain(|_, (ended_at, _)| ended_at.elapsed() < RESULT_TTL);
        }
        if results.len() < MAX_RESULTS {
            results.insert(key.to_owned(), (Instant::now(), error));
        }
    }

    /// Returns the result for `key` if it is recent: `Some(None)` for a success.
    pub fn recent_result(&self, key: &str) -> Option<Option<Arc<Error>>> {
        let results = self.results.locked();
        let (ended_at, error) = results.get(key)?;
        (ended_at.elapsed() < RESULT_TTL).then(|| error.clone())
    }
}
