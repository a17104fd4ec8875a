//! Tests of the cluster status.

mod arbiter;
mod clocks;
mod conditions;
mod deliberate;
mod fixtures;
mod health;
mod recorded;
mod shares;
mod storage;

pub use fixtures::*;
