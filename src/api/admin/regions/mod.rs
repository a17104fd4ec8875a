//! Routes that manage regions: joining, draining, removal, roles, map locations, blob storage and
//! the preferred leader.

pub mod addresses;
pub mod changes;
mod expected_fill;
pub mod first_fill;
pub mod join_tokens;
pub mod location;
pub mod members;
mod node;
pub mod preferred_leader;
pub(crate) mod reclaim;
mod remaining_files;
pub(crate) mod remote;
mod removal;
pub mod replacement;
pub mod store;
mod tolerance;
