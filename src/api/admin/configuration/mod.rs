//! Declarative configuration: the server side of `roadstead apply` and `roadstead dump`.
//!
//! Each kind of object implements `Kind`, and `plan` compares all kinds in the same way. Like the
//! router, this module is above the resource modules, and reuses their defaults and checks.

mod accounts;
mod integrations;
mod kind;
mod plan;
mod policies;
mod providers;
mod replication;
pub mod routes;
mod values;

pub use policies::{check_new_values, policy_step};
