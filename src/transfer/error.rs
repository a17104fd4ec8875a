//! Errors of image transfers, and their classification for retries.

use std::io;
use std::path::Path;

use crate::model::pulls::BLOCKED;
use crate::net::remote::RemoteError;

/// A failure to read from the source or write to the target.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TransferError {
    #[error(transparent)]
    Remote(RemoteError),
    /// An administrator of a Roadstead cluster has blocked the image.
    #[error("{cause}")]
    Blocked {
        registry: String,
        reason: String,
        cause: Box<RemoteError>,
    },
    /// The named file or image does not exist.
    #[error("{0} not found")]
    NotThere(String),
    /// A file or manifest is unreadable or invalid. Holds its name and the reason.
    #[error("{0}: {1}")]
    File(String, String),
    /// The index of an exported layout could not be written. Holds its path and the reason.
    #[error("failed to write {0}: {1}")]
    IndexNotWritten(String, String),
    /// The source's blob stream failed. Holds the digest and the reason.
    #[error("the transfer of {0} was interrupted: {1}")]
    Broken(String, String),
    /// Another client moved the named tag at the target.
    #[error("{0} changed at the target during the copy and was left unchanged")]
    TagMoved(String),
}

/// The distribution API has no code for a block, so only the message identifies one.
impl From<RemoteError> for TransferError {
    fn from(error: RemoteError) -> TransferError {
        match &error {
            RemoteError::Denied(registry, reason) | RemoteError::Refused(registry, reason)
                if reason.contains(BLOCKED) =>
            {
                TransferError::Blocked {
                    registry: registry.clone(),
                    reason: reason.clone(),
                    cause: Box::new(error),
                }
            }
            _ => TransferError::Remote(error),
        }
    }
}

impl TransferError {
    pub(super) fn file(path: &Path, error: &io::Error) -> TransferError {
        let name = path.display().to_string();
        match error.kind() {
            io::ErrorKind::NotFound => TransferError::NotThere(name),
            _ => TransferError::File(name, error.to_string()),
        }
    }

    pub(super) fn is_not_found(&self) -> bool {
        matches!(
            self,
            TransferError::NotThere(_) | TransferError::Remote(RemoteError::NotThere(_))
        )
    }

    /// Returns whether the source or target is unavailable, which affects every image: a registry
    /// is down (`Away`), is rate limiting requests (`Limited`), or has a TLS error or an invalid proxy.
    pub fn is_outage(&self) -> bool {
        use RemoteError::{Away, InvalidProxy, Limited, Tls};
        matches!(
            self,
            TransferError::Remote(Away(..) | Limited(_) | Tls(..) | InvalidProxy(..))
        )
    }

    pub(super) fn is_rate_limit(&self) -> bool {
        matches!(self, TransferError::Remote(RemoteError::Limited(_)))
    }

    /// Returns whether the request was not sent, because a proxy variable is invalid.
    pub fn is_invalid_proxy(&self) -> bool {
        matches!(self, TransferError::Remote(RemoteError::InvalidProxy(..)))
    }

    /// Returns whether a retry may succeed. A TLS error or an invalid proxy is an outage, but is not
    /// retried.
    pub(super) fn is_retryable(&self) -> bool {
        use RemoteError::{Away, Limited};
        matches!(
            self,
            TransferError::Remote(Away(..) | Limited(_)) | TransferError::Broken(..)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_proxy_is_an_outage_that_is_not_retried() {
        let error = TransferError::from(RemoteError::InvalidProxy(String::new(), String::new()));
        assert!(error.is_outage() && error.is_invalid_proxy() && !error.is_retryable());
    }

    #[test]
    fn a_block_is_told_apart_from_other_denials_and_keeps_its_message() {
        let denied = |reason: String| RemoteError::Denied("eu".to_owned(), reason);
        let block = denied(format!("sha256:ab{BLOCKED}: malware"));
        let converted = TransferError::from(block.clone());
        assert!(matches!(converted, TransferError::Blocked { .. }));
        assert_eq!(converted.to_string(), block.to_string());
        let other = TransferError::from(denied("403 Forbidden".to_owned()));
        assert!(matches!(other, TransferError::Remote(_)));
    }
}
