//! The requests that `net::probe` sends to a Roadstead node or an upstream.

use reqwest::header::{self, HeaderMap, HeaderName};
use reqwest::{Method, Url};

use crate::net::remote::challenge::Challenge;
use crate::net::remote::client::Remote;
use crate::net::remote::error::RemoteError;
use crate::net::remote::pull::MANIFEST_MEDIA_TYPES;
use crate::net::remote::request::RemoteRequest;
use crate::util::request_failure::RequestFailure;

impl Remote {
    /// Sends a GET request without credentials, and returns the headers of any response but a 5xx.
    pub(in crate::net) async fn probe_anonymously(
        &self,
        target: &str,
    ) -> Result<HeaderMap, RemoteError> {
        let url = self
            .registry
            .join(target)
            .map_err(|error| self.invalid_response(error.to_string()))?;
        let send = async {
            match self.upload_http.get(url).send().await {
                Ok(response) if !response.status().is_server_error() => {
                    Ok(response.headers().clone())
                }
                Ok(response) => {
                    Err(self.record_outage(RequestFailure::Other, response.status().to_string()))
                }
                Err(error) => Err(self.record_failure(error).await),
            }
        };
        self.with_timeout(send).await
    }

    /// Returns the token server that `headers` name, if it has another address than the registry.
    pub(in crate::net) fn foreign_realm(&self, headers: &HeaderMap) -> Option<Url> {
        let values = headers.get_all(header::WWW_AUTHENTICATE).iter();
        let Challenge::Bearer { realm, .. } =
            Challenge::parse(values.filter_map(|value| value.to_str().ok()))?
        else {
            return None;
        };
        Url::parse(&realm)
            .ok()
            .filter(|realm| realm.origin() != self.registry.origin())
    }

    /// Checks a manifest without counting as a pull or starting a prefetch.
    pub(in crate::net) async fn probe_manifest(
        &self,
        repository: &str,
        digest: &str,
    ) -> Result<(), RemoteError> {
        let path = format!("{repository}/manifests/{digest}");
        let mut request = RemoteRequest::new(Method::HEAD, repository, &path)
            .header(header::ACCEPT, MANIFEST_MEDIA_TYPES)
            .header(HeaderName::from_static("roadstead-probe"), "true");
        request.allow_incomplete = true;
        self.with_timeout(self.send(request)).await.map(drop)
    }

    /// Reads the first byte of a blob, and follows redirects.
    pub(in crate::net) async fn probe_blob(
        &self,
        repository: &str,
        digest: &str,
    ) -> Result<(), RemoteError> {
        let path = format!("{repository}/blobs/{digest}");
        let mut request = RemoteRequest::get(repository, &path).header(header::RANGE, "bytes=0-0");
        request.allow_incomplete = true;
        let read = async {
            match self.send(request).await?.chunk().await {
                Ok(Some(_)) => Ok(()),
                Ok(None) => Err(self.invalid_response("the body is empty".to_owned())),
                Err(error) => Err(self.record_failure(error).await),
            }
        };
        self.with_timeout(read).await
    }
}
