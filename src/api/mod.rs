//! The HTTP and gRPC interfaces of a node.
//!
//! Handlers parse requests, check permissions and call the layers below.

pub(crate) mod admin;
pub(crate) mod console;
pub(crate) mod cross_site;
pub mod distribution;
pub(crate) mod endpoints;
pub(crate) mod migration;
pub(crate) mod ops;
pub mod peer;
pub mod types;
