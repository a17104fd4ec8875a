//! Distinguishes an outage of a registry from the failure of one request.
//!
//! Invariant: all requests are suspended only if the registry's own host does not respond. A slow
//! manifest or a blocked blob host fails only the requests that need it.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::net::remote::circuit_breaker::Scope;
use crate::net::remote::client::Remote;
use crate::net::remote::error::{RemoteError, describe_failure};
use crate::util::request_failure::RequestFailure;

const PING_TIMEOUT: Duration = Duration::from_secs(8);

impl Remote {
    /// Returns whether the host has failed, or has left a ping unanswered, since its last response.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.breaker.is_unresponsive()
    }

    /// Returns when the host may be contacted again, or `None` if it is not known to be down.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.breaker.retry_at(Scope::Host)
    }

    /// Requests `/v2/` without credentials, and records whether the host responds in any way.
    pub(crate) async fn ping(&self) {
        let Ok(url) = self.registry.join("/v2/") else {
            return;
        };
        self.breaker.record_ping();
        let (cause, reason) = match timeout(PING_TIMEOUT, self.http.get(url).send()).await {
            Ok(Ok(response)) => return self.breaker.record_response(response.headers()),
            Ok(Err(error)) => (
                RequestFailure::of(&error),
                describe_failure(error, &self.registry),
            ),
            Err(_) => (
                RequestFailure::Timeout,
                format!("timed out after {PING_TIMEOUT:?}"),
            ),
        };
        // Another request may have received a response in the meantime.
        if self.breaker.has_unanswered_ping() {
            self.record_outage(cause, reason);
        }
    }

    /// Suspends all requests, and returns the error for the one that failed.
    pub(super) fn record_outage(&self, cause: RequestFailure, reason: String) -> RemoteError {
        let error = self.no_response_error(cause, reason);
        self.breaker.suspend(Scope::Host, None, &error);
        error
    }

    /// Records a request that got no response from the registry or a redirect target.
    pub(super) async fn record_failure(&self, error: reqwest::Error) -> RemoteError {
        let is_registry = error
            .url()
            .is_none_or(|url| url.origin() == self.registry.origin());
        let is_unreachable = error.is_connect();
        let cause = RequestFailure::of(&error);
        let reason = describe_failure(error, &self.registry);
        match (is_registry, is_unreachable) {
            (false, _) => self.no_response_error(cause, reason),
            (true, true) => self.record_outage(cause, reason),
            (true, false) => self.record_no_response(cause, reason).await,
        }
    }

    /// Records a request that timed out or broke off. A ping decides whether the host is down.
    pub(super) async fn record_no_response(
        &self,
        cause: RequestFailure,
        reason: String,
    ) -> RemoteError {
        // The caller of a Roadstead node continues with another node instead.
        if self.is_own() || self.is_unresponsive() {
            return self.record_outage(cause, reason);
        }
        self.ping().await;
        self.no_response_error(cause, reason)
    }

    fn no_response_error(&self, cause: RequestFailure, reason: String) -> RemoteError {
        if self.is_own() {
            // Another node of the cluster may have a valid certificate.
            RemoteError::unavailable(self.name().to_owned(), cause, reason)
        } else {
            RemoteError::no_response(self.name().to_owned(), cause, reason)
        }
    }
}
