//! A distribution API client for remote registries, used by upstreams, import and export.
//!
//! Invariants:
//! - Every call has a timeout.
//! - Credentials go only to the registry and to token servers in the registry's own domain, or to
//!   those that an administrator has approved.
//! - A registry that reports a rate limit gets no such requests until the limit has passed.

mod acr;
mod challenge;
mod circuit_breaker;
mod client;
mod ecr;
mod error;
mod ledger;
mod listed_tags;
mod lists;
mod logins;
mod outage;
mod probe;
mod pull;
mod push;
mod redirects;
mod renewal;
mod request;
#[cfg(test)]
mod tests;
mod token;

pub(crate) use acr::Acr;
pub use client::Remote;
pub use ecr::Ecr;
pub use error::RemoteError;
pub use pull::FetchedManifest;
pub use push::{ManifestPush, Mount, Upload};
pub use token::Login;
pub(crate) use token::LoginUse;
