//! Request and response bodies of the admin API, shared by the server and the CLI.
//!
//! Fields may be added, but existing ones keep their names and meanings. Type names and doc
//! comments are published in the OpenAPI document.

mod accounts;
mod backups;
mod blocks;
mod configuration;
mod copies;
mod deletions;
mod drills;
mod errors;
mod gc;
mod images;
mod in_use;
mod policies;
mod providers;
mod pulls;
mod regions;
mod replication;
mod retention;
mod risk;
mod scanners;
mod scrub;
mod search;
mod transfers;
mod upgrade;
mod upstreams;
mod verify;
mod webhooks;

pub use accounts::*;
pub(crate) use backups::*;
pub(crate) use blocks::*;
pub use configuration::*;
pub use copies::*;
pub use deletions::*;
pub use drills::*;
pub use errors::*;
pub use gc::*;
pub use images::*;
pub(crate) use in_use::*;
pub use policies::*;
pub use providers::*;
pub(crate) use pulls::*;
pub use regions::*;
pub use replication::*;
pub use retention::*;
pub use risk::*;
pub use scanners::*;
pub use scrub::*;
pub use search::*;
pub use transfers::*;
pub use upgrade::*;
pub use upstreams::*;
pub use verify::*;
pub use webhooks::*;

pub use crate::health::types::*;
