//! The OCI and Docker media types that the registry recognizes.

pub const OCI_IMAGE: &str = "application/vnd.oci.image.manifest.v1+json";
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub const DOCKER_IMAGE: &str = "application/vnd.docker.distribution.manifest.v2+json";
pub const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
/// The media types of non-distributable layers, without a compression suffix.
pub const FOREIGN_LAYERS: [&str; 2] = [
    "application/vnd.oci.image.layer.nondistributable.v1.tar",
    "application/vnd.docker.image.rootfs.foreign.diff.tar",
];

/// The compression suffixes that may follow one of [`FOREIGN_LAYERS`].
pub const FOREIGN_SUFFIXES: [&str; 4] = ["", "+gzip", "+zstd", ".gzip"];

/// Returns whether the media type of an index's entry denotes a manifest, and not a blob such as a
/// layer of a build cache. This includes types that the registry does not accept, because an index
/// may still reference them.
pub(crate) fn is_manifest_type(media_type: &str) -> bool {
    media_type.is_empty() || media_type == OCI_INDEX || media_type.contains(".manifest.")
}
