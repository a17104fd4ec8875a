//! Flow control for blob transfers: their shared memory, bandwidth limits, and the priority of pulls.

pub(crate) mod push_pacing;
pub(crate) mod rate_limit;
pub(crate) mod transfer_budget;
