//! Deduplicates requests to upstreams: concurrent callers share one running update per key, and
//! recent results are reused briefly.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::registry::error::Error;
use crate::registry::upstream::activity::Activity;
use crate::state::query::StoredManifest;
use crate::util::locks::Locked;

/// How long a result, such as "not found", is reused.
pub(super) const RESULT_TTL: Duration = Duration::from_secs(10);
const MAX_RESULTS: usize = 10_000;

/// The progress of one update.
#[derive(Clone, Debug)]
pub(crate) enum Progress {
    /// The request has been sent.
    Requested,
    /// The tag has moved to this manifest, which can be pulled by digest while its layers arrive.
    Streaming(StoredManifest),
    /// The upstream sent a manifest that is not recorded yet. This is the final state if recording
    /// fails.
    Fetched(StoredManifest),
    /// The update has ended, with an error or with its result in the replicated state.
    Finished(Outcome),
}

/// The error of a shared update, or `None` if it has succeeded.
pub(super) type Outcome = Option<Arc<Error>>;

pub(super) fn to_outcome<T>(result: &Result<T, Error>) -> Outcome {
    result
        .as_ref()
        .err()
        .map(|error| Arc::new(shared_error(error)))
}

pub(super) fn into_result(outcome: &Outcome) -> Result<(), Error> {
    outcome
        .as_deref()
        .map_or(Ok(()), |error| Err(shared_error(error)))
}

/// A running update, as its waiters see it.
#[derive(Clone)]
pub(crate) struct Update {
    pub progress: watch::Receiver<Progress>,
    pub activity: Activity,
}

impl Update {
    /// Waits for the outcome. Returns `None` once the update has made no progress for `max_idle`.
    pub async fn finished_unless_idle(&mut self, max_idle: Duration) -> Option<Outcome> {
        loop {
            if let Progress::Finished(outcome) = &*self.progress.borrow_and_update() {
                return Some(outcome.clone());
            }
            let remaining = max_idle.checked_sub(self.activity.idle_for())?;
            if let Ok(Err(_)) = tokio::time::timeout(remaining, self.progress.changed()).await {
                return None;
            }
        }
    }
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
type RecentResult = (Instant, Outcome);

/// The running updates and the recent results, by key.
#[derive(Default)]
pub(crate) struct Updates {
    running: Mutex<HashMap<String, Update>>,
    results: Mutex<HashMap<String, RecentResult>>,
}

impl Updates {
    /// Joins the running update for `key`, or registers a new one. For a new one it also returns
    /// the sender, and the caller must run the update.
    pub fn begin(&self, key: &str) -> (Update, Option<watch::Sender<Progress>>) {
        let mut running = self.running.locked();
        // An update whose task has ended will never report a result.
        if let Some(update) = running.get(key)
            && update.progress.has_changed().is_ok()
        {
            return (update.clone(), None);
        }
        let (sender, progress) = watch::channel(Progress::Requested);
        let activity = Activity::default();
        let update = Update { progress, activity };
        running.insert(key.to_owned(), update.clone());
        (update, Some(sender))
    }

    pub fn is_running(&self, key: &str) -> bool {
        let running = self.running.locked();
        running
            .get(key)
            .is_some_and(|it| it.progress.has_changed().is_ok())
    }

    /// Returns whether an update whose key starts with `prefix` offers an image to clients.
    pub fn is_streaming(&self, prefix: &str) -> bool {
        self.running.locked().iter().any(|(key, update)| {
            key.starts_with(prefix) && matches!(*update.progress.borrow(), Progress::Streaming(_))
        })
    }

    pub fn end(&self, key: &str) {
        let mut running = self.running.locked();
        running.remove(key);
    }

    /// Remembers a result for `RESULT_TTL`. `error` is `None` for a success.
    pub fn remember_result(&self, key: &str, error: Outcome) {
        let mut results = self.results.locked();
        if results.len() >= MAX_RESULTS {
            results.retain(|_, (ended_at, _)| ended_at.elapsed() < RESULT_TTL);
        }
        if results.len() < MAX_RESULTS {
            results.insert(key.to_owned(), (Instant::now(), error));
        }
    }

    /// Returns the result for `key` if it is recent: `Some(None)` for a success.
    pub fn recent_result(&self, key: &str) -> Option<Outcome> {
        let results = self.results.locked();
        let (ended_at, error) = results.get(key)?;
        (ended_at.elapsed() < RESULT_TTL).then(|| error.clone())
    }
}
