//! Digests, names, tags and manifests as the OCI specifications define them. Performs no I/O.

mod attached;
mod digest;
mod image;
pub(crate) mod image_walk;
mod manifest;
mod name;

pub(crate) use attached::{attached_tags, subject_of_tag};
pub use attached::{referrers_tag, signature_tag};
pub use digest::Hasher;
pub use digest::{Algorithm, Digest};
pub(crate) use digest::{AlgorithmInvalid, DigestInvalid};
pub(crate) use image::platform_children;
pub use image::{ImageName, Platforms, platform_of_config, platforms};
pub(crate) use image::{children_for_present_platforms, children_of, made_ms, matches_platform};
pub(crate) use manifest::OCI_IMAGE;
pub(crate) use manifest::{ARCHIVE_HEADER_LEN, Inspection, Kind, has_rootfs, is_archive};
pub use manifest::{Descriptor, Manifest, OCI_INDEX};
pub(crate) use name::{NameInvalid, ReferenceInvalid, TagInvalid};
pub use name::{Reference, RepositoryName, Tag};
