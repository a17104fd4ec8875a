//! Conditions: everything that is wrong with a cluster, each with a stable code.
//!
//! `health` derives the verdicts of the status from one list of them. The types are here because
//! every layer can report a condition, and because nodes and the CLI exchange them.

mod advice;
mod code;
pub(crate) mod codes;
mod condition;
mod order;

pub(crate) use advice::RESTORE_QUORUM;
pub(crate) use code::{AtFinalize, Code};
pub(crate) use condition::{Audience, Condition, Severity, abridged};
pub(crate) use order::normalize;
