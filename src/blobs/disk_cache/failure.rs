//! Classifies a failed read from the bucket: the object is missing, unreachable or corrupt.

use std::fmt::Display;
use std::io;

/// Why an object could not be read. One failed request is only a suspicion: `repair.rs` confirms
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Failure {
    /// The store responded that it has no such object. The object may come back.
    Missing,
    /// The store failed or refused the request, so the state of the object is unknown.
    Unreachable,
    /// The object's bytes were read and are wrong.
    Corrupt,
}

impl Failure {
    /// Classifies the error of a bucket request.
    pub(in crate::blobs) fn of(error: &io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::NotFound => Failure::Missing,
            io::ErrorKind::InvalidData => Failure::Corrupt,
            _ => Failure::Unreachable,
        }
    }
}

/// Returns an error that is classified as [`Failure::Unreachable`], and that clients receive as
/// status 503.
pub(in crate::blobs) fn unreachable(reason: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::HostUnreachable, reason.to_string())
}
