//! Reports the outcome of each pull and push request to the registry's record of server errors.

use std::io;
use std::net::IpAddr;

use http::{Method, StatusCode};

use crate::api::distribution::error::Failure;
use crate::api::distribution::route::Route;
use crate::model::oci::RepositoryName;
use crate::model::service::FailureOrigin;
use crate::registry::{Error, FailedRequest, Registry, RequestStep};
use crate::util::request_id::RequestId;

/// The part that a request has in the node's record of server errors.
pub(super) struct Outcome {
    registry: Registry,
    step: RequestStep,
    error: Option<ServerError>,
}

/// A 5xx response, or a response that broke off.
struct ServerError {
    /// `None` if no node has failed.
    origin: Option<FailureOrigin>,
    /// Whether an upstream or a pending scan can cause such an error.
    is_temporary: bool,
    cause: String,
}

impl ServerError {
    /// Classifies the error of a response body by the registry's error in it, if there is one.
    fn of_body(error: &axum::Error) -> ServerError {
        let typed = anyhow::Chain::new(error).find_map(|cause| {
            cause
                .downcast_ref::<io::Error>()?
                .get_ref()?
                .downcast_ref::<Error>()
        });
        ServerError {
            origin: typed.map_or(Some(FailureOrigin::ThisNode), Error::origin),
            is_temporary: typed.is_some_and(Error::is_unavailable),
            cause: format!("the response broke off: {error}"),
        }
    }
}

impl Outcome {
    /// Returns `None` for a request that is not part of a pull or a push.
    pub fn of(registry: &Registry, route: &Route, method: &Method) -> Option<Outcome> {
        let step = match route {
            Route::GetToken | Route::PostToken => RequestStep::Token,
            Route::GetManifest(..) => RequestStep::ReadManifest,
            Route::GetBlob(..) if method == Method::HEAD => RequestStep::CheckBlob,
            Route::GetBlob(..) => RequestStep::ReadBlob,
            Route::StartUpload(_) => RequestStep::StartUpload,
            Route::AppendUpload(..) => RequestStep::AppendUpload,
            Route::FinishUpload(..) => RequestStep::FinishUpload,
            Route::PutManifest(..) => RequestStep::PutManifest,
            _ => return None,
        };
        Some(Outcome {
            registry: registry.clone(),
            step,
            error: None,
        })
    }

    /// Takes note of an error response, unless it is the client's fault.
    pub(crate) fn see_failure(&mut self, failure: &Failure) {
        let status = failure.status();
        self.error = status.is_server_error().then(|| ServerError {
            origin: failure.origin,
            is_temporary: status == StatusCode::SERVICE_UNAVAILABLE && !failure.is_internal(),
            cause: failure.describe(),
        });
    }

    /// Takes note of a response that broke off because its content could not be read.
    pub(crate) fn see_broken_body(&mut self, error: &axum::Error) {
        self.error = Some(ServerError::of_body(error));
    }

    /// Returns whether the request can be refused for the sake of an upstream or of a pending scan,
    /// which have their own conditions.
    fn depends_on_others(&self, repository: &str) -> bool {
        if matches!(
            self.step,
            RequestStep::AppendUpload | RequestStep::FinishUpload
        ) {
            return false;
        }
        let view = self.registry.metadata().view();
        repository.parse().is_ok_and(|name: RepositoryName| {
            matches!(view.upstream_of(&name), Ok(Some(_)))
                || self.step == RequestStep::ReadManifest
                    && matches!(view.checks_pulls(&name), Ok(true))
        })
    }

    /// Records the outcome, once the response has ended.
    pub fn record(
        self,
        (id, route, status): (RequestId, &str, StatusCode),
        repository: &str,
        (address, account): (Option<IpAddr>, &str),
    ) {
        let errors = self.registry.server_errors();
        let Some(error) = &self.error else {
            if status.as_u16() < 400 {
                errors.record_success(self.step, (address, account));
            }
            return;
        };
        if let Some(origin) = error.origin
            && !(error.is_temporary && self.depends_on_others(repository))
        {
            errors.record_failure(FailedRequest {
                step: self.step,
                client: (address, account.to_owned()),
                origin,
                cause: format!(
                    "request {id} ({route}, status {}): {}",
                    status.as_u16(),
                    error.cause
                ),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_download_keeps_the_origin_of_its_error() {
        let classify = |error: io::Error| {
            let error = ServerError::of_body(&axum::Error::new(error));
            (error.origin, error.is_temporary)
        };
        let of_peer = io::Error::other(Error::WaitedForPeer("r3 is down".to_owned()));
        assert_eq!(classify(of_peer), (Some(FailureOrigin::Peer), true));
        let of_disk = io::Error::other("bad sector");
        assert_eq!(classify(of_disk), (Some(FailureOrigin::ThisNode), false));
    }
}
