//! The error type of the commands and the agent.

use std::error::Error;
use std::path::Path;

use crate::api::types::{ErrorBody, ErrorDetail};

/// A command's error: its message, the next step for the user, and the process exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    kind: Kind,
    message: String,
    next_step: String,
    api_code: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The operation was attempted and failed.
    Failed,
    /// The server is still doing work that the request depends on.
    Pending,
    /// The server cannot serve the request at the moment.
    Unavailable,
    /// The arguments or the request were rejected.
    Refused,
    /// No server responded.
    NoServer,
    /// A drill could not confirm that its fault was removed.
    FaultNotRemoved,
}

impl Kind {
    fn exit_code(self) -> u8 {
        match self {
            Kind::Failed | Kind::Pending | Kind::Unavailable => 1,
            Kind::Refused => 2,
            Kind::NoServer => 3,
            Kind::FaultNotRemoved => 4,
        }
    }

    /// Returns the error code used in JSON output.
    fn as_str(self) -> &'static str {
        match self {
            Kind::Failed | Kind::Pending | Kind::Unavailable => "FAILED",
            Kind::Refused => "REFUSED",
            Kind::NoServer => "NO_SERVER",
            Kind::FaultNotRemoved => "UNHEALED",
        }
    }
}

impl Failure {
    fn new(kind: Kind, message: impl Into<String>, next_step: impl Into<String>) -> Failure {
        Failure {
            kind,
            message: message.into(),
            next_step: next_step.into(),
            api_code: None,
        }
    }

    /// Exit code 1: the operation was attempted but failed, timed out or found a problem.
    pub fn other(message: impl Into<String>, next_step: impl Into<String>) -> Failure {
        Failure::new(Kind::Failed, message, next_step)
    }

    /// Exit code 1. Prints `failed to {action}: {cause}`, so `action` must be a bare verb phrase.
    pub fn failed(action: &str, error: &dyn Error) -> Failure {
        Failure::other(
            format!("failed to {action}: {}", error_chain(error)),
            "fix the problem, then try again",
        )
    }

    /// Exit code 1. Prints `failed to {verb} {path}: {cause}`.
    pub fn file(verb: &str, path: &Path, error: &dyn Error) -> Failure {
        Failure::failed(&format!("{verb} {}", path.display()), error)
    }

    /// Exit code 2: the arguments or the request were rejected.
    pub fn refused(message: impl Into<String>, next_step: impl Into<String>) -> Failure {
        Failure::new(Kind::Refused, message, next_step)
    }

    /// Exit code 1: the server is still doing work that the request depends on.
    pub fn pending(message: impl Into<String>, next_step: impl Into<String>) -> Failure {
        Failure::new(Kind::Pending, message, next_step)
    }

    pub fn is_pending(&self) -> bool {
        self.kind == Kind::Pending
    }

    /// Exit code 1: the server cannot serve the request now, for example during a failover.
    pub fn unavailable(message: impl Into<String>, next_step: impl Into<String>) -> Failure {
        Failure::new(Kind::Unavailable, message, next_step)
    }

    /// Returns whether the same request may succeed shortly.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, Kind::Unavailable | Kind::NoServer)
    }

    /// Replaces the next step.
    pub fn with_next_step(self, next_step: impl Into<String>) -> Failure {
        let next_step = next_step.into();
        Failure { next_step, ..self }
    }

    pub(crate) fn with_api_code(self, code: String) -> Failure {
        let api_code = Some(code);
        Failure { api_code, ..self }
    }

    /// Returns the code of the admin API's error response, if that caused the failure.
    pub fn api_code(&self) -> Option<&str> {
        self.api_code.as_deref()
    }

    /// Exit code 3: no server responded.
    pub fn no_server(message: impl Into<String>, next_step: impl Into<String>) -> Failure {
        Failure::new(Kind::NoServer, message, next_step)
    }

    /// Exit code 4: a drill could not confirm that its fault was removed.
    pub fn unhealed(message: impl Into<String>, next_step: impl Into<String>) -> Failure {
        Failure::new(Kind::FaultNotRemoved, message, next_step)
    }

    /// Returns whether the request was rejected. It may still be accepted once the cluster's state
    /// has changed.
    pub fn is_refused(&self) -> bool {
        self.kind == Kind::Refused
    }

    pub fn is_no_server(&self) -> bool {
        self.kind == Kind::NoServer
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the JSON representation, which has the same form as an admin API error.
    pub fn body(&self) -> ErrorBody {
        ErrorBody {
            error: ErrorDetail {
                code: self.kind.as_str().to_owned(),
                message: self.message.clone(),
                next: self.next_step.clone(),
            },
        }
    }

    /// Reconstructs a failure from the JSON error of another `roadstead` process.
    pub fn from_body(body: ErrorBody) -> Failure {
        let kinds = [
            Kind::Failed,
            Kind::Refused,
            Kind::NoServer,
            Kind::FaultNotRemoved,
        ];
        let kind = kinds
            .into_iter()
            .find(|kind| kind.as_str() == body.error.code);
        Failure::new(
            kind.unwrap_or(Kind::Failed),
            body.error.message,
            body.error.next,
        )
    }

    pub fn exit_code(&self) -> u8 {
        self.kind.exit_code()
    }
}

/// Formats an error and all of its sources on one line, separated by colons.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_through_json_body() {
        let failure = Failure::refused("no", "do that");
        let json = serde_json::to_value(failure.body()).unwrap();
        assert_eq!(
            json,
            serde_json::json!({"error": {"code": "REFUSED", "message": "no", "next": "do that"}})
        );
        assert_eq!(Failure::from_body(failure.body()), failure);
    }
}
