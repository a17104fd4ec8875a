//! Bodies of the routes for blocked digests.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewBlock {
    /// The text that clients get with the refusal.
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Block {
    pub digest: String,
    pub reason: String,
    pub by: String,
    pub at_ms: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Blocks {
    /// Always empty. Release 0.8.0 listed the blocked image IDs whose images it still served.
    #[serde(default)]
    pub ineffective: Vec<String>,
    /// Newest first.
    pub blocks: Vec<Block>,
    /// The responding region, if no leader confirms its state.
    #[serde(default)]
    pub isolated_region: Option<String>,
    /// The regions that did not confirm that they have every block.
    pub pending_regions: BTreeSet<String>,
}

/// The images and Kubernetes clusters that a block affects.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BlockPreview {
    pub digest: String,
    /// The tags of the image and its platforms. An image without a tag is listed by digest.
    pub images: BTreeSet<String>,
    /// The other indexes that list a blocked manifest.
    pub sharing: BTreeSet<String>,
    /// The clusters that report any of these images as in use.
    pub clusters: BTreeSet<String>,
    pub notes: Vec<String>,
}

/// A block that was placed or lifted.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct BlockChange {
    /// The digests whose blocks changed. For an image ID, they include its stored manifests.
    #[serde(default)]
    pub manifests: Option<Vec<String>>,
    pub digest: String,
    /// The regions that did not confirm the change. They apply it when they reconnect.
    pub pending_regions: BTreeSet<String>,
}
