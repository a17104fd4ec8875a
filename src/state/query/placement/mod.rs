//! Queries for policies, the replicas that they require, and the risk of losing them.

pub(super) mod blobs;
pub(super) mod lost;
pub(super) mod policies;
pub(super) mod replicas;
pub(super) mod retags;
pub(super) mod risk;
pub(super) mod shares;
pub(super) mod under_replicated;
