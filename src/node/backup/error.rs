//! Errors of backup, restore and recovery, each with a suggested next step for the operator.

use std::io;
use std::path::{Path, PathBuf};

use crate::consensus;
use crate::net::certs::FileError;

/// An error from a backup, restore or recovery operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `path` holds no usable backup, for the reason in `why`.
    #[error("{path} is not a backup: {why}")]
    NotABackup { path: PathBuf, why: String },
    /// The backup's content is invalid, for the reason in `why`.
    #[error("the backup in {path} is corrupt: {why}")]
    Damaged { path: PathBuf, why: String },
    #[error(
        "the backup has cluster version {raised}, but this release supports only up to version {reads}"
    )]
    /// The backup's cluster version (`raised`) exceeds the newest supported one (`reads`).
    TooNew { raised: u32, reads: u32 },
    /// A precondition is not met. `why` is the reason and `next` is the suggested next step.
    #[error("{why}")]
    Refused { why: String, next: &'static str },
    #[error("{path} is not empty")]
    NotEmpty { path: PathBuf },
    /// An I/O error. `what` is the action that failed, such as `read`.
    #[error("failed to {what} {path}")]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Store(#[from] crate::db::kv::OpenError),
    #[error(transparent)]
    Metadata(#[from] consensus::StartError),
    #[error(transparent)]
    Blobs(#[from] crate::blobs::OpenError),
    #[error(transparent)]
    Certificate(#[from] FileError),
    #[error("failed to sign a certificate for the node: {0}")]
    Sign(String),
}

impl Error {
    /// Returns the suggested next step for the operator.
    pub(crate) fn next_step(&self) -> &'static str {
        match self {
            Error::NotABackup { .. } => {
                "specify the location of a completed `roadstead backup create`"
            }
            Error::Damaged { .. } => {
                "copy the backup again from its source, or choose another generation from \
                 `roadstead backup list`; check it with `roadstead backup verify`"
            }
            Error::Refused {
                next: next_step, ..
            } => next_step,
            Error::TooNew { .. } => "use the release that the cluster was running",
            Error::NotEmpty { .. } => {
                "move the directory aside and keep it, because its blobs may be the only copy; to reuse them, see \"Blobs of another cluster\" in docs/operate/backup-and-restore.md"
            }
            _ => "fix the cause, then try again with an empty directory",
        }
    }

    /// Returns whether the input was rejected before the operation started.
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            Error::NotABackup { .. }
                | Error::Refused { .. }
                | Error::TooNew { .. }
                | Error::NotEmpty { .. }
        )
    }

    /// Returns a closure for `map_err` that wraps an I/O error as "failed to `action` `path`".
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io {
            what: action,
            path: path.to_owned(),
            source,
        }
    }

    /// Classifies an error from reading a complete snapshot file. Invalid or truncated data means
    /// that the snapshot is corrupt. Any other error is reported as a failure to read `read_path`.
    pub(super) fn snapshot(snapshot: &Path, read_path: &Path, source: io::Error) -> Error {
        match source.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Error::Damaged {
                path: snapshot.to_owned(),
                why: source.to_string(),
            },
            _ => Error::io("read", read_path)(source),
        }
    }
}
