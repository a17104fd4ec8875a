//! Background jobs that implement registry features: webhook delivery, vulnerability scanning,
//! replication rules, retention and scheduled garbage collection.
//!
//! The scheduler in `cluster` decides which node runs each job, and records its last error.

pub mod gc;
pub mod replication;
pub mod retention;
pub mod scanning;
pub mod webhooks;
