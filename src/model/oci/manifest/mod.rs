//! Parses and classifies image manifests and indexes.
//!
//! A manifest that two clients could interpret differently is rejected (CVE-2021-41190).

mod descriptor;
mod kind;
#[cfg(test)]
mod kind_tests;
mod media_type;
mod parse;
mod strict;
#[cfg(test)]
mod tests;

pub use descriptor::Descriptor;
pub(crate) use kind::{ARCHIVE_HEADER_LEN, Inspection, Kind, has_rootfs, is_archive};
pub(crate) use media_type::is_manifest_type;
pub use media_type::{OCI_IMAGE, OCI_INDEX};
pub use parse::Manifest;
