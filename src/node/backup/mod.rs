//! Backups, and [recovery](recover) from quorum loss. Nothing here needs a running node.
//!
//! A backup location is a directory or a bucket prefix with one or more generations (restore
//! points), which share their blobs. `layout.rs` describes its files. Data from a backup is used
//! only after its digest is verified, and local files are readable only by their owner.

mod data_dir;
mod directory;
mod error;
mod generations;
mod images;
mod inventory;
mod layout;
mod location;
mod lock;
mod manifest;
mod ownership;
mod prune;
pub mod recover;
mod restore;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

pub(crate) use data_dir::delete_leftovers;
pub use error::Error;
pub(crate) use generations::{Generation, list_generations, select_generation};
pub use images::ImageList;
pub(crate) use location::{parse_location, refuse_backup_as_data_dir, refuse_blob_stores};
#[cfg(test)]
pub use manifest::Count;
pub use manifest::Manifest;
pub(crate) use ownership::give_to_owner;
pub(crate) use prune::Pruned;
pub(crate) use restore::{Keys, restore, use_blob_dir};
pub use restore::{Restore, Restored};
pub(crate) use store::Store;
pub use verify::Verified;
pub(crate) use verify::verify_generation;
pub(crate) use writer::{Draft, Writer};

pub(crate) use crate::state::query::Precautions;
