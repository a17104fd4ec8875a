//! Deduplicates requests to upstreams: concurrent callers share one running update per key, and
//! recent results are reused briefly.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::registry::error::Error;
use crate::registry::upstream::activity::Activity;
use crate::state::query::StoredManifest;
use crate::util::cache::Cache;
use crate::util::locks::Locked;

/// How long a result, such as "not found", is reused.
pub(super) const RESULT_TTL: Duration = Duration::from_secs(10);
/// How long a client that was given an incomplete image has to request its layers. The update may
/// have failed or been abandoned by then.
const OFFER_TTL: Duration = Duration::from_secs(3600);
const MAX_RESULTS: usize = 10_000;

/// The progress of one update.
#[derive(Clone, Debug)]
pub(crate) enum Progress {
    /// The request has been sent.
    Requested,
    /// A cached tag has moved, and its new image is being fetched.
    Updating(TagProgress),
    /// The upstream sent a manifest that is not recorded yet. This is the final state if recording
    /// fails.
    Fetched(StoredManifest),
    /// The update has ended, with an error or with its result in the replicated state.
    Finished(Outcome),
}

/// The progress of the update of a cached tag. Each range lasts from the request of a check to its
/// response.
#[derive(Clone, Debug)]
pub(crate) struct TagProgress {
    /// The last check that found the new image under the upstream's tag.
    pub confirmed: Range<Instant>,
    /// The last check that failed.
    pub failed_check: Option<(Range<Instant>, Arc<Error>)>,
    /// The start of this update and the error of the previous one, if that fetched the same image.
    pub retry: Option<(Instant, Arc<Error>)>,
    /// The new manifest, once it can be pulled by digest while its layers arrive.
    pub offer: Option<StoredManifest>,
}

impl TagProgress {
    /// Returns when the last check was sent, whatever its result.
    pub fn last_checked_at(&self) -> Instant {
        let failed_at = self.failed_check.iter().map(|(during, _)| during.start);
        failed_at.fold(self.confirmed.start, Instant::max)
    }
}

/// Applies `change` if `progress` is that of a tag's update.
pub(super) fn update_tag_progress(
    progress: &watch::Sender<Progress>,
    change: impl FnOnce(&mut TagProgress),
) {
    progress.send_modify(|progress| {
        if let Progress::Updating(progress) = progress {
            change(progress);
        }
    });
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
    results: Cache<String, RecentResult, MAX_RESULTS>,
    /// When a client was last given an incomplete image, by repository.
    offers: Cache<String, Instant, MAX_RESULTS>,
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

    /// Notes that a client was given an image of the repository `key` before its layers were cached.
    pub fn record_offer(&self, key: String) {
        self.offers.insert(key, Instant::now());
    }

    pub fn has_recent_offer(&self, key: &str) -> bool {
        self.offers
            .get(key)
            .is_some_and(|at| at.elapsed() < OFFER_TTL)
    }

    pub fn end(&self, key: &str) {
        let mut running = self.running.locked();
        running.remove(key);
    }

    /// Remembers a result for `RESULT_TTL`. `error` is `None` for a success.
    pub fn remember_result(&self, key: &str, error: Outcome) {
        self.results.insert(key.to_owned(), (Instant::now(), error));
    }

    /// Returns the result for `key` if it is recent: `Some(None)` for a success.
    pub fn recent_result(&self, key: &str) -> Option<Outcome> {
        let (ended_at, error) = self.results.get(key)?;
        (ended_at.elapsed() < RESULT_TTL).then_some(error)
    }
}
