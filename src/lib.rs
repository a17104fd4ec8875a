//! Roadstead: a geo-replicated container registry.
//!
//! The modules form layers. Each uses only modules that are listed before it:
//!
//! | Module | Purpose |
//! |---|---|
//! | [`model`] | Domain types and protobuf schemas |
//! | [`util`] | Tasks, clocks, durable file operations and telemetry |
//! | `audit` | The audit log |
//! | `flow` | Memory, bandwidth and CPU limits of blob transfers |
//! | [`db`] | Key-value store and write-ahead log |
//! | [`net`] | Certificates, listeners and clients |
//! | [`blobs`] | Blob storage on disk and in buckets |
//! | [`state`] | The replicated state machine and its queries |
//! | [`consensus`] | Raft: log replication, snapshots, read leases and membership |
//! | [`transfer`] | Import, export and synchronization of images |
//! | [`auth`] | Authentication and tokens |
//! | [`registry`] | Push, pull, blob placement, garbage collection and scrubbing |
//! | `cluster` | Liveness, repair, failover and the job scheduler |
//! | `jobs` | Webhooks, vulnerability scanning and retention |
//! | `health` | The conditions of the cluster, its status, and the effects of outages |
//! | [`api`] | The OCI, admin, peer and ops APIs, and the web console |
//! | [`node`] | Configuration, startup, shutdown and backups |
//! | `client` | The client of the admin API |
//! | `agent` | The programs that run in Kubernetes clusters: image reports, node setup and the rollout hook |
//! | [`cli`] | The command line |
//!
//! `docs/development/architecture.md` describes the request flows and the numbered invariants
//! (such as A1) that comments refer to.

#![forbid(unsafe_code)]
// The documentation is for contributors, who can read the private items too.
#![allow(rustdoc::private_intra_doc_links)]

mod agent;
pub mod api;
mod audit;
pub mod auth;
pub mod blobs;
pub mod cli;
mod client;
mod cluster;
pub mod consensus;
pub mod db;
mod flow;
mod health;
mod jobs;
pub mod model;
pub mod net;
pub mod node;
pub mod registry;
pub mod state;
pub mod transfer;
pub mod util;

/// Runs the fuzz targets as unit tests. They refer to this crate as `roadstead`.
#[cfg(test)]
#[path = "../fuzz/targets/mod.rs"]
mod fuzz_targets;
#[cfg(test)]
extern crate self as roadstead;
