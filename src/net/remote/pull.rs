//! Reads manifests and blobs from a remote registry.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use reqwest::{Method, StatusCode, header};

use crate::model::oci::{Algorithm, Digest, referrers_tag};
use crate::net::remote::client::Remote;
use crate::net::remote::error::RemoteError;
use crate::net::remote::request::RemoteRequest;

const MAX_MANIFEST_SIZE: usize = 4 << 20;
pub(super) const MANIFEST_MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// A manifest's exact bytes and their verified digest.
#[derive(Clone, Debug)]
pub struct FetchedManifest {
    pub digest: Digest,
    pub bytes: Bytes,
}

/// Returns the digest in the response's `Docker-Content-Digest` header, if it is valid.
pub(super) fn reported_digest(response: &reqwest::Response) -> Option<Digest> {
    let digest = response.headers().get("docker-content-digest")?;
    digest.to_str().ok()?.parse().ok()
}

/// Returns the size of the whole blob that `response` describes.
fn reported_size(response: &reqwest::Response) -> Option<u64> {
    let size = response.headers().get(match response.status() {
        StatusCode::PARTIAL_CONTENT => header::CONTENT_RANGE,
        _ => header::CONTENT_LENGTH,
    })?;
    size.to_str().ok()?.rsplit('/').next()?.parse().ok()
}

impl Remote {
    /// Resolves a tag with a HEAD request, which does not count against pull rate limits. Returns
    /// `None` if the response has no digest header.
    pub async fn digest(&self, repository: &str, tag: &str) -> Result<Option<Digest>, RemoteError> {
        self.resolve_tag(repository, tag, false).await
    }

    /// Updates the rate limit quota with free HEAD requests for `images`, each a repository and a
    /// reference. It tries one after the other, because the response for a deleted image, or for one
    /// without a limit, has no quota.
    pub(crate) async fn update_rate_limit_quota(&self, images: &[(String, String)]) {
        let reports = self.breaker.quota_reports();
        for (repository, reference) in images {
            let result = self.digest(repository, reference).await;
            let has_responded = matches!(
                result,
                Ok(_) | Err(RemoteError::NotThere(_) | RemoteError::Denied(..))
            );
            if !has_responded || self.breaker.quota_reports() != reports {
                break;
            }
        }
    }

    /// Like [`Remote::digest`], but can also resolve an image that is incomplete on a Roadstead
    /// server.
    pub async fn resolve_tag(
        &self,
        repository: &str,
        tag: &str,
        allow_incomplete: bool,
    ) -> Result<Option<Digest>, RemoteError> {
        let path = format!("{repository}/manifests/{tag}");
        let mut request = RemoteRequest::new(Method::HEAD, repository, &path)
            .header(header::ACCEPT, MANIFEST_MEDIA_TYPES);
        request.allow_incomplete = allow_incomplete;
        self.resolve(request, tag).await
    }

    /// Like [`Remote::digest`], and calls `on_progress` for each response during the login.
    pub(crate) async fn check_reference(
        &self,
        repository: &str,
        reference: &str,
        on_progress: &(dyn Fn() + Sync),
    ) -> Result<Option<Digest>, RemoteError> {
        let path = format!("{repository}/manifests/{reference}");
        let mut request = RemoteRequest::new(Method::HEAD, repository, &path)
            .header(header::ACCEPT, MANIFEST_MEDIA_TYPES);
        request.on_progress = on_progress;
        self.resolve(request, reference).await
    }

    /// Sends the HEAD request for the manifest `reference`, and returns the reported digest.
    async fn resolve(
        &self,
        request: RemoteRequest<'_>,
        reference: &str,
    ) -> Result<Option<Digest>, RemoteError> {
        let repository = request.repository;
        let digest = reported_digest(&self.with_timeout(self.send(request)).await?);
        if let Some(digest) = &digest {
            self.check_tag_exists(repository, reference, digest).await?;
        }
        Ok(digest)
    }

    /// Fails with `NotThere` if `reference` is the referrers tag of the very manifest that it
    /// resolves to, unless the registry lists that tag. GitLab responds to an unset tag `sha256-HEX`
    /// with the manifest `sha256:HEX`, whereas some mirroring tools really create such tags.
    async fn check_tag_exists(
        &self,
        repository: &str,
        reference: &str,
        digest: &Digest,
    ) -> Result<(), RemoteError> {
        if self.is_own() || reference != referrers_tag(digest) {
            return Ok(());
        }
        let is_listed = match self.listed_tags.contains(repository, reference) {
            Some(is_listed) => is_listed,
            None => {
                let tags = match self.tags(repository).boxed().await {
                    Err(
                        RemoteError::NotThere(_)
                        | RemoteError::Refused(..)
                        | RemoteError::Denied(..),
                    ) => Vec::new(),
                    tags => tags?,
                };
                let is_listed = tags.iter().any(|tag| tag == reference);
                self.listed_tags.insert(repository, tags);
                is_listed
            }
        };
        let absent = || RemoteError::NotThere(self.name().to_owned());
        is_listed.then_some(()).ok_or_else(absent)
    }

    /// Fetches a manifest by tag or digest, and verifies its digest.
    pub async fn manifest(
        &self,
        repository: &str,
        reference: &str,
    ) -> Result<FetchedManifest, RemoteError> {
        let path = format!("{repository}/manifests/{reference}");
        let read = async {
            let request =
                RemoteRequest::get(repository, &path).header(header::ACCEPT, MANIFEST_MEDIA_TYPES);
            let response = self.send(request).await?;
            let reported = reported_digest(&response);
            let expected = reference.parse::<Digest>().ok().or(reported);
            let bytes = self.body(response, MAX_MANIFEST_SIZE).await?;
            let algorithm = expected
                .as_ref()
                .map_or(Algorithm::Sha256, Digest::algorithm);
            let digest = Digest::of(algorithm, &bytes);
            match expected.filter(|expected| *expected != digest) {
                Some(expected) => {
                    Err(self.invalid_response(format!("the content does not match {expected}")))
                }
                None => Ok(FetchedManifest { digest, bytes }),
            }
        };
        let fetched = self.with_timeout(read).await?;
        self.check_tag_exists(repository, reference, &fetched.digest)
            .await?;
        Ok(fetched)
    }

    /// Returns the size of a blob in bytes. If a HEAD request does not yield it, requests the blob's
    /// first byte.
    pub async fn blob_size(&self, repository: &str, digest: &Digest) -> Result<u64, RemoteError> {
        let path = format!("{repository}/blobs/{digest}");
        let request = RemoteRequest::new(Method::HEAD, repository, &path);
        match self
            .with_timeout(self.send(request))
            .await
            .map(|it| reported_size(&it))
        {
            // Some gateways report the length of the empty body.
            Ok(Some(size)) if size > 0 || *digest == Digest::of(digest.algorithm(), b"") => {
                return Ok(size);
            }
            Err(error) if !error.may_be_specific_to_head() => return Err(error),
            _ => {}
        }
        let request = RemoteRequest::get(repository, &path).header(header::RANGE, "bytes=0-0");
        reported_size(&self.with_timeout(self.send(request)).await?)
            .ok_or_else(|| self.invalid_response(format!("the size of {digest} is missing")))
    }

    /// Streams a blob from `offset` on. The caller must verify the digest.
    pub async fn blob(
        &self,
        repository: &str,
        digest: &Digest,
        offset: u64,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, RemoteError> {
        let path = format!("{repository}/blobs/{digest}");
        let mut request = RemoteRequest::get(repository, &path);
        if offset > 0 {
            request = request.header(header::RANGE, format!("bytes={offset}-"));
        }
        let response = self.with_timeout(self.send(request)).await?;
        // Some registries ignore `Range` and send the whole blob.
        let mut to_skip = match response.status() {
            StatusCode::PARTIAL_CONTENT => 0,
            _ => offset,
        };
        let chunks = response.bytes_stream().map(move |chunk| {
            let mut chunk = chunk.map_err(|error| io::Error::other(error.without_url()))?;
            let skipped = usize::try_from(to_skip)
                .unwrap_or(usize::MAX)
                .min(chunk.len());
            to_skip -= skipped as u64;
            Ok(chunk.split_off(skipped))
        });
        Ok(chunks.boxed())
    }

    /// Reads a small range of a blob, unverified. Returns `None` unless the registry sends exactly that.
    pub(crate) async fn blob_range(
        &self,
        repository: &str,
        digest: &Digest,
        range: &std::ops::Range<u64>,
    ) -> Option<Bytes> {
        let path = format!("{repository}/blobs/{digest}");
        let spec = format!("{}-{}", range.start, range.end - 1);
        let request =
            RemoteRequest::get(repository, &path).header(header::RANGE, format!("bytes={spec}"));
        let response = self.send(request).await.ok()?;
        response
            .headers()
            .get(header::CONTENT_RANGE)?
            .to_str()
            .ok()?
            .strip_prefix(&format!("bytes {spec}/"))?;
        let len = usize::try_from(range.end - range.start).ok()?;
        self.body(response, len)
            .await
            .ok()
            .filter(|bytes| bytes.len() == len)
    }

    /// Reads a small blob into memory, and verifies its digest.
    pub async fn small_blob(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<Bytes, RemoteError> {
        let path = format!("{repository}/blobs/{digest}");
        let bytes = self.get_body(repository, &path, MAX_MANIFEST_SIZE).await?;
        if Digest::of(digest.algorithm(), &bytes) == *digest {
            Ok(bytes)
        } else {
            Err(self.invalid_response(format!("the content does not match {digest}")))
        }
    }
}
