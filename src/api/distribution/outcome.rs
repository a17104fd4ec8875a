//! Reports the outcome of each pull and push request to the registry's [`ServerErrors`].

use std::net::IpAddr;
use std::sync::Arc;

use http::{Method, StatusCode};

use crate::api::distribution::error::Failure;
use crate::api::distribution::route::Route;
use crate::model::oci::RepositoryName;
use crate::registry::{FailedRequest, Registry, RequestStep, ServerErrors};
use crate::util::request_id::RequestId;

/// The part that a request has in the node's record of server errors.
pub(super) struct Outcome {
    errors: Arc<ServerErrors>,
    step: RequestStep,
    /// Why this node has failed the request, if it has.
    own_failure: Option<String>,
    is_internal: bool,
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
            errors: registry.server_errors().clone(),
            step,
            own_failure: None,
            is_internal: false,
        })
    }

    /// Takes note of an error response, unless it is the client's fault or waits for another system.
    pub(crate) fn see_failure(&mut self, registry: &Registry, repository: &str, failure: &Failure) {
        self.is_internal = failure.is_internal();
        let is_excused = failure.status() == StatusCode::SERVICE_UNAVAILABLE
            && !self.is_internal
            && (failure.is_from_login || self.depends_on_others(registry, repository));
        if failure.status().is_server_error() && !is_excused {
            self.own_failure = Some(failure.describe());
        }
    }

    /// Takes note of a response that broke off because its content could not be read.
    pub(crate) fn see_broken_body(&mut self, error: &axum::Error) {
        self.own_failure = Some(format!("the response broke off: {error}"));
    }

    /// Returns whether the request can be refused for the sake of an upstream or of a pending scan,
    /// which have their own conditions.
    fn depends_on_others(&self, registry: &Registry, repository: &str) -> bool {
        let view = registry.metadata().view();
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
        (address, account): (Option<IpAddr>, &str),
    ) {
        match self.own_failure {
            Some(cause) => self.errors.record_failure(FailedRequest {
                step: self.step,
                client: (address, account.to_owned()),
                is_internal: self.is_internal,
                cause: format!(
                    "request {id} ({route}, status {}): {cause}",
                    status.as_u16()
                ),
            }),
            None if status.as_u16() < 400 => self.errors.record_success(self.step),
            None => {}
        }
    }
}
