//! The OCI operations on a repository, which delegate to the components of the registry.

mod blobs;
pub(super) mod client;
pub(super) mod copy;
mod copy_order;
pub(super) mod handle;
mod manifests;
mod ranges;
pub(super) mod reports;
