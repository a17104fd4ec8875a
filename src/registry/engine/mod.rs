//! The parts of the transfer engine that pushes, repairs and pulls share.
//!
//! A blob crosses a link as byte ranges, one request each, on several connections. `pacer` decides
//! how large a range is and when it may start, and `schedule` which range a fetch requests next.
//! The receiver writes the ranges to a `blobs::Assembly`. `warm_up` keeps connections ready, and
//! `paced_body` applies the pacer to a body that is not a range.

pub(super) mod paced_body;
pub(super) mod pacer;
#[cfg(test)]
mod pacer_tests;
pub(super) mod schedule;
pub(super) mod warm_up;
