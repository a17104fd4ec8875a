//! Uploads blobs and manifests to a remote registry.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use reqwest::{Body, Method, StatusCode, Url, header};
use secrecy::ExposeSecret;

use crate::model::oci::Digest;
use crate::net::remote::circuit_breaker::RequestKind;
use crate::net::remote::client::Remote;
use crate::net::remote::error::RemoteError;
use crate::net::remote::pull::{FetchedManifest, reported_digest};
use crate::net::remote::request::RemoteRequest;
use crate::util::request_failure::RequestFailure;

/// An upload fails if it sends no data for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Assumed rate, in bytes per second, at which a registry hashes, moves and replicates a blob before
/// it responds.
const MIN_COMMIT_RATE: u64 = 200_000;
const IMPORT_HEADER: header::HeaderName = header::HeaderName::from_static("roadstead-import");

/// A source from which the registry can mount a blob instead of receiving it.
#[derive(Clone, Copy)]
pub enum Mount<'a> {
    /// Another repository in the same registry.
    Repository(&'a str),
    /// A file on the machine of a Roadstead node that is reached through its admin socket.
    File { path: &'a str, size: u64 },
}

/// A started blob upload. It has no location if the registry mounted the blob.
#[derive(Default)]
pub struct Upload {
    location: Option<Url>,
    /// Part of the token scope with which the upload began.
    mount_from: Option<String>,
}

impl Upload {
    /// Returns whether the content must be sent, because the blob was not mounted.
    pub(crate) fn is_needed(&self) -> bool {
        self.location.is_some()
    }
}

/// A manifest to push.
pub struct ManifestPush<'a> {
    pub media_type: &'a str,
    /// The manifest's content and digest.
    pub found: &'a FetchedManifest,
    /// The tag to set and the digest that it must currently have (`None`: the tag must not exist).
    /// Only registries with conditional writes enforce this. Without a tag, the push is by digest.
    pub tag: Option<(&'a str, Option<&'a Digest>)>,
}

impl Remote {
    /// Returns whether `repository` has the blob, so that a pushed manifest may reference it.
    pub async fn has_blob(&self, repository: &str, digest: &Digest) -> Result<bool, RemoteError> {
        let path = format!("{repository}/blobs/{digest}");
        let mut request = RemoteRequest::new(Method::HEAD, repository, &path);
        request.is_for_push = true;
        match self.with_timeout(self.send(request)).await {
            Ok(_) => Ok(true),
            Err(RemoteError::NotThere(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Mounts a blob or starts its upload. A rejected cross-repository mount becomes an upload.
    pub async fn begin_upload(
        &self,
        repository: &str,
        digest: &Digest,
        mount: Option<Mount<'_>>,
    ) -> Result<Upload, RemoteError> {
        match (self.post_upload(repository, digest, mount).await, mount) {
            (Err(RemoteError::Refused(..)), Some(Mount::Repository(_))) => {
                self.post_upload(repository, digest, None).await
            }
            (upload, _) => upload,
        }
    }

    async fn post_upload(
        &self,
        repository: &str,
        digest: &Digest,
        mount: Option<Mount<'_>>,
    ) -> Result<Upload, RemoteError> {
        let (query, extra_seconds) = match mount {
            None => (String::new(), 0),
            Some(Mount::Repository(from)) => (format!("?mount={digest}&from={from}"), 0),
            Some(Mount::File { path, size }) => {
                let file: String = form_urlencoded::byte_serialize(path.as_bytes()).collect();
                // Registries do not decode `+` as a space in queries.
                let file = file.replace('+', "%20");
                let query = format!("?mount={digest}&file={file}");
                (query, size / MIN_COMMIT_RATE)
            }
        };
        let path = format!("{repository}/blobs/uploads/{query}");
        let mut request = RemoteRequest::new(Method::POST, repository, &path);
        if let Some(Mount::Repository(from)) = mount {
            request.mount_from = Some(from);
        }
        let mount_from = request.mount_from.map(str::to_owned);
        let response = self.send(request);
        let response = self
            .with_extended_timeout(Duration::from_secs(extra_seconds), response)
            .await?;
        if response.status() == StatusCode::CREATED {
            return Ok(Upload::default());
        }
        let location = response.headers().get(header::LOCATION);
        let location = location.and_then(|at| response.url().join(at.to_str().ok()?).ok());
        let invalid = || self.invalid_response("the upload location is missing or invalid".into());
        let mut location = location.ok_or_else(invalid)?;
        // A registry behind a TLS-terminating proxy may return an `http` location.
        if self.registry.scheme() == "https" && location.set_scheme("https").is_err() {
            return Err(invalid());
        }
        location
            .query_pairs_mut()
            .append_pair("digest", &digest.to_string());
        Ok(Upload {
            location: Some(location),
            mount_from,
        })
    }

    /// Sends the `size` bytes of a blob to complete `upload`. Does nothing for a mounted blob.
    pub async fn upload(
        &self,
        repository: &str,
        upload: Upload,
        size: u64,
        bytes: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RemoteError> {
        let Some(location) = upload.location else {
            return Ok(());
        };
        let bytes_sent = Arc::new(AtomicU64::new(0));
        let counter = bytes_sent.clone();
        let bytes = bytes.inspect_ok(move |chunk| {
            counter.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        });
        let mut builder = self
            .upload_http
            .put(location.clone())
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .header(header::CONTENT_LENGTH, size)
            .body(Body::wrap_stream(bytes.boxed()));
        // Use the scope with which the upload began. A location on another host has no token,
        // because its URL is already signed.
        let mut request = RemoteRequest::new(Method::PUT, repository, "");
        request.mount_from = upload.mount_from.as_deref();
        let scope = request.scope();
        let host = location.host_str().unwrap_or_default();
        // The body cannot be sent twice, so an expiring token is renewed first.
        let renewed = self.ecr_authorization(&location).await?;
        let mut token = renewed.or_else(|| self.tokens.cached(host, &scope));
        if token.is_none()
            && let Some(challenge) = self.tokens.challenge(host, &scope)
        {
            let login = self.log_in(&location, challenge, &scope);
            token = Some(self.with_timeout(login).await?);
        }
        if let Some(token) = token {
            builder = builder.header(header::AUTHORIZATION, token.expose_secret());
        }
        let stalled = async {
            let mut previous = None;
            while previous != Some(bytes_sent.load(Ordering::Relaxed)) {
                previous = Some(bytes_sent.load(Ordering::Relaxed));
                tokio::time::sleep(STALL_TIMEOUT).await;
            }
            if previous != Some(size) {
                return format!("the upload made no progress for {STALL_TIMEOUT:?}");
            }
            let commit_time = Duration::from_secs(size / MIN_COMMIT_RATE);
            tokio::time::sleep(commit_time).await;
            let waited = STALL_TIMEOUT + commit_time;
            format!("the complete upload got no response for {waited:?}")
        };
        let response = tokio::select! {
            response = builder.send() => match response {
                Ok(response) => response,
                Err(error) => return Err(self.record_failure(error).await),
            },
            reason = stalled => {
                return Err(self.record_no_response(RequestFailure::Timeout, reason).await);
            }
        };
        let checked = self.check_status(RequestKind::Blob, response, false);
        self.with_timeout(checked).await.map(drop)
    }

    /// Pushes a manifest, and fails if the registry reports a different digest for it.
    pub async fn put_manifest(
        &self,
        repository: &str,
        push: ManifestPush<'_>,
    ) -> Result<(), RemoteError> {
        self.put_manifest_as(repository, push, None).await
    }

    /// Like [`Remote::put_manifest`]. With `import_ms`, Roadstead records the manifest as imported
    /// and dates its tag at that time (0 if unknown).
    pub async fn put_manifest_as(
        &self,
        repository: &str,
        push: ManifestPush<'_>,
        import_ms: Option<u64>,
    ) -> Result<(), RemoteError> {
        let manifest = push.found;
        let digest = manifest.digest.to_string();
        let reference = push.tag.map_or(digest.as_str(), |(tag, _)| tag);
        let path = format!("{repository}/manifests/{reference}");
        let mut request = RemoteRequest::new(Method::PUT, repository, &path);
        request = request.header(header::CONTENT_TYPE, push.media_type);
        request = match push.tag {
            None => request,
            Some((_, Some(previous))) => {
                request.header(header::IF_MATCH, format!("\"{previous}\""))
            }
            Some((_, None)) => request.header(header::IF_NONE_MATCH, "*"),
        };
        if let Some(at_ms) = import_ms {
            request = request.header(IMPORT_HEADER, at_ms.to_string());
        }
        request.body = manifest.bytes.clone();
        let response = self.with_timeout(self.send(request)).await?;
        self.listed_tags.forget(repository);
        match reported_digest(&response).filter(|reported| *reported != manifest.digest) {
            Some(other) => Err(self.invalid_response(format!(
                "manifest {digest} was stored under a different digest, {other}"
            ))),
            None => Ok(()),
        }
    }
}
