//! Digests, names, tags and manifests as the OCI specifications define them. Performs no I/O.

mod attached;
mod digest;
mod image;
pub(crate) mod image_walk;
mod manifest;
mod name;

pub use attached::{attached_tags, referrers_tag, signature_tag, subject_of_tag};
pub use digest::Hasher;
pub use digest::{Algorithm, AlgorithmInvalid, Digest, DigestInvalid};
pub use image::{
    ImageName, ImageNameInvalid, Platforms, children_for_present_platforms, children_of, made_ms,
    matches_platform, platform_of_config, platforms,
};
pub(crate) use manifest::{ARCHIVE_HEADER_LEN, Inspection, Kind, has_rootfs, is_archive};
pub use manifest::{Descriptor, Manifest, ManifestInvalid, OCI_IMAGE, OCI_INDEX};
pub use name::{NameInvalid, Reference, ReferenceInvalid, RepositoryName, Tag, TagInvalid};
