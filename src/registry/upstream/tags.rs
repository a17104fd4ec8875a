//! Consults the upstream during a client's manifest read: revalidates a cached tag that is due, or
//! fetches a manifest that is not cached.
//!
//! Invariant: a read of cached content never fails because of the upstream, and waits for it only
//! briefly.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::model::oci::{Reference, RepositoryName, Tag};
use crate::model::units::approximate_duration;
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, not_recorded};
use crate::registry::upstream::updates::{Progress, shared_error};
use crate::state::query::StoredManifest;
use crate::util::budget::Budget;

/// How long a read waits for a tag's revalidation, which then continues in the background.
const REVALIDATION_WAIT: Duration = Duration::from_millis(700);
/// How long a read waits for a tag's new image, before the previous one is served.
const UPDATE_WAIT: Duration = Duration::from_secs(8);
/// A fetched manifest is served unrecorded if recording it takes longer than this.
const RECORD_WAIT: Duration = Duration::from_secs(5);
const RECORD_WAIT_WITHOUT_QUORUM: Duration = Duration::from_millis(500);

/// The result of consulting the upstream before a manifest read.
pub(crate) enum Lookup {
    /// The read can be served from the replicated state. Holds the freshness of a cached tag.
    Stored(Option<Checked>),
    /// The upstream sent this manifest, and the cluster has not recorded it yet.
    Unrecorded(Origin, StoredManifest),
}

/// The freshness of a cached tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    /// The time since the tag was last revalidated.
    pub age: Duration,
    /// A warning for the client if the tag is stale or no longer exists upstream.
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

impl UpstreamCache {
    /// Returns the time since a tag was revalidated, and whether the upstream has deleted it.
    fn last_check(&self, name: &RepositoryName, tag: &Tag) -> Result<(Duration, bool), Error> {
        let record = self.node.view().tag_record(name, tag)?;
        let record = record.unwrap_or_default();
        let now_ms = self.node.metadata.wall_ms();
        let age = now_ms.saturating_sub(record.checked_at_ms);
        Ok((Duration::from_millis(age), record.gone))
    }

    /// Revalidates a cached tag if it is due, and returns its freshness.
    pub async fn check_tag(self: &Arc<Self>, origin: &Origin, tag: &Tag) -> Result<Checked, Error> {
        let max_age = origin.upstream.tag_ttl(tag);
        let (mut age, mut is_gone) = self.last_check(&origin.repository, tag)?;
        let mut warning = None;
        if age >= max_age {
            let mut progress = self.start_update(origin, &Reference::Tag(tag.clone()));
            let has_response = |progress: &Progress| !matches!(progress, Progress::Requested);
            let mut response =
                wait_for_progress(&mut progress, REVALIDATION_WAIT, has_response).await;
            if let Some(Progress::Downloading) = response {
                response = wait_for_progress(&mut progress, UPDATE_WAIT, is_finished).await;
            }
            (age, is_gone) = self.last_check(&origin.repository, tag)?;
            warning = match response {
                Some(Progress::Finished(Some(reason))) => Some(reason.to_string()),
                Some(_) => None,
                None => {
                    Some("a newer image is still being fetched, or the upstream is slow".to_owned())
                }
            };
        }
        let host = &origin.upstream.settings.host;
        let age_text = approximate_duration(age.as_secs());
        Ok(Checked {
            age,
            warning: match (warning, is_gone) {
                (Some(reason), _) => Some(format!(
                    "serving a cached image that was last checked {age_text} ago: {reason}"
                )),
                (None, true) => Some(format!("this tag no longer exists on {host}")),
                (None, false) => None,
            },
        })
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
        let mut progress = self.start_update(&origin, reference);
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
            _ => Err(Error::Unavailable(format!(
                "{} has not sent {} yet; try again later",
                origin.upstream.settings.host, origin.repository
            ))),
        }
    }
}
