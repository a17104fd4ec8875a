//! Chooses between the two readings of a repository name in a mirror request.
//!
//! Release 0.6.0 generated `hosts.toml` files with and without the upstream's prefix, and their
//! requests look alike. For the upstream `acme`, the name `acme/web` then means its `web` or its
//! `acme/web`. The reading that exists is served, and a tag that exists in both is refused.
//!
//! Invariant: only a caller that may pull a cached reading, or fetch one, causes a request to the
//! upstream or learns that both readings exist.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use crate::model::oci::{Digest, Reference, RepositoryName, Tag};
use crate::net::remote::RemoteError;
use crate::registry::error::Error;
use crate::registry::repository::handle::Repository;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, upstream_error};
use crate::registry::upstream::tag_checks::{GET_INTERVAL, TagCheck};
use crate::registry::upstream::tags::MAX_SILENCE;
use crate::registry::upstream::updates::{Outcome, Progress, into_result, to_outcome};
use crate::util::locks::Locked;

/// How long a request waits for the upstream if neither reading is cached.
const MISS_WAIT: Duration = Duration::from_secs(10);
/// How long the status reports a refused request.
const REPORT_PERIOD: Duration = Duration::from_secs(1800);

/// The content that a request names in a repository.
#[derive(Clone, Copy)]
pub(crate) enum Requested<'a> {
    Tag(&'a Tag),
    Manifest(&'a Digest),
    Blob(&'a Digest),
    TagList,
}

/// One local repository that a request can mean.
pub(crate) struct Reading {
    pub name: RepositoryName,
    /// `None` if the caller may not pull from it.
    pub authorized: Option<Repository>,
}

/// What is known about the requested content in one reading, from the worst choice to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    Missing,
    Unknown,
    Exists,
}

impl Presence {
    fn of(outcome: &Outcome) -> Presence {
        match outcome.as_deref() {
            None => Presence::Exists,
            Some(Error::ManifestUnknown | Error::Denied(_)) => Presence::Missing,
            Some(_) => Presence::Unknown,
        }
    }
}

impl UpstreamCache {
    /// Returns the reading to serve. Fails with `Denied` if a tag exists in both.
    pub async fn choose_reading(
        self: &Arc<Self>,
        readings: [Reading; 2],
        requested: Requested<'_>,
    ) -> Result<RepositoryName, Error> {
        let [first, second] = &readings;
        let (Some(one), Some(other)) =
            (self.origin_of(&first.name)?, self.origin_of(&second.name)?)
        else {
            return Ok(first.name.clone());
        };
        let origins = [one, other];
        let is_cached = [
            self.has(&first.name, requested)?,
            self.has(&second.name, requested)?,
        ];
        let may_read = [0, 1].map(|i| {
            let repository = readings[i].authorized.as_ref();
            repository.is_some_and(|it| is_cached[i] || it.check_may_fetch(&origins[i]).is_ok())
        });
        let presence = match requested {
            _ if !may_read.contains(&true) => [Presence::Unknown; 2],
            Requested::Tag(tag) => self.find_tag(&origins, is_cached, may_read, tag).await?,
            // A digest names the same bytes in both readings, so the first one that works is right.
            _ => {
                self.find_content(&origins, is_cached, may_read, requested)
                    .await
            }
        };
        // `max_by_key` returns the last of equal elements, and the local reading is the default.
        let best = [1, 0].into_iter().max_by_key(|i| {
            (
                presence[*i],
                may_read[*i],
                readings[*i].authorized.is_some(),
            )
        });
        Ok(readings[best.unwrap_or_default()].name.clone())
    }

    fn has(&self, name: &RepositoryName, requested: Requested<'_>) -> Result<bool, Error> {
        let view = self.node.view();
        Ok(match requested {
            Requested::Tag(tag) => view.tag(name, tag)?.is_some(),
            Requested::Manifest(digest) => view.has_manifest(name, digest)?,
            Requested::Blob(digest) => !self.is_lone(name, digest)?,
            Requested::TagList => view.has_repository(name)?,
        })
    }

    async fn find_tag(
        self: &Arc<Self>,
        origins: &[Origin; 2],
        is_cached: [bool; 2],
        may_read: [bool; 2],
        tag: &Tag,
    ) -> Result<[Presence; 2], Error> {
        let wait = if is_cached.contains(&true) {
            MAX_SILENCE
        } else {
            MISS_WAIT
        };
        for i in [0, 1] {
            // The check starts now, so that a hanging upstream delays the pull only once.
            if is_cached[i] && may_read[i] {
                self.begin_check(&origins[i], tag)?;
            }
        }
        let reference = &Reference::Tag(tag.clone());
        let find = |i: usize| async move {
            match is_cached[i] {
                true => Presence::Exists,
                false => self.find_manifest(&origins[i], reference, wait).await,
            }
        };
        let presence = join_all([find(0), find(1)]).await;
        if presence == [Presence::Exists; 2] {
            return Err(self.refuse(origins, tag));
        }
        Ok([presence[0], presence[1]])
    }

    async fn find_content(
        self: &Arc<Self>,
        origins: &[Origin; 2],
        is_cached: [bool; 2],
        may_read: [bool; 2],
        requested: Requested<'_>,
    ) -> [Presence; 2] {
        let mut presence = [0, 1].map(|i| match is_cached[i] && may_read[i] {
            true => Presence::Exists,
            false => Presence::Unknown,
        });
        // Only the first reading is looked up. If it is missing, the read itself tries the second.
        if may_read == [true; 2] && !is_cached.contains(&true) {
            presence[0] = match requested {
                Requested::Manifest(digest) => {
                    let reference = Reference::Digest(digest.clone());
                    self.find_manifest(&origins[0], &reference, MISS_WAIT).await
                }
                Requested::Blob(digest) => {
                    match timeout(MISS_WAIT, origins[0].blob_size(digest)).await {
                        Ok(Ok(Some(_))) => Presence::Exists,
                        _ => Presence::Missing,
                    }
                }
                Requested::Tag(_) | Requested::TagList => Presence::Unknown,
            };
        }
        presence
    }

    /// Looks up a manifest at the upstream. Without a clear answer, the last clear one still holds.
    async fn find_manifest(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
        wait: Duration,
    ) -> Presence {
        let key = origin.key(format_args!("has {reference}"));
        let outcome = self.shared_lookup(origin, reference, &key, wait).await;
        match outcome.as_ref().map_or(Presence::Unknown, Presence::of) {
            Presence::Unknown if self.tag_checks.entry(&key).locked().confirmed_at.is_some() => {
                Presence::Exists
            }
            presence => presence,
        }
    }

    /// Returns the outcome of the lookup `key`, or `None` if it makes no progress for `wait`.
    /// Concurrent requests share the lookup, and its result is reused briefly.
    async fn shared_lookup(
        self: &Arc<Self>,
        origin: &Origin,
        reference: &Reference,
        key: &str,
        wait: Duration,
    ) -> Option<Outcome> {
        let recent = self.updates.recent_result(key);
        if recent.is_some() || self.known_outage(origin).is_some() {
            return recent;
        }
        let (mut update, sender) = self.updates.begin(key);
        if let Some(sender) = sender {
            let origin = origin.tracked_by(&update.activity);
            let (cache, reference, key) = (self.clone(), reference.to_string(), key.to_owned());
            self.node.tasks.spawn_until_stop(async move {
                let (check, sent_at) = (cache.tag_checks.entry(&key), Instant::now());
                let lookup = look_up(&origin, &reference, &check);
                let outcome = to_outcome(&cache.watching(&origin, lookup).await);
                check.locked().record(sent_at, outcome.clone());
                if Presence::of(&outcome) == Presence::Missing {
                    check.locked().confirmed_at = None;
                }
                cache.updates.remember_result(&key, outcome.clone());
                cache.updates.end(&key);
                sender.send_replace(Progress::Finished(outcome));
            });
        }
        update.finished_unless_idle(wait).await
    }

    /// Returns the error for a tag that exists in both readings, and records it for the status.
    fn refuse(&self, [one, other]: &[Origin; 2], tag: &Tag) -> Error {
        let (host, name) = (&one.upstream.settings.host, &one.upstream.name);
        let message = format!(
            "a client's mirror configuration does not show whether it means {host}/{}:{tag} or \
             {host}/{}:{tag}, and both exist; upgrade the agent chart, replace its hosts.toml with \
             the output of `roadstead upstream client containerd {name}`, or use the mirror URL \
             REGISTRY/{name}/v2",
            one.remote_name, other.remote_name
        );
        *self.last_ambiguity.locked() = Some((Instant::now(), message.clone()));
        Error::Denied(message)
    }

    /// Describes the last request that was recently refused because it has two readings.
    pub fn recent_ambiguity(&self) -> Option<String> {
        let (at, message) = self.last_ambiguity.locked().clone()?;
        (at.elapsed() < REPORT_PERIOD).then_some(message)
    }
}

/// Fails unless the upstream has the manifest. Like containerd, takes a 404 for HEAD as final. After
/// any other response, uses GET, at most once per `GET_INTERVAL`.
async fn look_up(origin: &Origin, reference: &str, check: &Mutex<TagCheck>) -> Result<(), Error> {
    match origin.check_reference(reference).await {
        Ok(_) => return Ok(()),
        Err(error)
            if matches!(error, RemoteError::NotThere(_)) || origin.remote.is_unresponsive() =>
        {
            return Err(upstream_error(error));
        }
        Err(_) => {}
    }
    if let Some((at, outcome)) = &check.locked().last_get
        && at.elapsed() < GET_INTERVAL
    {
        return into_result(outcome);
    }
    let (sent_at, fetched) = (Instant::now(), origin.manifest(reference).await);
    check.locked().last_get = Some((sent_at, to_outcome(&fetched)));
    fetched.map(drop)
}
