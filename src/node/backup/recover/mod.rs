//! Offline recovery of a cluster that has permanently lost its quorum.
//!
//! With all nodes stopped, the operator collects the state of each survivor, creates a plan from
//! the results, and applies it on each survivor. This starts a new lineage (cluster history).
//!
//! Invariants:
//! - The newest surviving state is the one that is recovered.
//! - No plan is created while the survivors form a quorum or a node declared lost responds.
//! - The arbiter, if there is one, is retired before the new lineage starts, unless the operator waives that.
//! - A node outside the plan cannot join the new lineage. It can be exported, or reinstated in the
//!   old one.
//! - A node's metadata is replaced only after the new metadata is complete.

mod alone;
mod apply;
mod arbiter;
mod archive;
mod collect;
mod export;
pub(crate) mod files;
mod plan;
pub(crate) mod probe;
mod push_needs;
mod reinstate;
mod rejoin;
pub(crate) mod salvage;

pub(crate) use alone::recover_alone;
pub use apply::Applied;
pub(crate) use apply::apply;
pub(crate) use arbiter::ArbiterOptions;
pub use collect::{Collected, collect};
pub(crate) use export::export;
pub(crate) use plan::plan_warnings;
pub use plan::{Plan, create_plan};
pub(crate) use reinstate::reinstate;
pub(crate) use rejoin::Rejoin;
