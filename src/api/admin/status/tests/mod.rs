//! Tests of the cluster status.

mod fixtures;
mod health;
mod storage;

pub use fixtures::*;
