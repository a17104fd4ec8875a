//! Domain types that every layer shares: OCI names and manifests, policies, permissions and the
//! protobuf schemas.
//!
//! This is the bottom layer. It parses and evaluates, and depends on no other module.

pub mod access;
pub(crate) mod addresses;
pub(crate) mod conditions;
pub(crate) mod consumer;
pub(crate) mod drill_checks;
pub mod endpoint;
pub(crate) mod expiry;
pub(crate) mod exposure;
pub(crate) mod fault;
pub(crate) mod halt;
pub(crate) mod lineage;
pub(crate) mod node_survey;
pub mod oci;
pub(crate) mod origin;
pub mod policy;
pub mod proto;
pub(crate) mod pulls;
pub(crate) mod rollout;
pub(crate) mod rollout_checks;
pub(crate) mod running;
pub(crate) mod scanner;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod skip_turn;
pub(crate) mod space;
pub(crate) mod spelling;
pub(crate) mod sync;
pub(crate) mod timestamp;
pub mod topology;
pub(crate) mod units;
pub(crate) mod untagged;
pub(crate) mod upstream;
pub(crate) mod validation;
pub(crate) mod webhook;
pub(crate) mod wire;
