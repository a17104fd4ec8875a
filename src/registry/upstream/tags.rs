//! Consults the upstream during a client's manifest read: checks a cached tag, or fetches a manifest
//! that is not cached.
//!
//! Invariants: a read of cached content never fails because of the upstream, and waits for it only
//! while it makes progress. A tag whose check did not succeed is served with a warning.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::oci::{Reference, Tag};
use crate::model::units::approximate_duration;
use crate::model::upstream::DEFAULT_TAG_TTL;
use crate::registry::error::Error;
use crate::registry::upstream::activity::POLL_INTERVAL;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, not_recorded};
use crate::registry::upstream::updates::{
    Outcome, Progress, TagProgress, Update, shared_error, to_outcome,
};
use crate::state::Provenance;
use crate::state::query::StoredManifest;
use crate::util::budget::Budget;
use crate::util::locks::Locked;

/// A read of a cached tag stops waiting once its update has made no progress for this long.
pub(super) const MAX_SILENCE: Duration = Duration::from_millis(2500);
/// The part of a request's budget that remains for the read itself, after waiting for an update.
const READ_RESERVE: Duration = Duration::from_secs(2);
/// A fetched manifest is served unrecorded if recording it takes longer than this.
const RECORD_WAIT: Duration = Duration::from_secs(5);
const RECORD_WAIT_WITHOUT_QUORUM: Duration = Duration::from_millis(500);

/// The result of consulting the upstream before a manifest read.
pub(crate) enum Lookup {
    /// The read can be served from the replicated state. Holds the freshness of a cached tag.
    Stored(Option<Checked>),
    /// The upstream sent this manifest, and the cluster has not recorded it yet.
    Unrecorded(Origin, StoredManifest),
    /// The tag has moved to this manifest, whose layers are still being fetched.
    Moving(StoredManifest),
}

/// The state of the check of a cached tag.
pub(super) enum Check {
    Done(Outcome),
    Running(Update),
}

/// The freshness of a cached tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    /// The time since the tag was last revalidated.
    pub age: Duration,
    /// A warning for the client if the tag is stale, is held back or no longer exists upstream.
    pub warning: Option<String>,
}

/// Waits until `progress` satisfies `condition` and returns it, or `None` on timeout.
async fn wait_for_progress(
    progress: &mut watch::Receiver<Progress>,
    timeout: Duration,
    condition: impl FnMut(&Progress) -> bool,
) -> Option<Progress> {
    let reached = tokio::time::timeout(timeout, progress.wait_for(condition)).await;
    reached.ok()?.ok().map(|progress| progress.clone())
}

fn is_finished(progress: &Progress) -> bool {
    matches!(progress, Progress::Finished(_))
}

fn unavailable(reason: String) -> Outcome {
    Some(Arc::new(Error::Unavailable(reason)))
}

impl UpstreamCache {
    /// Returns the time since a tag was last confirmed, as far as this node knows, and whether the
    /// log records that the upstream has deleted it.
    fn last_check(&self, origin: &Origin, tag: &Tag) -> Result<(Duration, bool), Error> {
        let record = self.node.view().tag_record(&origin.repository, tag)?;
        let record = record.unwrap_or_default();
        let now_ms = self.node.metadata.wall_ms();
        let age = Duration::from_millis(now_ms.saturating_sub(record.checked_at_ms));
        let confirmed_at = self
            .tag_checks
            .entry(&origin.key(tag))
            .locked()
            .confirmed_at;
        Ok(match confirmed_at.map(|at| at.elapsed()) {
            Some(own_age) if own_age < age => (own_age, false),
            _ => (age, record.gone),
        })
    }

    /// Starts or joins the check of a cached tag, unless a result is still valid.
    pub(super) fn begin_check(
        self: &Arc<Self>,
        origin: &Origin,
        tag: &Tag,
    ) -> Result<Check, Error> {
        let record = self.node.view().tag_record(&origin.repository, tag)?;
        if record.is_some_and(|it| Provenance::of_tag(&it) == Provenance::Pushed) {
            return Ok(Check::Done(None));
        }
        if let Some(exclusion) = to_outcome(&origin.check_allowed()) {
            return Ok(Check::Done(Some(exclusion)));
        }
        let max_age = origin.upstream.tag_ttl(tag);
        // The default is shorter than the clocks of two regions may differ, so it ignores the log.
        if origin.upstream.settings.tag_age_ms > 0
            && let (age, is_gone) = self.last_check(origin, tag)?
            && age < max_age
        {
            return Ok(Check::Done(
                is_gone.then(|| Arc::new(Error::ManifestUnknown)),
            ));
        }
        if let Some((at, outcome)) = &self.tag_checks.entry(&origin.key(tag)).locked().last
            && at.elapsed() < max_age.min(DEFAULT_TAG_TTL)
        {
            return Ok(Check::Done(outcome.clone()));
        }
        Ok(match self.known_outage(origin) {
            Some(reason) => Check::Done(unavailable(reason)),
            None => Check::Running(self.start_update(origin, &Reference::Tag(tag.clone()))),
        })
    }

    /// Waits for the running check of a cached tag, and for its update if the tag has moved. Returns
    /// the new manifest if a pull should get it before it is complete, and otherwise the outcome.
    async fn wait_for_update(
        &self,
        origin: &Origin,
        tag: &Tag,
        mut update: Update,
        budget: Budget,
    ) -> Result<ControlFlow<StoredManifest, Outcome>, Error> {
        // Linearizable reads return only what the log has.
        let may_lead = !self
            .node
            .view()
            .reads_are_linearizable(&origin.repository)?;
        let (arrived_at, ttl) = (Instant::now(), origin.upstream.tag_ttl(tag));
        let is_valid = |check: &Range<Instant>| {
            check.end >= arrived_at || arrived_at.duration_since(check.start) < ttl
        };
        let silence = || format!("{} has not responded in time", origin.awaited_service());
        let reason = loop {
            let moved = match update.progress.borrow_and_update().clone() {
                Progress::Finished(outcome) => return Ok(ControlFlow::Continue(outcome)),
                Progress::Updating(moved) => Some(moved),
                Progress::Requested | Progress::Fetched(_) => None,
            };
            if let Some(outage) = self.known_outage(origin) {
                break outage;
            }
            match moved {
                // The upstream's tag may have changed again, so the pull needs another check.
                Some(moved) if !is_valid(&moved.confirmed) => match moved.failed_check {
                    Some((check, error)) if is_valid(&check) => break error.to_string(),
                    _ if arrived_at.elapsed() >= MAX_SILENCE => break silence(),
                    _ => {}
                },
                _ if update.activity.idle_for() >= MAX_SILENCE => break silence(),
                Some(TagProgress {
                    retry: Some((since, error)),
                    ..
                }) if since.elapsed() >= MAX_SILENCE => {
                    break format!("a newer image is being fetched again after an error: {error}");
                }
                Some(TagProgress {
                    offer: Some(new), ..
                }) if may_lead => {
                    return Ok(ControlFlow::Break(new));
                }
                _ => {}
            }
            if budget.remaining() <= READ_RESERVE {
                break "a newer image is still being fetched".to_owned();
            }
            if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, update.progress.changed()).await
            {
                break "the check was canceled".to_owned();
            }
        };
        Ok(ControlFlow::Continue(unavailable(reason)))
    }

    /// Checks a cached tag, and waits for its update if it has moved.
    pub async fn check_tag(
        self: &Arc<Self>,
        origin: Origin,
        tag: &Tag,
        budget: Budget,
    ) -> Result<Lookup, Error> {
        let outcome = match self.begin_check(&origin, tag)? {
            Check::Done(outcome) => outcome,
            Check::Running(update) => {
                match self.wait_for_update(&origin, tag, update, budget).await? {
                    ControlFlow::Continue(outcome) => outcome,
                    ControlFlow::Break(new) => {
                        self.updates.record_offer(origin.repository.to_string());
                        return Ok(Lookup::Moving(new));
                    }
                }
            }
        };
        let (age, _) = self.last_check(&origin, tag)?;
        let warning = outcome.map(|error| match *error {
            Error::ManifestUnknown => format!(
                "this tag no longer exists on {}",
                origin.upstream.settings.host
            ),
            _ => format!(
                "serving a cached image that was last checked {} ago: {error}",
                approximate_duration(age.as_secs())
            ),
        });
        let warning = match warning {
            None => self.held_back_warning(&origin, tag)?,
            warning => warning,
        };
        Ok(Lookup::Stored(Some(Checked { age, warning })))
    }

    /// Returns whether a client may still be pulling a moved tag of the repository that it was given
    /// before the layers were cached.
    pub fn is_streaming(&self, origin: &Origin) -> bool {
        self.updates.has_recent_offer(origin.repository.as_str())
    }

    /// Fetches a manifest that is not cached, within the budget.
    pub async fn fetch_uncached(
        self: &Arc<Self>,
        origin: Origin,
        reference: &Reference,
        budget: Budget,
    ) -> Result<Lookup, Error> {
        // Signature checks rely on the recorded index, and linearizable tag reads on the leader.
        let policy = self.node.view().policy(&(&origin.repository).into())?;
        let must_record = !self
            .node
            .view()
            .trust(&(&origin.repository).into())?
            .is_empty()
            || policy.linearizable.value && matches!(reference, Reference::Tag(_));
        let mut progress = self.start_update(&origin, reference).progress;
        let _waiting = self.node.metrics.hold();
        let has_response =
            |progress: &Progress| matches!(progress, Progress::Fetched(_) | Progress::Finished(_));
        let response = wait_for_progress(&mut progress, budget.remaining(), has_response).await;
        let wait = match (must_record, self.node.metadata.has_recent_quorum()) {
            (true, _) => budget.remaining(),
            (false, true) => RECORD_WAIT,
            (false, false) => RECORD_WAIT_WITHOUT_QUORUM,
        };
        match wait_for_progress(&mut progress, wait.min(budget.remaining()), is_finished)
            .await
            .or(response)
        {
            Some(Progress::Finished(None)) => Ok(Lookup::Stored(None)),
            Some(Progress::Finished(Some(error))) => Err(shared_error(&error)),
            Some(Progress::Fetched(_)) if must_record => Err(not_recorded(&origin)),
            Some(Progress::Fetched(manifest)) => Ok(Lookup::Unrecorded(origin, manifest)),
            _ => Err(Error::Unavailable(match origin.remote.awaited_api() {
                Some(api) => format!("{api} has not responded yet; try again later"),
                None => format!(
                    "{} has not sent {} yet; try again later",
                    origin.upstream.settings.host, origin.repository
                ),
            })),
        }
    }
}
