//! The client of the admin API, and the error and progress types of the programs that use it.

mod admin;
mod credential;
mod failure;
mod progress;

pub use admin::{Client, FILE_SCAN_TIMEOUT, no_response, retry_transient};
pub use credential::Credential;
pub use failure::{Failure, error_chain};
pub use progress::{Progress, with_elapsed_time};
