//! Code shared by all admin API handlers: authentication, request parsing, error responses, image
//! and node lookup, and route declaration. Resource modules depend on this one, not on each other.

mod absent;
mod access;
mod api;
mod body;
mod caller;
mod cookie;
mod effects;
mod error;
mod file_checks;
mod handler;
mod image;
mod in_use;
mod nodes;
mod query;
mod route;
mod schema;
mod sync_batches;

pub use api::*;
pub use body::*;
pub use caller::*;
pub use cookie::*;
pub(crate) use effects::{allowed_actions, authorize};
pub use error::*;
pub use file_checks::*;
pub(crate) use handler::Input;
pub use image::{parse_image_or_repository, *};
pub(crate) use in_use::unpullable_in_use;
pub use nodes::*;
pub use query::*;
pub use route::*;
pub use sync_batches::SyncBatches;
pub(crate) use sync_batches::SyncRole;
