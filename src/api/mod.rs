//! The HTTP and gRPC interfaces of a node.
//!
//! Handlers parse requests, check permissions and call the layers below.

pub mod admin;
pub mod console;
pub mod distribution;
pub(crate) mod migration;
pub mod ops;
pub mod peer;
pub mod types;
