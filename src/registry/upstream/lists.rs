//! Lists the tags and referrers of an upstream repository for clients. A list that may be partial
//! or outdated is returned with a warning that gives the reason.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::model::oci::{Digest, Reference, Tag};
use crate::model::units::approximate_duration;
use crate::net::remote::RemoteError;
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, upstream_error};
use crate::registry::upstream::tag_lists::{Listing, TagList};
use crate::registry::upstream::updates::shared_error;

/// How long a client waits for the upstream's list before it gets a fallback.
const CLIENT_WAIT: Duration = Duration::from_secs(5);
/// Applies when there is no earlier tag list to fall back on.
const FIRST_LISTING_WAIT: Duration = Duration::from_secs(10);
const LISTING_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_REFERRERS: usize = 100;
const MAX_CONCURRENT_FETCHES: usize = 4;

fn still_listing(origin: &Origin) -> Error {
    if let Some(api) = origin.remote.awaited_api() {
        return Error::Unavailable(format!(
            "{api} has not responded yet; try again in a moment"
        ));
    }
    let host = &origin.upstream.settings.host;
    Error::Unavailable(format!(
        "{host} has not sent the complete list yet; try again in a moment"
    ))
}

impl UpstreamCache {
    /// Lists the upstream's tags, caches the list under `key`, and sends it to `result`.
    async fn run_listing(
        self: Arc<Self>,
        origin: Origin,
        key: String,
        result: watch::Sender<Listing>,
    ) {
        let started = Instant::now();
        let tags = match timeout(LISTING_TIMEOUT, origin.remote.tags(&origin.remote_name)).await {
            Ok(Err(RemoteError::NotThere(_))) => Ok(Vec::new()),
            Ok(tags) => tags,
            Err(error) => Err(RemoteError::Away(
                origin.upstream.settings.host.clone(),
                error.to_string(),
            )),
        };
        let list = tags.map(|tags| {
            let valid = tags.into_iter().filter(|tag| tag.parse::<Tag>().is_ok());
            Arc::new(TagList {
                tags: Arc::new(valid.collect()),
                listed_at: Instant::now(),
                duration: started.elapsed(),
            })
        });
        if let Ok(list) = &list {
            self.tag_lists.insert(key, list.clone());
        }
        result.send_replace(Some(list));
    }

    /// Returns the upstream's tags, with a warning if they are outdated or unknown. Fails if the
    /// upstream cannot be listed and nothing is known about the repository.
    pub async fn list_tags(
        self: &Arc<Self>,
        origin: Origin,
        is_first_page: bool,
    ) -> Result<(Arc<BTreeSet<String>>, Option<String>), Error> {
        let lists = &self.tag_lists;
        let key = format!("{} {}", origin.upstream.settings.address, origin.repository);
        let earlier = lists.get(&key).filter(|list| !list.tags.is_empty());
        let wait = match &earlier {
            Some(list) if list.is_reusable(is_first_page) => return Ok((list.tags.clone(), None)),
            Some(_) => CLIENT_WAIT,
            None => FIRST_LISTING_WAIT,
        };
        let listing = lists.join(&key, |result| {
            let list = self
                .clone()
                .run_listing(origin.clone(), key.clone(), result);
            self.node.tasks.spawn_until_stop(list);
        });
        let listed = async { listing?.wait_for(Option::is_some).await.ok()?.clone() };
        let error = match timeout(wait, listed).await.ok().flatten() {
            Some(Ok(list)) => return Ok((list.tags.clone(), None)),
            Some(Err(error)) => upstream_error(error),
            None => still_listing(&origin),
        };
        match earlier {
            Some(list) => {
                let age = approximate_duration(list.listed_at.elapsed().as_secs());
                let warning = format!("the upstream's tag list is {age} old: {error}");
                Ok((list.tags.clone(), Some(warning)))
            }
            None if self.node.view().has_repository(&origin.repository)? => Ok((
                Arc::default(),
                Some(format!("only tags stored here are listed: {error}")),
            )),
            None => Err(error),
        }
    }

    /// Caches the upstream's referrers of `subject`, and returns a warning if some may be missing.
    /// Fails if the upstream cannot be listed and nothing is known about the subject.
    pub async fn cache_referrers(
        self: &Arc<Self>,
        origin: Origin,
        subject: &Digest,
    ) -> Result<Option<String>, Error> {
        let key = origin.key(format_args!("referrers of {subject}"));
        let updates = &self.updates;
        let failure = match updates.recent_result(&key) {
            Some(failure) => failure,
            None => match timeout(CLIENT_WAIT, self.fetch_referrers(&origin, subject)).await {
                Ok(result) => {
                    let failure = result.err().map(Arc::new);
                    updates.remember_result(&key, failure.clone());
                    failure
                }
                Err(_) => Some(Arc::new(still_listing(&origin))),
            },
        };
        let Some(error) = failure else {
            return Ok(None);
        };
        let view = self.node.view();
        let is_known = view.has_manifest(&origin.repository, subject)?
            || !view
                .referrers(&origin.repository, subject, &[], None)?
                .0
                .is_empty();
        // Before a push, clients probe for the referrers API with a digest that does not exist.
        // Pushes are possible if the upstream is configured as open.
        if is_known || origin.upstream.settings.open {
            Ok(Some(format!(
                "only referrers stored here are listed: {error}"
            )))
        } else {
            Err(shared_error(&error))
        }
    }

    async fn fetch_referrers(
        self: &Arc<Self>,
        origin: &Origin,
        subject: &Digest,
    ) -> Result<(), Error> {
        let mut uncached = origin.referrers(subject).await?;
        let view = self.node.view();
        uncached.retain(|digest| {
            !view
                .has_manifest(&origin.repository, digest)
                .unwrap_or(false)
        });
        let mut result = if uncached.len() > MAX_REFERRERS {
            Err(still_listing(origin))
        } else {
            Ok(())
        };
        let fetch = |digest| async move {
            self.cache_manifest(origin, &Reference::Digest(digest))
                .await
        };
        let mut fetches = stream::iter(uncached)
            .take(MAX_REFERRERS)
            .map(fetch)
            .buffer_unordered(MAX_CONCURRENT_FETCHES);
        while let Some(fetched) = fetches.next().await {
            if !matches!(fetched, Err(Error::ManifestUnknown)) {
                result = result.and(fetched);
            }
        }
        result
    }
}
