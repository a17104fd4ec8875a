//! The chart's hook, which lets one region at a time change its release.
//!
//! `facts` observes the region, `rule` decides, and `program` waits for the turn. The region's nodes
//! verify the result and end the turn (`node/rollout.rs`). `guard` runs instead for values that take
//! no turns.

mod facts;
pub mod guard;
#[cfg(test)]
mod model_tests;
mod program;
mod rule;

pub use program::{VARIABLE, run};
