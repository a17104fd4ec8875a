//! Replica placement on this node: inventory, repair, eviction and draining.

mod backfill;
mod compare;
mod confirm;
pub(super) mod drain;
pub(super) mod eviction;
pub(super) mod first_fill;
mod headroom;
pub(super) mod inventory;
pub(super) mod queue;
pub(super) mod repair;
mod surplus;
mod warm;
