//! Commands for policies, and for the replicas that they require.

pub(crate) mod placements;
pub(super) mod policies;
pub(super) mod replicas;
pub(super) mod retags;
pub(super) mod under_replicated;
