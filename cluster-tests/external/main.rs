//! Cluster tests that need real clients, third-party servers, root, or exclusive use of the disk.
//!
//! `.ci/install` installs the programs, and `cargo test --test external` runs the tests.

// Test helpers fail by panicking, like the tests themselves.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "shared with the other cluster tests")]
#[path = "../harness/mod.rs"]
mod harness;

mod access;
mod acr;
mod admission;
mod alerts;
mod balancers;
mod behind_tls;
mod bucket_backup;
mod bucket_faults;
mod bucket_fence;
mod bucket_health;
mod bucket_migration;
mod bucket_states;
mod buckets;
mod chaos;
mod chart;
mod clients;
mod compromised;
mod concurrent_pushes;
mod conformance;
mod credentials;
mod dev_command;
mod disk_pressure;
mod distance;
mod full_disk;
mod guide_steps;
mod image;
mod joining;
mod leader_loss;
mod mirrors;
mod operations;
mod operator;
mod partial;
mod pass_through;
mod power;
mod predictions;
mod production;
mod pull_policies;
mod push_pull;
mod region_loss;
mod release;
mod released_buckets;
mod routing;
mod runbooks;
mod several_nodes;
mod soak;
mod store_faults;
mod transfer;
mod trivy;
mod tutorial;
mod verdicts;
