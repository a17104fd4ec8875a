//! Replica placement on this node: inventory, repair, eviction and draining.

mod compare;
pub(super) mod drain;
pub(super) mod eviction;
pub(super) mod inventory;
pub(super) mod queue;
pub(super) mod repair;
mod surplus;
mod warm;
