//! Cluster tests that need real clients, third-party servers, root, or exclusive use of the disk.
//!
//! `.ci/install` installs the programs, and `cargo test --test external` runs the tests.

// Test helpers fail by panicking, like the tests themselves.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "shared with the other cluster tests")]
#[path = "../harness/mod.rs"]
mod harness;

mod access;
mod admission;
mod api;
mod buckets;
mod chaos;
mod clients;
mod disks;
mod health;
mod load;
mod manual;
mod packaging;
mod partial;
mod proxies;
mod regions;
mod store_faults;
mod transfer;
mod upstreams;
