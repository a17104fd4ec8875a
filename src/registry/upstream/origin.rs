//! Connections to upstream registries, and [`Origin`], which ties a cached repository to its
//! upstream repository.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::blobs::{ByteStream, aws_credentials};
use crate::model::oci::{Digest, Manifest, RepositoryName};
use crate::model::proto::state::v1::UpstreamRecord;
use crate::model::upstream::{EcrApi, RemoteName, Upstream, check_acr_login};
use crate::net::remote::{Acr, Ecr, FetchedManifest, Login, Remote, RemoteError};
use crate::registry::error::Error;
use crate::registry::local::node::metered;
use crate::registry::upstream::activity::Activity;
use crate::state::View;
use crate::state::query::StoredManifest;
use crate::util::locks::Locked;
use crate::util::telemetry::Metrics;

/// The settings from which the client of an upstream is built.
#[derive(PartialEq)]
struct ClientSettings {
    record: UpstreamRecord,
    token_hosts: Vec<String>,
    uses_acr_login: bool,
}

/// The client of one upstream.
pub(super) struct Connection {
    built_from: ClientSettings,
    pub remote: Arc<Remote>,
    /// Differs for each client that this node builds.
    generation: u64,
}

/// One client per upstream.
#[derive(Default)]
pub(crate) struct Remotes {
    connections: Mutex<HashMap<String, Arc<Connection>>>,
    generations: AtomicU64,
}

/// The upstream repository that a local repository caches.
#[derive(Clone)]
pub(crate) struct Origin {
    pub upstream: Arc<Upstream>,
    pub remote: Arc<Remote>,
    /// The local name of the repository.
    pub repository: RepositoryName,
    /// The name of the repository at the upstream.
    pub remote_name: RemoteName,
    /// Identifies `remote`, which is replaced when the upstream's settings change.
    pub generation: u64,
    /// Records the progress of the requests that are made through this value.
    pub activity: Activity,
}

fn connect(settings: &UpstreamRecord, uses_acr_login: bool) -> Result<Remote, RemoteError> {
    let invalid = |reason: String| RemoteError::Refused(settings.host.clone(), reason);
    if uses_acr_login {
        check_acr_login(settings).map_err(invalid)?;
        let acr = Acr::new(&settings.address, &settings.ca)?;
        return Ok(Remote::new(&settings.address, None, &settings.ca)?.with_acr(acr));
    }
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
    pub(super) fn connection(
        &self,
        view: &View,
        upstream: &Upstream,
    ) -> Result<Arc<Connection>, RemoteError> {
        let mut settings = upstream.settings.clone();
        // `allowances` holds each region's remaining rate limit, which does not affect the client.
        settings.allowances.clear();
        let unreadable =
            |error: io::Error| RemoteError::Away(settings.host.clone(), error.to_string());
        let token_hosts = view.token_hosts(&upstream.name).map_err(unreadable)?;
        let uses_acr_login = view.uses_acr_login(&upstream.name).map_err(unreadable)?;
        let built_from = ClientSettings {
            record: settings,
            token_hosts,
            uses_acr_login,
        };
        let mut connections = self.connections.locked();
        if let Some(connection) = connections.get(&upstream.name)
            && connection.built_from == built_from
        {
            return Ok(connection.clone());
        }
        let remote = connect(&built_from.record, uses_acr_login)?;
        let connection = Arc::new(Connection {
            remote: Arc::new(remote.with_token_hosts(&built_from.token_hosts)),
            built_from,
            generation: self.generations.fetch_add(1, Ordering::Relaxed),
        });
        connections.insert(upstream.name.clone(), connection.clone());
        Ok(connection)
    }

    /// Returns the origin of a repository, or `None` if no upstream covers it.
    pub fn origin(
        &self,
        view: &View,
        repository: &RepositoryName,
    ) -> Result<Option<Origin>, Error> {
        let Some(upstream) = view.upstream_of(repository)? else {
            return Ok(None);
        };
        let Some(remote_name) = upstream.source_of(repository) else {
            return Ok(None);
        };
        let connection = self.connection(view, &upstream).map_err(upstream_error)?;
        Ok(Some(Origin {
            upstream: Arc::new(upstream),
            remote: connection.remote.clone(),
            repository: repository.clone(),
            remote_name,
            generation: connection.generation,
            activity: Activity::default(),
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

/// Returns a fetched manifest in the form that reads return.
pub(super) fn stored(origin: &Origin, fetched: &FetchedManifest) -> Result<StoredManifest, Error> {
    Ok(StoredManifest {
        digest: fetched.digest.clone(),
        media_type: parse(origin, fetched)?.media_type,
        bytes: fetched.bytes.clone(),
    })
}

impl Origin {
    /// Returns the key of a shared request or of its result. The key changes with the upstream's
    /// settings, so that a correction takes effect immediately.
    pub(super) fn key(&self, item: impl std::fmt::Display) -> String {
        format!("{} {} {item}", self.generation, self.repository)
    }

    /// Returns the service to name when a request is slow: the upstream, or the cloud API that has
    /// yet to issue its password.
    pub(super) fn awaited_service(&self) -> String {
        let api = self.remote.awaited_api();
        api.unwrap_or_else(|| self.upstream.settings.host.clone())
    }

    /// Returns this origin for an update whose waiters follow `activity`.
    pub(super) fn tracked_by(&self, activity: &Activity) -> Origin {
        Origin {
            activity: activity.clone(),
            ..self.clone()
        }
    }

    /// Fails if the upstream's `--allow` patterns exclude the repository.
    pub(crate) fn check_allowed(&self) -> Result<(), Error> {
        if self.upstream.allows(&self.remote_name) {
            return Ok(());
        }
        let settings = &self.upstream.settings;
        Err(Error::Denied(format!(
            "{} does not match the `--allow` patterns of upstream {}: {}",
            self.remote_name,
            settings.host,
            settings.allow.join(", ")
        )))
    }

    /// Sends a HEAD request for a manifest, and returns its digest if the response has one.
    pub(crate) async fn check_reference(
        &self,
        reference: &str,
    ) -> Result<Option<Digest>, RemoteError> {
        let on_progress = || self.activity.record();
        let digest = self
            .remote
            .check_reference(&self.remote_name, reference, &on_progress);
        digest.await.inspect(|_| self.activity.record())
    }

    /// Fetches a manifest by tag or digest.
    pub async fn manifest(&self, reference: &str) -> Result<FetchedManifest, Error> {
        let fetched = self.remote.manifest(&self.remote_name, reference).await;
        fetched
            .inspect(|_| self.activity.record())
            .map_err(upstream_error)
    }

    /// Lists the referrers of `subject` at the upstream.
    pub async fn referrers(&self, subject: &Digest) -> Result<Vec<Digest>, Error> {
        let referrers = self.remote.referrers(&self.remote_name, subject).await;
        referrers.map_err(upstream_error)
    }

    /// Returns the size that the upstream reports for a blob, or `None` if it lacks the blob.
    pub(crate) async fn blob_size(&self, digest: &Digest) -> Result<Option<u64>, Error> {
        match self.remote.blob_size(&self.remote_name, digest).await {
            Ok(size) => {
                self.activity.record();
                Ok(Some(size))
            }
            Err(RemoteError::NotThere(_)) => Ok(None),
            Err(error) => Err(upstream_error(error)),
        }
    }

    /// Streams a blob from the upstream, starting at `offset`. The data is not verified.
    pub(crate) async fn read_blob(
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
