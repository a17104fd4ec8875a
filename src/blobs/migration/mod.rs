//! Moves a node's blobs between its disk and a bucket.

pub(crate) mod location;
pub(super) mod migrate;
#[cfg(test)]
mod migrate_tests;
pub(super) mod to_disk;
