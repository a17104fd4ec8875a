//! Garbage collection: deletes the files of blobs that no manifest references.

pub(super) mod collector;
pub mod decision;
pub(super) mod passes;
