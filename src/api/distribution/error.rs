//! Maps errors to the HTTP statuses, error codes and JSON bodies of the distribution specification.
//!
//! The cause of an internal error goes only to the access log, never to the client. Content that
//! may exist but is currently unreachable yields 503, never 404.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use serde_json::{Value, json};

use crate::api::distribution::headers;
use crate::api::distribution::path::RouteError;
use crate::api::distribution::query::PageInvalid;
use crate::api::distribution::range::uploaded_range;
use crate::auth::login_history::Lapsed;
use crate::model::oci::{AlgorithmInvalid, Digest, DigestInvalid, TagInvalid};
use crate::model::service::FailureOrigin;
use crate::model::topology::RegionName;
use crate::registry;
use crate::util::request_id::RequestId;

/// Seconds after which clients retry. docker, containerd and oras honor this header.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("10");

/// An error response of the distribution API.
#[derive(Debug)]
pub struct Failure {
    status: StatusCode,
    code: &'static str,
    message: String,
    /// The body has one error per detail, or a single error if there are no details.
    details: Vec<Value>,
    headers: Box<HeaderMap>,
    /// The cause of an internal error, for the log only.
    cause: Option<String>,
    /// The credential behind a 401, if it recently worked.
    pub(super) lapsed: Option<Box<Lapsed>>,
    /// Where a server error came from. It is `None` if no node has failed, as for a deliberate refusal.
    pub(super) origin: Option<FailureOrigin>,
}

impl Failure {
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Failure {
        Failure {
            status,
            code,
            message: message.into(),
            details: Vec::new(),
            headers: Box::default(),
            cause: None,
            lapsed: None,
            origin: Some(FailureOrigin::ThisNode),
        }
    }

    pub fn status(&self) -> StatusCode {
        self.status
    }

    pub fn bad_request(code: &'static str, message: impl Into<String>) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, code, message)
    }

    /// Adds a response header.
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Failure {
        self.headers.insert(name, value);
        self
    }

    /// Returns a 500 response that hides `error` from the client and keeps it for the log.
    pub fn internal(error: &std::io::Error) -> Failure {
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        Failure {
            cause: Some(error_chain(error)),
            ..Failure::new(status, "UNKNOWN", "internal error")
        }
    }

    /// Adds the responding region to the message of a 507, because a client behind a load balancer
    /// cannot tell which region has refused its push.
    pub(super) fn name_region(&mut self, region: &RegionName) {
        if self.status == StatusCode::INSUFFICIENT_STORAGE {
            self.message = format!("region {region} refused the request: {}", self.message);
        }
    }

    /// Returns the cause of an internal error, or else the client's message.
    pub(super) fn describe(&self) -> String {
        self.cause.as_ref().unwrap_or(&self.message).clone()
    }

    /// Returns whether the failure is a bug or an I/O error, which no other system can have caused.
    pub(super) fn is_internal(&self) -> bool {
        self.cause.is_some() || self.status == StatusCode::INTERNAL_SERVER_ERROR
    }

    pub fn take_cause(&mut self) -> Option<String> {
        self.cause.take()
    }

    fn body(&self) -> Vec<u8> {
        let error = |detail: Option<&Value>| match detail {
            Some(detail) => json!({"code": self.code, "message": self.message, "detail": detail}),
            None => json!({"code": self.code, "message": self.message}),
        };
        let errors: Vec<Value> = if self.details.is_empty() {
            vec![error(None)]
        } else {
            self.details.iter().map(Some).map(error).collect()
        };
        json!({ "errors": errors }).to_string().into_bytes()
    }

    /// Builds the response. Server errors include the request ID so that users can report it.
    pub fn into_response(mut self, id: RequestId) -> Response {
        if self.status.is_server_error() {
            self.message = format!("{} (request {id})", self.message);
        }
        let mut response = Response::new(Body::from(self.body()));
        *response.status_mut() = self.status;
        *response.headers_mut() = *self.headers;
        let json = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, json);
        response
    }
}

/// Formats an error and its sources, outermost first.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(": ");
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}

impl From<registry::Error> for Failure {
    fn from(error: registry::Error) -> Failure {
        use registry::Error;
        let (status, code) = match &error {
            Error::BlobUnknown => (StatusCode::NOT_FOUND, "BLOB_UNKNOWN"),
            Error::ManifestUnknown => (StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN"),
            Error::RepositoryUnknown => (StatusCode::NOT_FOUND, "NAME_UNKNOWN"),
            Error::UploadUnknown => (StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN"),
            Error::DigestMismatch(_) => (StatusCode::BAD_REQUEST, "DIGEST_INVALID"),
            Error::SizeMismatch(_) | Error::ClientGone(_) => {
                (StatusCode::BAD_REQUEST, "SIZE_INVALID")
            }
            Error::UploadOffset { .. } | Error::RangeNotSatisfiable { .. } => {
                (StatusCode::RANGE_NOT_SATISFIABLE, "RANGE_INVALID")
            }
            Error::ManifestInvalid(_) => (StatusCode::BAD_REQUEST, "MANIFEST_INVALID"),
            Error::ReferencesUnknown(_) => (StatusCode::BAD_REQUEST, "MANIFEST_BLOB_UNKNOWN"),
            Error::PreconditionFailed(_) => {
                (StatusCode::PRECONDITION_FAILED, "PRECONDITION_FAILED")
            }
            Error::BlobInUse => (StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED"),
            Error::Denied(_) | Error::NotAllowed { .. } => (StatusCode::FORBIDDEN, "DENIED"),
            Error::TooMany(_) => (StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS"),
            Error::Unavailable(_)
            | Error::WaitedForPeer(_)
            | Error::Declined(_)
            | Error::UnreadableReplica(_) => (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
            Error::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "UNAVAILABLE"),
            Error::Internal(_) => (StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN"),
        };
        let failure = Failure {
            origin: error.origin(),
            ..Failure::new(status, code, error.to_string())
        };
        match &error {
            Error::UploadOffset { expected } => {
                failure.with_header(header::RANGE, headers::value(uploaded_range(*expected)))
            }
            Error::RangeNotSatisfiable { size } => failure.with_header(
                header::CONTENT_RANGE,
                headers::value(format!("bytes */{size}")),
            ),
            // DELETE is not allowed while a manifest references the blob.
            Error::BlobInUse => {
                failure.with_header(header::ALLOW, HeaderValue::from_static("GET, HEAD"))
            }
            Error::ReferencesUnknown(digests) => {
                let detail = |digest: &Digest| json!({"digest": digest.to_string()});
                let details = digests.iter().map(detail).collect();
                Failure { details, ..failure }
            }
            Error::Unavailable(_)
            | Error::WaitedForPeer(_)
            | Error::Declined(_)
            | Error::TooMany(_) => failure.with_header(header::RETRY_AFTER, RETRY_AFTER),
            Error::UnreadableReplica(_) => Failure {
                cause: Some(error_chain(&error)),
                ..failure.with_header(header::RETRY_AFTER, RETRY_AFTER)
            },
            Error::Internal(_) => Failure {
                cause: Some(error_chain(&error)),
                ..failure
            },
            _ => failure,
        }
    }
}

impl From<RouteError> for Failure {
    fn from(error: RouteError) -> Failure {
        let message = error.to_string();
        match error {
            RouteError::NotFound => Failure::new(StatusCode::NOT_FOUND, "UNSUPPORTED", message),
            RouteError::UpstreamUnknown => {
                Failure::new(StatusCode::NOT_FOUND, "NAME_UNKNOWN", message)
            }
            RouteError::Method { allow } => {
                Failure::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", message)
                    .with_header(header::ALLOW, HeaderValue::from_static(allow))
            }
            RouteError::Name(_) => Failure::bad_request("NAME_INVALID", message),
            RouteError::Digest(_) => Failure::bad_request("DIGEST_INVALID", message),
            RouteError::Tag(_) => Failure::bad_request("TAG_INVALID", message),
            RouteError::NoSuchTag(_) => {
                Failure::new(StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN", message)
            }
            RouteError::UploadUnknown => {
                Failure::new(StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN", message)
            }
            RouteError::TooLong => Failure::new(StatusCode::URI_TOO_LONG, "UNSUPPORTED", message),
        }
    }
}

impl From<DigestInvalid> for Failure {
    fn from(error: DigestInvalid) -> Failure {
        Failure::bad_request("DIGEST_INVALID", error.to_string())
    }
}

impl From<AlgorithmInvalid> for Failure {
    fn from(error: AlgorithmInvalid) -> Failure {
        Failure::bad_request("DIGEST_INVALID", error.to_string())
    }
}

impl From<TagInvalid> for Failure {
    fn from(error: TagInvalid) -> Failure {
        Failure::bad_request("TAG_INVALID", error.to_string())
    }
}

impl From<PageInvalid> for Failure {
    fn from(error: PageInvalid) -> Failure {
        Failure::bad_request("PAGINATION_NUMBER_INVALID", error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use registry::Error;

    use super::*;
    use crate::model::oci::Algorithm;

    async fn response_parts(failure: Failure) -> (StatusCode, HeaderMap, Value) {
        let (head, body) = failure.into_response(RequestId::random()).into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let body = serde_json::from_slice(&bytes).unwrap();
        (head.status, head.headers, body)
    }

    #[tokio::test]
    async fn maps_each_error_to_status_and_code() {
        let io = || std::io::Error::other("secret");
        for (error, status, code) in [
            (Error::BlobUnknown, 404, "BLOB_UNKNOWN"),
            (Error::ManifestUnknown, 404, "MANIFEST_UNKNOWN"),
            (Error::RepositoryUnknown, 404, "NAME_UNKNOWN"),
            (Error::UploadUnknown, 404, "BLOB_UPLOAD_UNKNOWN"),
            (Error::DigestMismatch("x".into()), 400, "DIGEST_INVALID"),
            (Error::SizeMismatch("x".into()), 400, "SIZE_INVALID"),
            (Error::ClientGone(io()), 400, "SIZE_INVALID"),
            (Error::UploadOffset { expected: 5 }, 416, "RANGE_INVALID"),
            (Error::RangeNotSatisfiable { size: 5 }, 416, "RANGE_INVALID"),
            (Error::ManifestInvalid("x".into()), 400, "MANIFEST_INVALID"),
            (
                Error::ReferencesUnknown(vec![]),
                400,
                "MANIFEST_BLOB_UNKNOWN",
            ),
            (
                Error::PreconditionFailed("x".into()),
                412,
                "PRECONDITION_FAILED",
            ),
            (Error::BlobInUse, 405, "UNSUPPORTED"),
            (Error::Denied("x".into()), 403, "DENIED"),
            (
                Error::NotAllowed {
                    action: crate::model::access::Action::Pull,
                    repository: "a".parse().unwrap(),
                },
                403,
                "DENIED",
            ),
            (Error::TooMany("x".into()), 429, "TOOMANYREQUESTS"),
            (Error::Unavailable("x".into()), 503, "UNAVAILABLE"),
            (Error::WaitedForPeer("x".into()), 503, "UNAVAILABLE"),
            (Error::Declined("x".into()), 503, "UNAVAILABLE"),
            (Error::DiskFull, 507, "UNAVAILABLE"),
            (Error::Internal(Box::new(io())), 500, "UNKNOWN"),
        ] {
            let (actual, headers, body) = response_parts(error.into()).await;
            assert_eq!(actual.as_u16(), status, "{body}");
            assert_eq!(body["errors"][0]["code"], code);
            assert!(body["errors"][0]["message"].is_string());
            assert_eq!(headers[header::CONTENT_TYPE], "application/json");
            assert!(!body.to_string().contains("secret"), "{body}");
            let is_retryable = [429, 503].contains(&status);
            assert_eq!(headers.contains_key(header::RETRY_AFTER), is_retryable);
        }
    }

    #[tokio::test]
    async fn errors_include_headers_and_details() {
        let (_, headers, _) = response_parts(Error::UploadOffset { expected: 5 }.into()).await;
        assert_eq!(headers[header::RANGE], "0-4");
        let (_, headers, _) = response_parts(Error::RangeNotSatisfiable { size: 5 }.into()).await;
        assert_eq!(headers[header::CONTENT_RANGE], "bytes */5");
        let (_, headers, _) = response_parts(Error::Unavailable("no leader".into()).into()).await;
        assert_eq!(headers[header::RETRY_AFTER], "10");
        let (_, headers, _) = response_parts(RouteError::Method { allow: "POST" }.into()).await;
        assert_eq!(headers[header::ALLOW], "POST");
        let digests = [b"a", b"b"].map(|bytes| Digest::of(Algorithm::Sha256, bytes));
        let (_, _, body) = response_parts(Error::ReferencesUnknown(digests.to_vec()).into()).await;
        assert_eq!(
            body["errors"][1]["detail"]["digest"],
            digests[1].to_string()
        );
    }

    #[test]
    fn an_unreadable_replica_is_retryable_but_the_fault_of_this_node() {
        let source = std::io::Error::other("permission denied");
        let failure = Failure::from(Error::UnreadableReplica(source));
        assert_eq!(failure.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(failure.is_internal() && failure.describe().ends_with("permission denied"));
        assert!(!Failure::from(Error::WaitedForPeer("r3 is down".into())).is_internal());
    }

    #[test]
    fn a_failure_comes_from_this_node_unless_its_type_says_otherwise() {
        use FailureOrigin::{Peer, ThisNode};

        let disk = std::io::Error::from(std::io::ErrorKind::ResourceBusy);
        for (error, origin) in [
            (Error::from(disk), Some(ThisNode)),
            (Error::DiskFull, Some(ThisNode)),
            (Error::WaitedForPeer("x".into()), Some(Peer)),
            (Error::Declined("x".into()), None),
        ] {
            let failure = Failure::from(error);
            assert_eq!(failure.origin, origin, "{failure:?}");
        }
    }

    #[test]
    fn internal_error_keeps_cause_chain_for_log() {
        let source = std::io::Error::other("disk on fire");
        let mut failure = Failure::from(Error::Internal(Box::new(source)));
        assert_eq!(
            failure.take_cause().unwrap(),
            "internal error: disk on fire"
        );
        assert!(Failure::from(Error::BlobUnknown).take_cause().is_none());
    }
}
