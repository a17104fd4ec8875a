//! The replicated state: its key layout, the deterministic state machine that updates it, and
//! read-only queries.
//!
//! Nothing here depends on Raft. The `consensus` module orders commands and applies them through
//! [`machine`]; other layers read through a [`View`].

pub(crate) mod json_records;
pub(crate) mod keyring;
pub mod keys;
pub mod machine;
pub(crate) mod policy_keys;
pub mod query;

pub use machine::COMMAND_VERSION;
pub use machine::applied::{last_applied, state_hash};
pub use machine::commands::apply;
pub(crate) use machine::deletion::deletion_plan::{DeletionPlan, Scope};
pub(crate) use machine::deletion::guard::{Cause, Deletion};
pub(crate) use machine::images::provenance::{Provenance, tagged_at_ms};
pub use machine::transaction::Pending;
pub use query::View;
