//! The protocol that gives a bucket prefix a single owner.

pub(super) mod claim;
pub(super) mod fence;
pub(super) mod marker;
pub(super) mod ownership;
#[cfg(test)]
mod ownership_tests;
