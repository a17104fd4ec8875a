//! The tables of the replicated state, and the only code that builds their keys.
//!
//! `tables.rs` declares each table once: its byte, the parts of its key, and the codec of its value.
//! A [`Key`] carries that codec in its type, so a read or a write cannot use another one.
//!
//! Terms: a *holder* is a node that stores a blob, and is *counted* if its copy is a replica and
//! not a cached copy. A *store* is the ID of the first node that used a disk or bucket. A *link*
//! permits one repository to read one blob. *Log time* is a clock that only the leader's log
//! entries advance. A *walk* is a pass over many keys that runs in batches and stores its cursor.
//! *Binned* means in the recycle bin.

mod codec;
mod computed;
mod declare;
mod names;
mod parts;
mod paths;
mod table;
mod tables;

pub(crate) use codec::{Codec, Empty, NetworkRule, PartOf, Proto};
pub use computed::placement;
pub(crate) use computed::{manifests_under, report_entry, sightings, take_event, take_placement};
pub(crate) use names::{bin_of, provider_of_rule, provider_rule_name, repository_of_bin};
pub(crate) use parts::{encoded_digest, valid};
pub use parts::{take_digest, take_node};
pub use paths::take_repository_manifest;
pub(crate) use paths::{of_path, path, split_path, take_image, take_repository};
pub(crate) use table::{Key, Row, Stored, Table, TableKey, read, untyped};
pub use tables::*;

pub(crate) use crate::db::kv::STATE_TREE_PREFIX;

#[cfg(test)]
mod docs_tests;
#[cfg(test)]
mod tests;
