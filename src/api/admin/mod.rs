//! The admin API, served under `/api/v1` on the registry listener for the CLI, the console and
//! other clients. Every error has the body `{"error":{"code","message","next"}}`.
//!
//! Each layer uses only the ones before it: `api::types` (request and response bodies), `call`
//! (code shared by handlers), the resource modules, `openapi` and `router`.

mod accounts;
mod backup;
mod call;
mod configuration;
#[cfg(test)]
mod docs_tests;
mod drills;
mod effects;
mod gc;
mod images;
mod in_use;
mod jobs;
mod openapi;
mod policies;
mod regions;
mod retention;
mod risk;
mod router;
mod scanners;
mod scrub;
mod secrets;
mod signers;
mod status;
mod transfers;
mod upgrade;
mod upstream_pins;
mod upstreams;
mod usage;
mod verify;
mod webhooks;

#[cfg(test)]
pub(crate) use crate::health::tests::sample as sample_status;
pub use backup::STALENESS;
pub use call::{Api, FileChecks, SyncBatches, Walks};
pub use router::{router, routes};
