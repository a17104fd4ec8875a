//! Compares a cached tag with the upstream, and decides whether it follows.
//!
//! Invariant: an unchanged tag needs no quorum.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::model::oci::{Digest, Tag, subject_of_tag};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::upstream::backlog::Job;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::Origin;
use crate::registry::upstream::tag_source::{Current, TagSource};
use crate::registry::upstream::tag_update::{Ending, TagUpdate};
use crate::registry::upstream::updates::{Progress, RESULT_TTL, into_result, to_outcome};
use crate::util::budget::Budget;
use crate::util::locks::Locked;

/// How often the log records that a tag is unchanged, unless `--tag-age` sets an interval.
const RECORD_INTERVAL_MS: u64 = DAY_MS;
const DAY_MS: u64 = 24 * 3600 * 1000;
/// Other regions leave the record of a check to the region that claimed it for this long.
const RECORD_CLAIM_TTL: Duration = Duration::from_secs(5);

/// One revalidation of a cached tag.
pub(super) struct Revalidation<'a> {
    pub cache: &'a Arc<UpstreamCache>,
    pub origin: &'a Origin,
    pub tag: &'a Tag,
    /// The tag's record when the revalidation started.
    pub record: &'a pb::TagRecord,
    pub progress: &'a watch::Sender<Progress>,
}

impl Revalidation<'_> {
    /// Checks the tag, and updates it if it has moved. Fails with `ManifestUnknown` if the upstream
    /// no longer has the tag.
    pub async fn run(&self) -> Result<Ending, Error> {
        let (origin, tag) = (self.origin, self.tag);
        let check = &self.cache.tag_checks.entry(&origin.key(tag));
        let started_at = Instant::now();
        let result = self
            .check_and_update(TagSource { origin, tag, check })
            .await;
        let mut check = check.locked();
        check.pending.take_if(|_| result.is_ok());
        if !matches!(result, Ok(Ending::Abandoned)) {
            check.failed_update.take_if(|_| result.is_ok());
            check.record(started_at, to_outcome(&result));
        }
        result
    }

    async fn check_and_update(&self, source: TagSource<'_>) -> Result<Ending, Error> {
        let (check, sent_at) = (source.check, Instant::now());
        let mut current = match source.resolve().await {
            Err(Error::ManifestUnknown) => {
                self.record_check(None, true);
                return Err(Error::ManifestUnknown);
            }
            current => current?,
        };
        let (origin, tag) = (self.origin, self.tag);
        let newest = current.digest.clone();
        if newest.to_string() == self.record.digest {
            self.record_check(None, false);
            self.cache.forget_withdrawn(origin, tag, &newest).await?;
            return Ok(Ending::Settled);
        }
        if self.cache.is_held_back(origin, tag, self.record, &newest)? {
            self.record_check(Some(&newest), false);
            let Some(digest) = self.cache.hold_back(origin, tag, &newest).await? else {
                return Ok(Ending::Settled);
            };
            current = Current {
                digest,
                manifest: None,
            };
        }
        let digest = current.digest.clone();
        let failed_update = check.locked().failed_update.clone();
        let update = TagUpdate {
            cache: self.cache,
            source,
            record: self.record,
            newest,
            progress: self.progress,
            checked: sent_at..Instant::now(),
            earlier_failure: failed_update.and_then(|(to, error)| error.filter(|_| to == digest)),
        };
        update.check_may_move(&digest)?;
        if !self.cache.node.metadata.has_recent_quorum() {
            return Err(Error::Unavailable(format!(
                "the tag has moved to {digest}, but the cache cannot follow it without a quorum; check `roadstead status`"
            )));
        }
        // Evaluating the policies again would repeat the downloads of signatures.
        if let Some((at, rejected, outcome)) = &check.locked().rejected
            && *rejected == digest
            && at.elapsed() < RESULT_TTL
        {
            return into_result(outcome).map(|()| Ending::Settled);
        }
        let result = update.run(current).await.map_err(|error| match error {
            Error::ManifestUnknown => Error::Unavailable(format!(
                "{} lacks a manifest of the tag's new image {digest}",
                self.origin.upstream.settings.host
            )),
            error => error,
        });
        if let Err(error) = &result {
            let mut check = check.locked();
            if let Error::Denied(_) = error {
                check.rejected = Some((Instant::now(), digest, to_outcome(&result)));
            } else {
                check.failed_update = Some((digest, to_outcome(&result)));
            }
        }
        result
    }

    /// Records a check that did not move the tag in the background, if its result is new or the last
    /// record is old. `next` is a new digest that `min-age` holds back, and `gone` is set if the
    /// upstream no longer has the tag.
    fn record_check(&self, next: Option<&Digest>, gone: bool) {
        let (cache, record) = (self.cache.clone(), self.record);
        let checked = pb::CheckedTag {
            repository: self.origin.repository.to_string(),
            tag: self.tag.to_string(),
            digest: record.digest.clone(),
            at_ms: cache.node.metadata.wall_ms(),
            gone,
            next: next.map_or_else(String::new, Digest::to_string),
        };
        let interval_ms = match self.origin.upstream.settings.tag_age_ms {
            0 => RECORD_INTERVAL_MS,
            tag_age_ms => tag_age_ms,
        };
        let is_known = (record.gone, &record.next) == (gone, &checked.next)
            && checked.at_ms.saturating_sub(record.checked_at_ms) < interval_ms;
        if is_known || !cache.node.metadata.has_recent_quorum() {
            return;
        }
        // Fetching the artifacts once a day picks up signatures that were added later.
        let is_new_day = checked.at_ms / DAY_MS != record.checked_at_ms / DAY_MS;
        let artifacts = record.digest.parse().ok();
        let artifacts = artifacts
            .filter(|_| is_new_day && subject_of_tag(&checked.tag).is_none())
            .map(|digest| Job::Artifacts(self.origin.repository.clone(), digest));
        let claim = format!(
            "{} {} checked {}",
            checked.repository, checked.tag, record.checked_at_ms
        );
        self.cache.node.tasks.spawn_until_stop(async move {
            if cache.claims.claim(claim, RECORD_CLAIM_TTL, None).await != cache.node.id() {
                return;
            }
            let committed = cache
                .node
                .commit(Body::CheckedTag(checked), Budget::default());
            match (committed.await, artifacts) {
                (Err(error), _) => tracing::debug!(%error, "failed to record the check of a tag"),
                (Ok(_), Some(job)) => cache.enqueue(job).await,
                (Ok(_), None) => {}
            }
        });
    }
}
