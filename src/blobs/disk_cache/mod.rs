//! The disk cache of a bucket, and the recovery of missing or corrupt objects.

pub(super) mod cache;
pub(super) mod evict;
pub(super) mod failure;
#[cfg(test)]
mod failure_tests;
pub(super) mod fill;
mod reader;
#[cfg(test)]
mod reader_tests;
pub(super) mod reconcile;
pub(super) mod recover;
pub(super) mod repair;
pub(super) mod suspects;
