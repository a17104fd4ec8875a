//! API types for the real images that a drill reads before and during its fault.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Why a drill reads an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "DrillImageSource")]
pub(crate) enum ImageSource {
    /// A Kubernetes cluster reports the image.
    InUse,
    /// The image was pulled in the last seven days, and no cluster reports any image.
    RecentlyPulled,
}

impl ImageSource {
    /// Returns the noun for such images.
    pub fn noun(self) -> &'static str {
        match self {
            ImageSource::InUse => "images in use",
            ImageSource::RecentlyPulled => "recently pulled images",
        }
    }
}

/// The images that a drill should read.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DrillImages {
    /// False until the upgrade is finalized. A node may then treat a drill's read as a pull.
    pub is_supported: bool,
    pub source: ImageSource,
    /// The number of such images. If `images` has fewer, it is a random sample.
    pub total: u64,
    pub images: Vec<DrillImage>,
}

/// An image, and the content that a pull of it reads.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DrillImage {
    pub repository: String,
    /// The tag or digest by which clients pull the image.
    pub reference: String,
    /// Empty if the repository does not have the image.
    pub digest: String,
    /// The digests of the image's manifest, and of its stored platforms.
    pub manifests: Vec<String>,
    /// The digests of their configs and layers, except foreign layers.
    pub blobs: Vec<String>,
    /// Whether the image has a platform that the registry does not store, and that `manifests` omits.
    pub lacks_platforms: bool,
}

/// The results of reading real images. Each selected image is in exactly one of the four counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillImageChecks")]
pub(crate) struct ImageChecks {
    pub source: ImageSource,
    /// The number of images that are in use, or were recently pulled.
    pub total: u64,
    /// The number of images that the drill selected. If it is less than `total`, they are a random sample.
    pub selected: u64,
    /// The images that every address served before and during the fault.
    pub pulled: u64,
    /// Those of `pulled` that have a platform that the registry does not store, and the drill did not read.
    #[serde(default)]
    pub lacking_platforms: u64,
    /// The images that an address served before the fault, but not during it.
    pub failed: u64,
    /// The other images that an address did not serve before the fault.
    pub already_broken: u64,
    /// The images whose read failed before the fault with another error than 403 or 404. Absent if the drill found
    /// none, but did not read every selected image before the fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<u64>,
    /// The other images, of which some read did not finish in time, or was rejected with 401 or 429.
    pub not_tested: u64,
    /// The failed images, and then those that were already broken.
    pub failures: Vec<ImageFailure>,
    /// The number of further failures, which did not fit into the report.
    pub omitted_failures: u64,
}

/// An image that some addresses did not serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillImageFailure")]
pub(crate) struct ImageFailure {
    /// `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
    pub image: String,
    /// Empty if the repository does not have the image.
    pub digest: String,
    /// The regions and shared names.
    pub addresses: Vec<String>,
    /// The error at the first of `addresses`.
    pub error: String,
    /// Whether the read failed before the fault, which does not fail the drill.
    pub is_already_broken: bool,
    /// Whether some address failed with another error than 403 or 404.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unreadable: bool,
}

impl ImageChecks {
    /// Describes the selection and the counts in one line.
    pub fn summary(&self) -> String {
        if self.total == 0 {
            return "no real image was read, because none is reported as in use or was recently pulled"
                .to_owned();
        }
        let mut text = format!("{}: ", self.source.noun());
        text += &format!(
            "{} of {} pulled during the fault",
            self.pulled, self.selected
        );
        if self.lacking_platforms > 0 {
            let count = self.lacking_platforms;
            text += &format!(" ({count} of them only for the platforms that the registry stores)");
        }
        for (count, state) in [
            (self.failed, "FAILED"),
            (self.already_broken, "already broken"),
            (self.not_tested, "not tested"),
        ] {
            if count > 0 {
                text += &format!(", {count} {state}");
            }
        }
        if self.selected < self.total {
            text += &format!(" (a random sample of all {})", self.total);
        }
        text
    }
}
