//! Connections to upstream registries, and [`Origin`], which ties a cached repository to its
//! upstream repository.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::blobs::{ByteStream, aws_credentials};
use crate::model::access::Principal;
use crate::model::oci::{Digest, Manifest, RepositoryName};
use crate::model::proto::state::v1::UpstreamRecord;
use crate::model::upstream::{EcrApi, Upstream};
use crate::net::remote::{Ecr, FetchedManifest, Login, Remote, RemoteError};
use crate::registry::error::Error;
use crate::registry::local::node::metered;
use crate::util::locks::Locked;
use crate::util::telemetry::Metrics;

/// One client per upstream, with the settings that it was built from.
#[derive(Default)]
pub(crate) struct Remotes(Mutex<HashMap<String, (UpstreamRecord, Arc<Remote>)>>);

/// The upstream repository that a local repository caches.
#[derive(Clone)]
pub(crate) struct Origin {
    pub upstream: Arc<Upstream>,
    pub remote: Arc<Remote>,
    /// The local name of the repository.
    pub repository: RepositoryName,
    /// The name of the repository at the upstream.
    pub remote_name: String,
}

fn connect(settings: &UpstreamRecord) -> Result<Remote, RemoteError> {
    let invalid = |reason: String| RemoteError::Refused(settings.host.clone(), reason);
    let stored =
        (!settings.user.is_empty()).then_some((settings.user.as_str(), settings.password.as_str()));
    let Some(api) = EcrApi::of(settings).map_err(invalid)? else {
        let login = stored.map(|(user, password)| Login::Password {
            user: user.to_owned(),
            password: password.into(),
        });
        return Remote::new(&settings.address, login, &settings.ca);
    };
    // The stored login is an access key. It signs API calls and is never sent to the registry.
    let credentials = aws_credentials(&api.region, stored)
        .map_err(|error| invalid(format!("invalid AWS configuration on this node: {error}")))?;
    let ecr = Ecr::new(&api.endpoint, &api.region, credentials)?;
    Ok(Remote::new(&settings.address, None, &settings.ca)?.with_ecr(ecr))
}

impl Remotes {
    /// Returns the client for an upstream, and rebuilds it if the settings have changed.
    pub fn client_for(&self, upstream: &Upstream) -> Result<Arc<Remote>, RemoteError> {
        let mut settings = upstream.settings.clone();
        // `allowances` holds each region's remaining rate limit, which does not affect the client.
        settings.allowances.clear();
        let mut remotes = self.0.locked();
        if let Some((built_from, remote)) = remotes.get(&upstream.name)
            && *built_from == settings
        {
            return Ok(remote.clone());
        }
        let remote = Arc::new(connect(&settings)?);
        remotes.insert(upstream.name.clone(), (settings, remote.clone()));
        Ok(remote)
    }

    /// Returns the origin of a repository, or `None` if `upstream` does not cover it.
    pub fn origin(
        &self,
        upstream: Option<Upstream>,
        repository: &RepositoryName,
    ) -> Result<Option<Origin>, Error> {
        let Some(upstream) = upstream else {
            return Ok(None);
        };
        let Some(remote_name) = upstream.remote_name(repository).map(str::to_owned) else {
            return Ok(None);
        };
        let remote = self.client_for(&upstream).map_err(upstream_error)?;
        Ok(Some(Origin {
            upstream: Arc::new(upstream),
            remote,
            repository: repository.clone(),
            remote_name,
        }))
    }
}

/// Maps an upstream's error to the client's: 404 if missing, 403 if access is denied, and 503
/// otherwise.
pub(crate) fn upstream_error(error: RemoteError) -> Error {
    match error {
        RemoteError::NotThere(_) => Error::ManifestUnknown,
        RemoteError::Denied(..) => Error::Denied(format!(
            "{error}; check the repository name and the upstream's permissions"
        )),
        error => Error::Unavailable(error.to_string()),
    }
}

pub(crate) fn not_recorded(origin: &Origin) -> Error {
    Error::Unavailable(format!(
        "a manifest of {} was fetched, but the cluster could not record it; check `roadstead status`",
        origin.repository
    ))
}

pub(super) fn unsupported_format(origin: &Origin, reason: impl std::fmt::Display) -> Error {
    let host = &origin.upstream.settings.host;
    Error::Unavailable(format!(
        "{host} serves {} in an unsupported format: {reason}",
        origin.remote_name
    ))
}

pub(super) fn parse(origin: &Origin, fetched: &FetchedManifest) -> Result<Manifest, Error> {
    Manifest::parse(None, &fetched.bytes).map_err(|error| unsupported_format(origin, error))
}

impl Origin {
    /// Fails unless `principal` may make the cache fetch content that it does not have yet.
    pub fn check_may_fetch(&self, principal: &Principal) -> Result<(), Error> {
        let host = &self.upstream.settings.host;
        if !self.upstream.allows(&self.remote_name) {
            let allowed = self.upstream.settings.allow.join(", ");
            return Err(Error::Denied(format!(
                "{} does not match the `--allow` patterns of upstream {host}: {allowed}",
                self.remote_name
            )));
        }
        if self.upstream.settings.needs_login && principal.account().is_none() {
            return Err(Error::Denied(format!(
                "{} is not cached yet, and fetching it from {host} requires authentication; log in first",
                self.repository
            )));
        }
        Ok(())
    }

    /// Fetches a manifest by tag or digest.
    pub async fn manifest(&self, reference: &str) -> Result<FetchedManifest, Error> {
        let fetched = self.remote.manifest(&self.remote_name, reference).await;
        fetched.map_err(upstream_error)
    }

    /// Lists the referrers of `subject` at the upstream.
    pub async fn referrers(&self, subject: &Digest) -> Result<Vec<Digest>, Error> {
        let referrers = self.remote.referrers(&self.remote_name, subject).await;
        referrers.map_err(upstream_error)
    }

    /// Returns the size that the upstream reports for a blob, or `None` if it lacks the blob.
    pub async fn blob_size(&self, digest: &Digest) -> Result<Option<u64>, Error> {
        match self.remote.blob_size(&self.remote_name, digest).await {
            Ok(size) => Ok(Some(size)),
            Err(RemoteError::NotThere(_)) => Ok(None),
            Err(error) => Err(upstream_error(error)),
        }
    }

    /// Streams a blob from the upstream, starting at `offset`. The data is not verified.
    pub async fn read_blob(
        &self,
        digest: &Digest,
        offset: u64,
        metrics: &Metrics,
    ) -> Result<ByteStream, Error> {
        let bytes = self.remote.blob(&self.remote_name, digest, offset).await;
        let counter = metrics.upstream_bytes_counter(&self.upstream.name);
        Ok(metered(bytes.map_err(upstream_error)?, counter))
    }
}
