//! The client of the admin API, its test pushes, and the error and progress types of the programs
//! that use it.

mod admin;
mod credential;
mod failure;
mod progress;
pub(crate) mod round_trip;
mod streams;
pub(crate) mod test_image;

pub(crate) use admin::connection_hint;
pub use admin::{Client, FILE_SCAN_TIMEOUT, no_response, retry_transient};
pub use credential::Credential;
pub use failure::{Failure, error_chain};
pub use progress::{Progress, with_elapsed_time};
pub use streams::{eprint, print};
