//! A store of small named objects with conditional writes. It holds the arbiter of two regions.

use std::io;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The size of the largest object that a store reads.
pub(crate) const MAX_OBJECT_BYTES: usize = 64 << 10;

/// Fails if an object of `bytes` bytes is too large to read.
pub(crate) fn check_size(bytes: usize) -> io::Result<()> {
    if bytes > MAX_OBJECT_BYTES {
        let message = format!(
            "an object exceeds {MAX_OBJECT_BYTES} bytes, so another program has written it; delete the object"
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(())
}

/// Identifies the content that a read returned. Stores use one of the fields, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    pub e_tag: Option<String>,
    pub generation: Option<String>,
}

/// The reason that a write was not confirmed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The store rejected the condition. A repeated request can cause this after a success.
    #[error("the object has changed since it was read")]
    Conflict,
    /// The write may have happened, and may still happen.
    #[error(transparent)]
    Failed(#[from] io::Error),
}

/// The requests have no deadline of their own. Errors contain no credentials.
pub trait ConditionalStore: Send + Sync {
    /// Returns the store's URL, without credentials.
    fn location(&self) -> String;

    /// Returns the object and its version, or `None` if it does not exist.
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<(Bytes, Version)>>>;

    /// Writes the object if it has the version `expected`, or with `None` if it does not exist.
    /// Never falls back to an unconditional write.
    fn write<'a>(
        &'a self,
        name: &'a str,
        content: Bytes,
        expected: Option<Version>,
    ) -> BoxFuture<'a, Result<(), WriteError>>;

    /// Deletes the object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>>;
}
