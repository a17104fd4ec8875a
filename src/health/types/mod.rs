//! The bodies of the admin API that describe the cluster's health. `api::types` re-exports them.

mod arbiter;
mod jobs;
mod outage;
mod secrets;
mod status;

pub(crate) use arbiter::*;
pub use jobs::*;
pub(crate) use outage::*;
pub(crate) use secrets::*;
pub use status::*;
