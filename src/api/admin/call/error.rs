//! Error responses of the admin API. Each has a code, a message and a hint at the next step.

use std::io;

use axum::Json;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::api::types::{ErrorBody, ErrorDetail, NODE_STALLED};
use crate::consensus::Error as MetadataError;
use crate::model::conditions::RESTORE_QUORUM;
use crate::model::proto::state::v1 as pb;
use crate::util::volume::Stalled;

/// An error response with an [`ErrorBody`].
pub struct ApiError(Box<Response>);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        *self.0
    }
}

impl From<MetadataError> for ApiError {
    fn from(error: MetadataError) -> ApiError {
        match error {
            MetadataError::Io(error) => internal_error("read or write metadata", &error),
            // The command needs a cluster version that the cluster has not been raised to yet.
            error @ MetadataError::NotRaised { .. } => {
                let hint = "check each node's release with `roadstead upgrade show`";
                ApiError::new(StatusCode::CONFLICT, "NOT_RAISED", error, hint)
            }
            error @ MetadataError::NoRoom { .. } => {
                let hint = "free up space on the metadata volume (`meta`), or use `--server` to \
                    connect to another region";
                ApiError::new(StatusCode::INSUFFICIENT_STORAGE, "DISK_FULL", error, hint)
            }
            error @ MetadataError::OutcomeUnknown => {
                let hint = quorum_hint("check whether the change took effect before you try again");
                retry_later(&error.to_string(), &hint)
            }
            MetadataError::Unavailable(reason) => retry_later(&reason, &quorum_hint("try again")),
            error => unavailable(&error.to_string()),
        }
    }
}

impl From<io::Error> for ApiError {
    fn from(error: io::Error) -> ApiError {
        ApiError::from(MetadataError::Io(error))
    }
}

impl ApiError {
    /// Creates an error response. `hint` becomes the body's `next` field.
    pub fn new(status: StatusCode, code: &str, message: impl ToString, hint: &str) -> ApiError {
        let detail = ErrorDetail {
            code: code.to_owned(),
            message: message.to_string(),
            next: hint.to_owned(),
        };
        let body = Json(ErrorBody { error: detail });
        ApiError(Box::new((status, body).into_response()))
    }

    pub fn with(mut self, name: HeaderName, value: HeaderValue) -> ApiError {
        self.0.headers_mut().insert(name, value);
        self
    }

    pub fn without(mut self, name: HeaderName) -> ApiError {
        self.0.headers_mut().remove(name);
        self
    }

    pub fn status(&self) -> StatusCode {
        self.0.status()
    }

    /// 400: the request is invalid. `hint` should say where the valid values are documented.
    pub fn invalid(message: impl ToString, hint: &str) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, "INVALID", message, hint)
    }

    /// 404: the named resource does not exist.
    pub fn unknown(message: impl ToString, hint: &str) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, "NAME_UNKNOWN", message, hint)
    }

    /// 404: the account or group does not exist.
    pub fn unknown_account(message: impl ToString) -> ApiError {
        let hint = "check the name with `roadstead user list`, `robot list`, `access-key list` or `group list`";
        ApiError::unknown(message, hint)
    }

    /// 503: a temporary failure, without a `Retry-After` header.
    pub fn service_unavailable(message: impl ToString, hint: &str) -> ApiError {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        ApiError::new(status, "UNAVAILABLE", message, hint)
    }

    /// 409: the current state does not allow the request.
    pub fn conflict(message: impl ToString, hint: &str) -> ApiError {
        ApiError::new(StatusCode::CONFLICT, "REFUSED", message, hint)
    }

    /// 403: the caller lacks a permission.
    pub fn denied(message: impl ToString) -> ApiError {
        let hint =
            "check your permissions with `roadstead whoami`, and ask an administrator for access";
        ApiError::new(StatusCode::FORBIDDEN, "DENIED", message, hint)
    }

    /// Converts the state machine's rejection of a command to an error response.
    pub fn from_rejection(rejection: &pb::Refused) -> ApiError {
        let message = &rejection.message;
        match rejection.reason() {
            pb::Reason::NotAllowed => ApiError::denied(message),
            pb::Reason::NameTaken => {
                let hint = "choose another name, or remove the existing resource first";
                ApiError::new(StatusCode::CONFLICT, "NAME_TAKEN", message, hint)
            }
            pb::Reason::NameUnknown => ApiError::unknown_account(message),
            pb::Reason::Membership => {
                let hint = "check the regions and pending changes with `roadstead region list`";
                ApiError::conflict(message, hint)
            }
            pb::Reason::Held
            | pb::Reason::TagImmutable
            | pb::Reason::Quota
            | pb::Reason::PreconditionFailed => {
                ApiError::conflict(message, "resolve the cause, then run the command again")
            }
            pb::Reason::ManifestUnknown | pb::Reason::TagUnknown => {
                ApiError::unknown(message, "`roadstead recycle-bin list` shows deleted images")
            }
            pb::Reason::Invalid => ApiError::invalid(message, "see the command's `--help`"),
            _ => unavailable("the change was not confirmed and may or may not have been applied"),
        }
    }
}

/// 503: a temporary failure, such as a write without a leader or a quorum.
pub fn unavailable(message: &str) -> ApiError {
    let hint = "try again; if the error persists, check the cluster with `roadstead status`";
    retry_later(message, hint)
}

/// 503: the caller cannot be authenticated now, for example because an identity provider is down.
pub(crate) fn login_unavailable(message: &str) -> ApiError {
    let hint =
        "try again later; if the error persists, ask an administrator to check this node's log";
    retry_later(message, hint)
}

/// 503: this node's metadata volume is stalled. Clients send the request to another region, so
/// return it only if the request has had no effect.
pub(super) fn node_stalled() -> ApiError {
    let message = "the metadata volume of this node is stalled, so nothing was changed";
    let hint = "use `--server` to connect to another region";
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, NODE_STALLED, message, hint)
        .with(header::RETRY_AFTER, HeaderValue::from_static("10"))
}

/// Returns the hint for an error that a lost quorum may have caused.
pub(super) fn quorum_hint(first_step: &str) -> String {
    format!("{first_step}; if `roadstead status` shows that there is no quorum, {RESTORE_QUORUM}")
}

fn retry_later(message: &str, hint: &str) -> ApiError {
    ApiError::service_unavailable(message, hint)
        .with(header::RETRY_AFTER, HeaderValue::from_static("10"))
}

/// 500: logs `error`, and tells the client only which operation failed. A stall is a 503.
pub fn internal_error(operation: &str, error: &io::Error) -> ApiError {
    if Stalled::is(error) {
        return unavailable(&error.to_string());
    }
    tracing::error!(%error, "failed to {operation}");
    ApiError::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "INTERNAL",
        format!("failed to {operation}"),
        "check this node's log for the cause",
    )
}

/// A JSON response body, or an error response.
pub type ApiResult<T> = Result<Json<T>, ApiError>;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn write_without_quorum_gives_the_advice_of_the_status() {
        let no_leader = MetadataError::Unavailable("no leader".to_owned());
        for error in [MetadataError::OutcomeUnknown, no_leader] {
            let response = ApiError::from(error).into_response();
            assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
            let body: ErrorBody = serde_json::from_slice(&body.unwrap()).unwrap();
            assert!(body.error.next.ends_with(RESTORE_QUORUM));
            assert!(!body.error.next.contains("another region"));
        }
    }

    #[test]
    fn stall_is_not_an_internal_error() {
        let error = ApiError::from(io::Error::from(Stalled));
        assert_eq!(error.status(), StatusCode::SERVICE_UNAVAILABLE);
    }
}
