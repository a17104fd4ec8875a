//! The space of the blob volume: reclaims it under pressure, and reports how it is used.

pub(super) mod reclaim;
pub(super) mod report;
