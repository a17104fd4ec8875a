//! Authentication errors.

use std::io;

/// The reason why a request could not be authenticated.
#[derive(Debug, thiserror::Error)]
pub enum Denied {
    /// The name, password or secret is incorrect, or the account has expired or may not be used
    /// from the client's network.
    #[error(
        "incorrect username or password, or the account has expired or is limited to other networks"
    )]
    Wrong,
    /// A token is invalid for the given reason.
    #[error("invalid token: {0}; log in again")]
    Token(&'static str),
    /// The `Authorization` header cannot be parsed (HTTP 400).
    #[error("invalid Authorization header: {0}")]
    Malformed(&'static str),
    /// Too many logins are pending (HTTP 429).
    #[error("too many logins are pending; try again later")]
    Busy,
    /// Authentication is temporarily unavailable, and the client should retry (HTTP 503).
    #[error("{0}")]
    NotYet(&'static str),
    #[error("failed to access the metadata store")]
    Io(#[from] io::Error),
}
