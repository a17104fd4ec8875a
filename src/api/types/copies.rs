//! Bodies of the route that copies an image between repositories.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to copy an image with its platforms, signatures and SBOMs.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CopyImage {
    /// The image to copy: `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
    pub source: String,
    /// `REPOSITORY:TAG`, or `REPOSITORY` to use the source's tag. If neither has a tag, the copy
    /// is untagged.
    pub destination: String,
    /// Copy the image even if the source's pull policies block it. Takes effect only for an
    /// administrator of the source.
    #[serde(default)]
    pub allow_blocked: bool,
}

/// The effect that a copy would have on its destination.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CopyPlan {
    /// The destination repository.
    pub repository: String,
    /// The destination tag, unless the copy is untagged.
    pub tag: Option<String>,
    /// The digest of the image.
    pub digest: String,
    /// The digest that the destination tag points to now, if the tag exists.
    pub previous: Option<String>,
    /// Whether the copy would create the destination repository.
    pub is_new_repository: bool,
    /// The first component of a new repository's name, if it looks like the host name of a registry.
    pub host_name: Option<String>,
}

/// The result of a copy.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CopiedImage {
    /// The destination repository.
    pub repository: String,
    /// The destination tag, unless the copy is untagged.
    pub tag: Option<String>,
    /// The digest of the image, which a copy never changes.
    pub digest: String,
    /// The digest that the destination tag pointed to before the copy, if the tag existed.
    pub previous: Option<String>,
    /// The number of manifests of the image and its platforms.
    pub manifests: usize,
    /// The number of manifests of its signatures, SBOMs and other attachments.
    pub attachments: usize,
    /// Whether anything was written. False if the destination already had everything.
    pub changed: bool,
    pub warnings: Vec<String>,
}
