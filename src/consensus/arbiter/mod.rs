//! The arbiter: one small object in a bucket, with which either of two voters can continue when the
//! other fails. `docs/development/architecture/arbiter.md` describes the protocol.
//!
//! To openraft, the arbiter is a third voter. No process runs behind it: each node answers its own
//! calls to that voter, from the object.

pub(super) mod access;
pub(super) mod acknowledgments;
pub(super) mod enrollment;
pub(super) mod member;
mod object;
mod record;
pub(crate) mod retire;
pub(super) mod supervisor;
#[cfg(test)]
mod test_store;
pub(super) mod voter;
#[cfg(test)]
mod voter_tests;
