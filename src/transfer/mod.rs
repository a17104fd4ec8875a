//! Copies images between registries, directories and archives, for `import`, `export` and
//! replication rules.
//!
//! A [`Transfer`] lists the images of a [`Source`], selects some with an [`ImageSelector`], copies
//! those that differ to a [`Target`], and reports its progress in [`Counts`].
//!
//! Invariants:
//!
//! - Digests are preserved.
//! - A tag is moved only after all content of its image has been copied.
//! - An image is counted as done only once the target has it durably.
//! - Content that the target already has is not sent again, so an interrupted transfer resumes
//!   where it stopped.

mod addresses;
mod age;
mod archive;
mod attributes;
mod copy;
mod counts;
mod dependents;
mod distribution_storage;
mod docker_archive;
mod error;
mod files;
mod filters;
mod lanes;
mod layout_index;
#[cfg(test)]
mod layout_tests;
mod layout_writer;
mod layouts;
mod ledger;
mod lists;
mod partial_files;
mod range;
pub(crate) mod reference;
mod referrers;
mod report;
mod resume;
mod run;
mod selection;
mod selector;
mod sent_blobs;
mod source;
mod stored_rule;
mod tag;
mod target;
pub(crate) mod translate;

pub(crate) use archive::pack;
pub(crate) use attributes::{AttributeFilter, parse_label, parse_platform};
pub(crate) use counts::{Counts, Difference};
pub(crate) use error::TransferError;
pub(crate) use filters::parse_exclusions;
pub(crate) use filters::parse_filters;
pub(crate) use lists::{SyncPass, read as read_list};
pub(crate) use reference::ImagePath;
pub(crate) use reference::{full_image_name, split_host};
pub use report::TransferReport;
pub(crate) use report::{FIRST_REPORT_DELAY, REPORT_INTERVAL, TransferStatus};
pub(crate) use run::Transfer;
pub(crate) use selector::{ImageSelector, NameFilter, Rule};
pub(crate) use source::Source;
pub(crate) use stored_rule::{StoredRule, parse_cron, parse_remote};
pub(crate) use target::Target;
