//! Errors that prevent the metadata store from opening or from being used any further.

use std::io;
use std::path::{Path, PathBuf};

/// The reason why the metadata store is unusable.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Data that this node cannot rebuild is corrupt. `what` describes the corruption.
    #[error(
        "the metadata store at {path} is corrupt ({what}); this node must rejoin its cluster or be salvaged"
    )]
    Damaged { path: PathBuf, what: String },
    /// A running node has found a corrupt file. A restart rebuilds the sled index, or repairs the
    /// log or the snapshot, or else fails with [`OpenError::Damaged`].
    #[error(
        "a file of the metadata store at {path} is corrupt ({what}); restart this node to repair it"
    )]
    Index { path: PathBuf, what: String },
    #[error(
        "the metadata store at {path} is in use by another process; stop that process \
         first"
    )]
    Busy { path: PathBuf },
    #[error("failed to open the metadata store at {path}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl OpenError {
    pub(crate) fn io(path: &Path, source: io::Error) -> OpenError {
        let path = path.to_owned();
        OpenError::Io { path, source }
    }

    pub(crate) fn damaged(path: &Path, what: String) -> OpenError {
        let path = path.to_owned();
        OpenError::Damaged { path, what }
    }
}
