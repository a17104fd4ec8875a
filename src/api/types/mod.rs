//! Request and response bodies of the admin API, shared by the server and the CLI.
//!
//! Fields may be added, but existing ones keep their names and meanings. Type names and doc
//! comments are published in the OpenAPI document.

mod accounts;
mod backups;
mod blocks;
mod comparison;
mod configuration;
mod copies;
mod deletions;
mod drill_images;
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
mod secret_ref;
mod settings;
mod signers;
mod transfers;
mod upgrade;
mod upstreams;
mod verify;
mod webhooks;

pub(crate) use accounts::*;
pub(crate) use backups::*;
pub(crate) use blocks::*;
pub(crate) use comparison::*;
pub(crate) use configuration::*;
pub(crate) use copies::*;
pub(crate) use deletions::*;
pub(crate) use drill_images::*;
pub(crate) use drills::*;
pub(crate) use errors::*;
pub(crate) use gc::*;
pub(crate) use images::*;
pub(crate) use in_use::*;
pub(crate) use policies::*;
pub(crate) use providers::*;
pub(crate) use pulls::*;
pub(crate) use regions::*;
pub(crate) use replication::*;
pub(crate) use retention::*;
pub use retention::{Expire, ExpireTag, Expired, RetentionPlan};
pub(crate) use risk::*;
pub(crate) use scanners::*;
pub(crate) use scrub::*;
pub(crate) use search::*;
pub(crate) use secret_ref::*;
pub(crate) use settings::Update;
pub(crate) use signers::*;
pub(crate) use transfers::*;
pub(crate) use upgrade::*;
pub(crate) use upstreams::*;
pub(crate) use verify::*;
pub(crate) use webhooks::*;

pub(crate) use crate::health::types::*;
