//! Tests of the cluster status.

mod fixtures;
mod health;
mod recorded;
mod storage;

pub use fixtures::*;
