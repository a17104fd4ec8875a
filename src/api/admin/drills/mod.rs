//! Routes that take a region out of service on purpose: for maintenance, or for a drill that tests
//! how the cluster handles the loss of the region, a link or a disk.

mod attempts;
pub mod drill;
mod fault;
pub mod images;
pub mod maintenance;
pub mod plan;
mod running;
mod schedule;
mod single_copies;
