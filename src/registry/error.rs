//! The error type of registry operations, and conversions from storage and metadata errors.
//!
//! The distribution API maps each variant to an HTTP status and an OCI error code.

use std::io;

use crate::blobs::StoreError;
use crate::consensus;
use crate::model::access::Action;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::service::FailureOrigin;
use crate::model::space;
use crate::util::durability;
use crate::util::volume::Stalled;

/// The reason why a registry operation failed. The messages are sent to clients.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("blob unknown to the repository")]
    BlobUnknown,
    #[error("manifest unknown to the repository")]
    ManifestUnknown,
    #[error("repository unknown")]
    RepositoryUnknown,
    #[error("upload unknown")]
    UploadUnknown,
    #[error("{0}")]
    DigestMismatch(String),
    #[error("{0}")]
    SizeMismatch(String),
    /// A chunk started at the wrong offset (416). The upload session stays open.
    #[error("unexpected chunk offset; resume the upload at offset {expected}")]
    UploadOffset { expected: u64 },
    /// The requested range lies outside the blob (416).
    #[error("range not satisfiable, the blob has {size} bytes")]
    RangeNotSatisfiable { size: u64 },
    #[error("{0}")]
    ManifestInvalid(String),
    #[error("blobs or manifests unknown to the repository")]
    ReferencesUnknown(Vec<Digest>),
    /// A conditional request failed. The message describes the current state.
    #[error("precondition failed: {0}")]
    PreconditionFailed(String),
    #[error("the blob is referenced by a manifest in this repository; delete the manifest first")]
    BlobInUse,
    /// The caller lacks the permission (401 or 403), whether or not the repository exists.
    #[error("no permission to {} {repository}", action_verb(*.action))]
    NotAllowed {
        action: Action,
        repository: RepositoryName,
    },
    /// A policy, quota or hold forbids the operation (403).
    #[error("{0}")]
    Denied(String),
    /// The client exceeded one of its limits (429).
    #[error("{0}")]
    TooMany(String),
    /// A temporary failure (503 with `Retry-After`) that counts against this node. To recognize every
    /// kind of temporary failure, use [`Error::is_unavailable`].
    #[error("{0}")]
    Unavailable(String),
    /// Like `Unavailable`, but the request waited in vain for another node: the leader, a holder of a
    /// blob or a receiver of a replica.
    #[error("{0}")]
    WaitedForPeer(String),
    /// Like `Unavailable`, but not the failure of any node. For example, this one is draining or
    /// stopping, the client's requests conflict, or the blob is known to have no replica.
    #[error("{0}")]
    Declined(String),
    /// The client disconnected while it sent the request body.
    #[error("the request body ended early")]
    ClientGone(#[source] io::Error),
    #[error(
        "a disk in this cluster is nearly full; ask an administrator to {}",
        space::ADVICE
    )]
    DiskFull,
    /// This node cannot read its replica, and no other region sent the blob. Clients get 503, but the
    /// outage of another region does not explain it.
    #[error(
        "this region cannot read its replica of the blob, and no other region sent it; try again later"
    )]
    UnreadableReplica(#[source] io::Error),
    #[error("internal error")]
    Internal(#[source] Box<dyn std::error::Error + Send + Sync>),
}

fn action_verb(action: Action) -> &'static str {
    match action {
        Action::Pull => "pull from",
        Action::Push => "push to",
        Action::Delete => "delete from",
    }
}

impl Error {
    pub(super) fn internal(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        Error::Internal(error.into())
    }

    /// Returns whether the failure is temporary, wherever it came from.
    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(
            self,
            Error::Unavailable(_) | Error::WaitedForPeer(_) | Error::Declined(_)
        )
    }

    /// Returns where a server error came from, or `None` if it is not the failure of any node.
    pub(crate) fn origin(&self) -> Option<FailureOrigin> {
        match self {
            Error::Declined(_) => None,
            Error::WaitedForPeer(_) => Some(FailureOrigin::Peer),
            _ => Some(FailureOrigin::ThisNode),
        }
    }

    /// Returns the message for the log, which includes the cause that clients do not get.
    pub(super) fn with_cause(&self) -> String {
        let causes = anyhow::Chain::new(self).map(ToString::to_string);
        Vec::from_iter(causes).join(": ")
    }
}

/// A full, stalled or failing disk and a busy or unreachable bucket are reported to the client. Any other
/// I/O error is internal.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        match error.kind() {
            _ if durability::is_full(&error) => Error::DiskFull,
            io::ErrorKind::ResourceBusy => Error::Unavailable(error.to_string()),
            io::ErrorKind::HostUnreachable => {
                // The store's message can name accounts and roles, so clients get only the code.
                let code = StoreError::of(&error).map(|error| format!(" ({})", error.code));
                Error::Unavailable(format!(
                    "this region's object storage is unavailable{}; try again, or use another region",
                    code.unwrap_or_default()
                ))
            }
            _ => Error::internal(error),
        }
    }
}

impl From<Stalled> for Error {
    fn from(stalled: Stalled) -> Error {
        Error::Unavailable(stalled.to_string())
    }
}

impl From<consensus::Error> for Error {
    fn from(error: consensus::Error) -> Error {
        match error {
            consensus::Error::Unavailable(_) | consensus::Error::OutcomeUnknown => {
                Error::WaitedForPeer(error.to_string())
            }
            consensus::Error::NotRaised { .. } => Error::Unavailable(error.to_string()),
            consensus::Error::Stopping => {
                Error::Declined("this node is stopping; use another region".to_owned())
            }
            consensus::Error::NoRoom { .. } => Error::DiskFull,
            consensus::Error::Io(error) => Error::from(error),
        }
    }
}

/// Converts the state machine's refusal of a command.
impl From<pb::Refused> for Error {
    fn from(refused: pb::Refused) -> Error {
        match refused.reason() {
            pb::Reason::PreconditionFailed => Error::PreconditionFailed(refused.message),
            pb::Reason::ManifestUnknown | pb::Reason::TagUnknown => Error::ManifestUnknown,
            pb::Reason::RepositoryUnknown => Error::RepositoryUnknown,
            pb::Reason::BlobInUse => Error::BlobInUse,
            pb::Reason::DiskFull => Error::DiskFull,
            pb::Reason::TagImmutable
            | pb::Reason::NotAllowed
            | pb::Reason::Quota
            | pb::Reason::Held => Error::Denied(refused.message),
            pb::Reason::RequestSettled => {
                Error::WaitedForPeer("this write was already abandoned; try again".to_owned())
            }
            pb::Reason::Invalid
            | pb::Reason::NameTaken
            | pb::Reason::NameUnknown
            | pb::Reason::BlobsAbsent
            | pb::Reason::LogLost
            | pb::Reason::JoinToken
            | pb::Reason::NoCa
            | pb::Reason::Membership
            | pb::Reason::Unspecified => Error::ManifestInvalid(refused.message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_comes_from_a_peer_and_a_stop_from_no_node() {
        let origin = |error: consensus::Error| Error::from(error).origin();
        let of_peer = Some(FailureOrigin::Peer);
        assert_eq!(origin(consensus::Error::OutcomeUnknown), of_peer);
        assert_eq!(origin(consensus::Error::Stopping), None);
    }
}
