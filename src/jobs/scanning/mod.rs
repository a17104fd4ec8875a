//! Vulnerability scanning.
//!
//! The `job` runs one `worker` per scanner. A worker fills its `queue` from recent pushes and from
//! a `sweep` of the catalog, and starts a `scan` for each image. A scan calls the scanner through
//! the `client` and gives it one of the registry's `addresses` to pull from. A `refresh` makes
//! the scanner update its vulnerability `database`.

mod addresses;
mod client;
mod database;
mod job;
mod queue;
mod refresh;
mod scan;
mod sweep;
mod worker;

pub use client::test_connection;
pub use job::start;
