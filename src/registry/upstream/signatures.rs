//! Verifies an image's signature at its upstream, and caches the signature.
//!
//! Pulls then verify the cached signature like a pushed one, in every region and while the upstream
//! is down. The state machine refuses to evict it for as long as its image is cached.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use crate::model::oci::{Digest, Reference, signature_tag};
use crate::model::policy::Trust;
use crate::net::remote::{FetchedManifest, RemoteError};
use crate::registry::admission::keyless::{Rejection, Verified};
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, upstream_error};
use crate::registry::upstream::updates::{Progress, Update};
use crate::state::Provenance;

const MAX_REFERRERS: usize = 1000;
const MAX_CONCURRENT_FETCHES: usize = 4;
/// The maximum number of manifests to check for one image: the image and its nearest indexes. Any
/// other index is checked when it is pulled.
const MAX_SUBJECTS: usize = 8;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const CACHE_TIMEOUT: Duration = Duration::from_secs(5);
/// A pull waits this long for a check, which then continues in the background.
const CLIENT_WAIT: Duration = Duration::from_secs(5);

impl UpstreamCache {
    /// Returns whether the upstream has a signature of `image` that `trust` accepts, and caches that
    /// signature.
    pub(super) async fn is_signed_upstream(
        &self,
        origin: &Origin,
        image: &Digest,
        trust: &Trust,
    ) -> Result<Verified<()>, Error> {
        let search = self.find_upstream_signature(origin, image, trust);
        let fetched = timeout(SEARCH_TIMEOUT, search).await;
        let (reference, fetched) = match fetched.map_err(|_| too_slow(origin))?? {
            Ok(found) => found,
            Err(rejection) => return Ok(Err(rejection)),
        };
        // A failure is not fatal: a pull that needs the signature checks the upstream again.
        if self.node.metadata.has_recent_quorum() {
            let cache = self.cache_signature(origin, &reference, fetched);
            let result = timeout(CACHE_TIMEOUT, cache).await;
            let result = result.unwrap_or_else(|error| Err(Error::Unavailable(error.to_string())));
            if let Err(error) = result {
                tracing::warn!(repository = %origin.repository, %image, %error, "failed to cache an upstream signature");
            }
        }
        Ok(Ok(()))
    }

    /// Checks the upstream for a cached image without a stored signature, such as one that predates
    /// the policy.
    ///
    /// `subjects` are the image and its indexes. Concurrent pulls share one check, and its result
    /// is reused briefly.
    pub(crate) async fn recheck_upstream_signatures(
        self: &Arc<Self>,
        origin: Origin,
        image: &Digest,
        subjects: Vec<Digest>,
        trust: &Trust,
    ) -> Result<bool, Error> {
        let (name, keys) = (&origin.repository, hex::encode(trust.fingerprint()));
        let key = origin.key(format_args!("signatures of {image} by {keys}"));
        let failure = match self.updates.recent_result(&key) {
            Some(failure) => failure,
            None => {
                let (Update { mut progress, .. }, sender) = self.updates.begin(&key);
                if let Some(sender) = sender {
                    let (cache, origin) = (self.clone(), origin.clone());
                    let trust = trust.clone();
                    self.node.tasks.spawn_until_stop(async move {
                        let result = cache.require_signature(&origin, subjects, &trust);
                        let failure = result.await.err().map(Arc::new);
                        cache.updates.remember_result(&key, failure.clone());
                        cache.updates.end(&key);
                        sender.send_replace(Progress::Finished(failure));
                    });
                }
                let _ = timeout(CLIENT_WAIT, progress.changed()).await;
                let state = progress.borrow().clone();
                match state {
                    Progress::Finished(failure) => failure,
                    _ => Some(Arc::new(too_slow(&origin))),
                }
            }
        };
        match failure.as_deref() {
            None => Ok(true),
            Some(Error::ManifestUnknown) => Ok(false),
            Some(error) => Err(Error::Unavailable(format!(
                "no trusted signature of {name}@{image} is cached, and checking the upstream failed: {error}"
            ))),
        }
    }

    /// Fails with `ManifestUnknown` if none of `subjects` is signed.
    async fn require_signature(
        &self,
        origin: &Origin,
        subjects: Vec<Digest>,
        trust: &Trust,
    ) -> Result<(), Error> {
        let mut failure = Error::ManifestUnknown;
        for subject in subjects.into_iter().take(MAX_SUBJECTS) {
            match self.is_signed_upstream(origin, &subject, trust).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Looks for a valid signature under the image's `.sig` tag, and then among its referrers.
    async fn find_upstream_signature(
        &self,
        origin: &Origin,
        image: &Digest,
        trust: &Trust,
    ) -> Result<Verified<(Reference, FetchedManifest)>, Error> {
        let tag = Reference::Tag(signature_tag(image).parse().map_err(Error::internal)?);
        let (mut closest, mut failure) = match self.verify_upstream(origin, tag, image, trust).await
        {
            Ok(Err(rejection)) => (rejection, None),
            Ok(found) => return Ok(found),
            Err(error) => (Rejection::Unsigned, Some(error)),
        };
        let mut referrers = Vec::new();
        for referrer in origin.referrers(image).await? {
            match self.signatures.result(&referrer, image, trust) {
                Some(Err(rejection)) => closest = closest.max(rejection),
                _ => referrers.push(referrer),
            }
        }
        if referrers.len() > MAX_REFERRERS {
            // Rejected referrers are cached, so the next attempt continues with the rest.
            referrers.truncate(MAX_REFERRERS);
            failure = Some(too_slow(origin));
        }
        let verify = |referrer: Digest| {
            self.verify_upstream(origin, Reference::Digest(referrer), image, trust)
        };
        let mut results = stream::iter(referrers)
            .map(verify)
            .buffer_unordered(MAX_CONCURRENT_FETCHES);
        while let Some(next) = results.next().await {
            match next {
                Ok(Err(rejection)) => closest = closest.max(rejection),
                Ok(fetched) => return Ok(fetched),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(Err(closest)), Err)
    }

    /// Returns the upstream's manifest at `reference` if it holds a valid signature of `image`.
    async fn verify_upstream(
        &self,
        origin: &Origin,
        reference: Reference,
        image: &Digest,
        trust: &Trust,
    ) -> Result<Verified<(Reference, FetchedManifest)>, Error> {
        let (remote, remote_name) = (&origin.remote, &origin.remote_name);
        let fetched = match remote.manifest(remote_name, &reference.to_string()).await {
            Err(RemoteError::NotThere(_)) => return Ok(Err(Rejection::Unsigned)),
            fetched => fetched.map_err(upstream_error)?,
        };
        let read = |blob: Digest| async move {
            match remote.small_blob(remote_name, &blob).await {
                Err(RemoteError::NotThere(_)) => Err(Error::BlobUnknown),
                bytes => bytes.map_err(upstream_error),
            }
        };
        let cache = &self.signatures;
        let blob = match cache.result(&fetched.digest, image, trust) {
            Some(blob) => blob,
            None => {
                cache
                    .verify(&fetched.digest, &fetched.bytes, image, trust, read)
                    .await?
            }
        };
        Ok(blob.map(|_| (reference, fetched)))
    }

    async fn cache_signature(
        &self,
        origin: &Origin,
        reference: &Reference,
        fetched: FetchedManifest,
    ) -> Result<(), Error> {
        let (name, digest) = (&origin.repository, fetched.digest.clone());
        let (previous, is_cached) = match reference {
            Reference::Digest(_) => (None, self.node.view().has_manifest(name, &digest)?),
            Reference::Tag(tag) => match self.node.view().tag_record(name, tag)? {
                // If the cache also accepts pushes, a pushed tag takes precedence.
                Some(record) if Provenance::of_tag(&record) != Provenance::Cached => return Ok(()),
                Some(record) => (
                    record.digest.parse().ok(),
                    record.digest == digest.to_string(),
                ),
                None => (None, false),
            },
        };
        if !is_cached {
            self.commit_manifest(origin, reference, previous, fetched)
                .await?;
        }
        self.complete_manifest(origin, &digest).await
    }
}

fn too_slow(origin: &Origin) -> Error {
    let host = &origin.upstream.settings.host;
    Error::Unavailable(format!(
        "{host} has not sent all signatures of the image yet; try again in a moment"
    ))
}
