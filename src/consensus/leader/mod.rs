//! The leader's work: committing proposals, granting the leases that let followers serve consistent
//! reads, advancing the replicated clock (log time) and transferring leadership.

pub(super) mod leadership;
pub(super) mod placement;
pub(super) mod propose;
mod read_round;
pub(super) mod trial;
