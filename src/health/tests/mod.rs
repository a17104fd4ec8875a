//! Tests of the cluster status.

mod arbiter;
mod conditions;
mod fixtures;
mod health;
mod recorded;
mod shares;
mod storage;

pub use fixtures::*;
