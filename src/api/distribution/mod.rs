//! The OCI distribution API, the token endpoint and the health check for load balancers.
//!
//! This layer only parses requests, calls the registry and formats responses.
//!
//! A request passes through `serve` (logging), `path` (routing) and `dispatch`, which calls `auth`
//! (authentication), `authorize` and finally `handlers`, `uploads` or `push_checks`.

mod access_log;
mod audit;
mod auth;
mod authorize;
mod body;
mod context;
mod dispatch;
mod error;
mod handlers;
mod headers;
mod multipart;
mod ollama;
mod outcome;
mod path;
mod push_checks;
mod query;
mod range;
mod resolve;
mod route;
mod serve;
mod token;
mod uploads;

pub(crate) use serve::router;

/// Internals exposed only to the fuzz targets.
#[cfg(any(fuzzing, test))]
pub mod fuzzing {
    pub use super::headers::{add_warnings, allows_range, entity_tags, etag, is_not_modified};
    pub use super::query::{Page, Query, next_referrers_link};
    pub use super::range::{parse_chunk, parse_ranges};
    pub use super::route::Route;
}
