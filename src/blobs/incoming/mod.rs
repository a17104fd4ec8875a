//! Blob data on its way into the store, until its digest is verified.

pub(super) mod assembly;
pub(super) mod range_set;
pub(super) mod staging;
pub(super) mod upload;
pub(super) mod upload_reader;
