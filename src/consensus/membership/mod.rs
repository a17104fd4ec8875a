//! Cluster membership: node identity, creating a cluster, announcing each start of a node, joins,
//! membership changes, the detection of nodes whose state has diverged, and the migration of old data.

pub(super) mod boot;
pub(super) mod bootstrap;
pub(super) mod change;
mod decisions;
pub(super) mod divergence;
pub mod identity;
pub(super) mod join;
pub(crate) mod known_members;
pub(super) mod migration;
