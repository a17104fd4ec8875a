//! Errors from remote registries, and parsing of their error responses.

use reqwest::Url;
use serde::Deserialize;

use crate::util::http_client::describe_error;
use crate::util::proxy;
use crate::util::request_failure::RequestFailure;

/// A failed request to a remote registry. The first field is always the registry's name.
///
/// The message is shown to clients, so it must not contain credentials or signed URLs.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum RemoteError {
    /// The repository, manifest or blob does not exist (404).
    #[error("not found on {0}")]
    NotThere(String),
    /// The registry rejected the login or the request.
    #[error("{0} rejected the request: {1}")]
    Refused(String, String),
    /// The registry responded with 429.
    #[error("{0} is rate limiting requests")]
    Limited(String),
    /// The registry did not respond, or responded with a server error.
    #[error("{0} is unavailable: {1}")]
    Away(String, String),
    /// The response was malformed, or the registry's address is invalid.
    #[error("{0} sent an invalid response: {1}")]
    Wrong(String, String),
    /// The registry accepts the login, but hides or forbids this repository.
    #[error("{0} denied access, or the repository does not exist: {1}")]
    Denied(String, String),
    /// The TLS handshake failed in a way that a retry cannot fix.
    #[error("the TLS handshake with {0} failed: {1}")]
    Tls(String, String),
    /// The request was not sent, because a proxy variable is invalid.
    #[error("{0} is unavailable: {1}")]
    InvalidProxy(String, String),
}

impl RemoteError {
    /// Returns whether a GET request may succeed although its HEAD request failed with this error.
    /// Harbor's proxy projects respond with 404 for content that they have not cached, ECR Public
    /// denies HEAD for blobs, and some gateways do not support the method.
    pub(crate) fn may_be_specific_to_head(&self) -> bool {
        !matches!(self, RemoteError::Limited(_) | RemoteError::Tls(..))
    }

    /// Returns the error for a request to a third-party registry that got no response.
    pub(super) fn no_response(
        registry: String,
        cause: RequestFailure,
        reason: String,
    ) -> RemoteError {
        match cause {
            RequestFailure::NoTls => {
                let hint = "if the registry uses plain HTTP, start its address with http://";
                RemoteError::Tls(registry, format!("{reason}; {hint}"))
            }
            _ if cause.is_invalid_certificate() => RemoteError::Tls(registry, reason),
            _ => RemoteError::unavailable(registry, cause, reason),
        }
    }

    /// Like [`Self::no_response`], for a server whose TLS errors count as an outage.
    pub(super) fn unavailable(
        server: String,
        cause: RequestFailure,
        reason: String,
    ) -> RemoteError {
        match cause {
            RequestFailure::InvalidProxy => RemoteError::InvalidProxy(server, reason),
            _ => RemoteError::Away(server, reason),
        }
    }
}

/// Like [`describe_error`], and names the host that failed if a redirect led away from `origin`.
pub(super) fn describe_failure(error: reqwest::Error, origin: &Url) -> String {
    match error.url().filter(|url| url.origin() != origin.origin()) {
        Some(url) => format!(
            "it redirects to {}, which failed: {}",
            proxy::authority(url),
            describe_error(error)
        ),
        None => describe_error(error),
    }
}

/// The body of an error response, as defined by the distribution API.
#[derive(Deserialize)]
pub(super) struct ErrorResponse {
    errors: Vec<ErrorEntry>,
}

#[derive(Deserialize)]
struct ErrorEntry {
    message: Option<String>,
    detail: Option<serde_json::Value>,
}

impl ErrorEntry {
    fn text(self) -> Option<String> {
        let detail = self
            .detail
            .and_then(|detail| Some(detail.as_str()?.to_owned()));
        let parts = [self.message, detail].into_iter().flatten();
        let text = parts.collect::<Vec<_>>().join(": ");
        (!text.is_empty()).then_some(text)
    }
}

impl ErrorResponse {
    /// Returns the first error's message.
    pub fn reason(self) -> Option<String> {
        self.errors.into_iter().next()?.text()
    }
}
