//! Tests of the cluster status.

mod conditions;
mod fixtures;
mod health;
mod recorded;
mod storage;

pub use fixtures::*;
