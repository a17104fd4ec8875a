//! Cluster tests that run real nodes on loopback and need neither root nor third-party programs.

// Test helpers fail by panicking, like the tests themselves.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "shared with the external tests")]
#[path = "../harness/mod.rs"]
mod harness;

mod access;
mod admission;
mod api;
mod consensus;
mod hostile;
mod lifecycle;
mod operations;
mod partial;
mod regions;
mod released;
mod replication;
mod transfer;
mod upstreams;
