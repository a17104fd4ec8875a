//! The response of the route that compares two images.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The differences between two images of a repository.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ImageComparison {
    /// One entry for each platform of either image. Attestations are omitted.
    pub platforms: Vec<PlatformComparison>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct PlatformComparison {
    /// Null if neither image lists its platforms.
    pub platform: Option<String>,
    /// The platform's manifest in the previous image; null if the platform was added.
    pub previous: Option<String>,
    /// The platform's manifest in the current image; null if the platform was removed.
    pub current: Option<String>,
    /// The distinct layers of both manifests. Empty if the manifests are the same.
    pub layers: Vec<ComparedLayer>,
    /// The configuration fields that differ. Empty unless both images have the platform.
    pub settings: Vec<ComparedSetting>,
    /// The reason why `layers` or `settings` is incomplete; null if both are complete.
    pub error: Option<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ComparedLayer {
    pub digest: String,
    pub bytes: u64,
    pub in_previous: bool,
    pub in_current: bool,
}

/// A field of the image configuration. A value is null if that image does not set the field.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ComparedSetting {
    /// The field's name in the OCI specification, such as `Cmd`, `Env PORT` or `Labels team`.
    pub name: String,
    pub previous: Option<String>,
    pub current: Option<String>,
}
