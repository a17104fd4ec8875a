//! The images that the containers of a Kubernetes cluster have run, from any registry.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::node_survey::Files;
use crate::model::oci::{Digest, ImageName, Reference};
use crate::model::proto::state::v1 as pb;
use crate::model::wire::same_fields;

/// The maximum number of running images in one report.
pub const MAX_RUNNING_IMAGES: usize = 10_000;
const DEFAULT_PLATFORMS: [&str; 2] = ["linux/amd64", "linux/arm64"];

/// The settings of an upstream for running images. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RunningCache {
    /// Whether the images that reporting clusters run are cached without a pull.
    pub cache_running: bool,
    /// The platforms to cache of those images. If empty, linux/amd64 and linux/arm64.
    pub platforms: Vec<String>,
}

same_fields!(RunningCache, pb::RunningCache: cache_running, platforms);

impl RunningCache {
    pub fn effective_platforms(self) -> Vec<String> {
        if self.platforms.is_empty() {
            DEFAULT_PLATFORMS.map(str::to_owned).into()
        } else {
            self.platforms
        }
    }
}

/// An image as a reporter sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RunningImage {
    /// The reference in the Pod.
    pub reference: String,
    /// The manifest that the container runs, or empty if that is unknown.
    pub digest: String,
    /// Whether the container started from this reference. A Pod's author can change it afterward.
    pub has_run: bool,
    /// The platforms of the nodes that run the image, if they are known.
    pub platforms: BTreeSet<String>,
    /// Whether Roadstead, its Gateway or every Pod needs the image to start.
    pub is_bootstrap: bool,
    /// The worst state among the nodes that run the image.
    #[serde(skip_serializing_if = "Files::is_read")]
    pub files: Files,
    /// The workload without a Pod that names the image, as `KIND NAMESPACE/NAME`. Empty if it runs.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub idle_workload: String,
}

same_fields!(RunningImage, pb::RunningImage: reference, digest, has_run, platforms, is_bootstrap, files, idle_workload);

impl RunningImage {
    /// Identifies the image within its report.
    pub fn id(&self) -> String {
        format!("{} {}{}", self.reference, self.digest, self.idle_workload)
    }

    pub fn is_idle(&self) -> bool {
        !self.idle_workload.is_empty()
    }
}

/// The stored form of a running image, as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunningRecord {
    pub image: RunningImage,
    /// The host in the reference.
    pub host: String,
    /// Whether that host is this registry.
    pub is_own: bool,
    /// The image's name here. Empty if it has none, or the reporter may not pull and report it.
    pub local: String,
    /// When it was first reported under that name.
    pub since_ms: u64,
    pub failure: Option<FetchFailure>,
}

same_fields!(RunningRecord, pb::Running: image, host, is_own, local, since_ms, failure);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FetchFailure {
    pub error: String,
    pub attempts: u32,
    pub retry_at_ms: u64,
}

same_fields!(FetchFailure, pb::FetchFailure: error, attempts, retry_at_ms);

impl RunningRecord {
    pub fn name(&self) -> Option<ImageName> {
        self.local.parse().ok()
    }

    pub fn digest(&self) -> Option<Digest> {
        self.image.digest.parse().ok()
    }

    /// Returns the names to cache: that of the Pod, and then the running digest.
    pub fn names(&self) -> Vec<ImageName> {
        let by_digest = self
            .name()
            .zip(self.digest())
            .map(|(name, digest)| ImageName {
                reference: Reference::Digest(digest),
                ..name
            });
        let mut names = Vec::from_iter(self.name().into_iter().chain(by_digest));
        names.dedup();
        names
    }
}
