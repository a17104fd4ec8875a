//! The steps of a probe, and the failure of one.

use crate::net::remote::RemoteError;
use crate::util::request_failure::RequestFailure;
use crate::util::tls_failure::Rejection;

/// The steps of a probe, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Connect,
    /// Each side accepts the other's certificate.
    Tls,
    /// The server is a region of the expected registry.
    Identify,
    LogIn,
    Manifest,
    Layer,
    Push,
}

impl Step {
    /// Returns the step's name in API responses and stored reports.
    pub fn name(self) -> &'static str {
        match self {
            Step::Connect | Step::Tls | Step::Identify => "connection",
            Step::LogIn => "login",
            Step::Manifest => "manifest",
            Step::Layer => "layer",
            Step::Push => "push",
        }
    }
}

/// The step at which a probe has failed, and the cause. Its message omits the step.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct ProbeFailure {
    pub step: Step,
    pub cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// A request got no response. Also holds the message.
    #[error("{1}")]
    NoResponse(RequestFailure, String),
    /// A request of the registry client has failed.
    #[error(transparent)]
    Remote(RemoteError),
    /// Anything else, such as a wrong status or wrong content.
    #[error("{0}")]
    Other(String),
}

impl ProbeFailure {
    pub fn new(step: Step, message: impl ToString) -> ProbeFailure {
        let cause = Cause::Other(message.to_string());
        ProbeFailure { step, cause }
    }

    /// Returns the failure for a request of `step` that got no response, which may have failed at an
    /// earlier step. `describe` supplies the message.
    pub fn no_response(
        step: Step,
        error: reqwest::Error,
        describe: impl FnOnce(reqwest::Error) -> String,
    ) -> ProbeFailure {
        let step = match Rejection::of(&error) {
            Some(_) => Step::Tls,
            None if error.is_connect() => Step::Connect,
            None => step,
        };
        let cause = Cause::NoResponse(RequestFailure::of(&error), describe(error));
        ProbeFailure { step, cause }
    }

    /// Returns the classification of a [`Cause::NoResponse`].
    pub fn request_failure(&self) -> Option<RequestFailure> {
        match self.cause {
            Cause::NoResponse(failure, _) => Some(failure),
            Cause::Remote(_) | Cause::Other(_) => None,
        }
    }

    /// Returns whether the server is up, but has a CA that only another client may trust.
    pub fn has_unknown_ca(&self) -> bool {
        self.request_failure() == Some(RequestFailure::UnknownCa)
    }
}
