//! The steps of a probe that need the registry client: from the identity to one byte of a layer.

use std::time::Duration;

use reqwest::Url;

use crate::net::probe::connect::region_of;
use crate::net::probe::failure::{Cause, ProbeFailure, Step};
use crate::net::remote::{Remote, RemoteError};
use crate::util::request_failure::RequestFailure;

/// Probes a Roadstead node or an upstream. Each method is one step.
pub struct Probe<'a> {
    remote: &'a Remote,
    step_timeout: Duration,
}

/// A server that has identified itself as a region.
pub struct Region {
    pub name: String,
    /// The token server, if it has another address than the registry.
    pub foreign_realm: Option<Url>,
}

impl<'a> Probe<'a> {
    /// Returns a probe that has only the timeouts of `remote`.
    pub fn new(remote: &'a Remote) -> Probe<'a> {
        Probe::with_step_timeout(remote, Duration::MAX)
    }

    pub fn with_step_timeout(remote: &'a Remote, step_timeout: Duration) -> Probe<'a> {
        Probe {
            remote,
            step_timeout,
        }
    }

    /// Connects without credentials, and checks that the server is a region with this `lineage`.
    pub async fn identify(&self, lineage: &str) -> Result<Region, ProbeFailure> {
        let request = self.remote.probe_anonymously("/v2/");
        let headers = self.run(Step::Connect, request).await?;
        let index = headers.get("roadstead-index");
        let found = index.and_then(|index| Some(index.to_str().ok()?.split_once(':')?.0));
        let Some(name) = region_of(&headers).filter(|_| found == Some(lineage)) else {
            let message = "the server is not a region of this registry";
            return Err(ProbeFailure::new(Step::Identify, message));
        };
        Ok(Region {
            name,
            foreign_realm: self.remote.foreign_realm(&headers),
        })
    }

    /// Checks without credentials that the token server at `realm` responds.
    pub async fn reach_realm(&self, realm: &Url) -> Result<(), ProbeFailure> {
        let request = self.remote.probe_anonymously(realm.as_str());
        self.run(Step::LogIn, request).await.map(drop)
    }

    /// Checks that the registry accepts the login, ignoring any current backoff.
    pub async fn log_in(&self) -> Result<(), ProbeFailure> {
        self.run(Step::LogIn, self.remote.test()).await
    }

    /// Checks a manifest without counting as a pull.
    pub async fn manifest(&self, repository: &str, digest: &str) -> Result<(), ProbeFailure> {
        let request = self.remote.probe_manifest(repository, digest);
        self.run(Step::Manifest, request).await
    }

    /// Reads the first byte of a layer.
    pub async fn layer(&self, repository: &str, digest: &str) -> Result<(), ProbeFailure> {
        let request = self.remote.probe_blob(repository, digest);
        self.run(Step::Layer, request).await
    }

    async fn run<T>(
        &self,
        step: Step,
        request: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, ProbeFailure> {
        let cause = match tokio::time::timeout(self.step_timeout, request).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => Cause::Remote(error),
            Err(_) => {
                let message = format!("no response within {:?}", self.step_timeout);
                Cause::NoResponse(RequestFailure::Timeout, message)
            }
        };
        Err(ProbeFailure { step, cause })
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{StatusCode, Uri};

    use super::*;
    use crate::util::http_client;
    use crate::util::tasks::Tasks;

    #[tokio::test]
    async fn a_failure_names_its_step() {
        let registry = axum::Router::new().fallback(async |uri: Uri| {
            let status = match uri.path() {
                "/v2/" => StatusCode::OK,
                _ => StatusCode::NOT_FOUND,
            };
            let headers = [("roadstead-region", "r1"), ("roadstead-index", "ours:7")];
            (status, headers)
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let tasks = Tasks::new();
        tasks.spawn(async { axum::serve(listener, registry).await.unwrap() });
        let remote = Remote::own(http_client::direct().build().unwrap(), &url, None).unwrap();
        let probe = Probe::new(&remote);

        assert_eq!(probe.identify("ours").await.unwrap().name, "r1");
        let failure = probe.identify("theirs").await.err().unwrap();
        assert_eq!(failure.step, Step::Identify);
        probe.log_in().await.unwrap();
        let failure = probe.manifest("app", "sha256:ab").await.unwrap_err();
        assert_eq!(failure.step, Step::Manifest);
        let failure = probe.layer("app", "sha256:ab").await.unwrap_err();
        assert_eq!(failure.step, Step::Layer);
        assert!(matches!(
            failure.cause,
            Cause::Remote(RemoteError::NotThere(_))
        ));
    }
}
