//! Blob links, which give a repository the right to read a blob.

pub(super) mod lookup;
mod presence;
pub(super) mod table;
mod unfinished;
