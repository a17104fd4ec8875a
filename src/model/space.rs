//! How a node's blob volume is used, and how an administrator frees it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The next steps for a blob volume that is full, or nearly so.
pub const ADVICE: &str = "expand the volume, or free space: `roadstead gc plan` and `roadstead usage --all` show what uses it; \
    for images, run `roadstead image delete IMAGE` or `roadstead repo delete REPO`, and `roadstead recycle-bin empty REPO` \
    (irreversible); finally, `roadstead gc run --now` frees deleted images and failed pushes";

/// The parts of a blob volume, in bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumeUse {
    pub total: u64,
    /// Referenced and unreferenced blobs, or the cached data of a bucket.
    pub blobs: u64,
    /// Unfinished uploads, and transfers from other regions and upstreams.
    pub incoming: u64,
    /// Corrupt blobs that await their repair.
    pub quarantine: u64,
    /// Metadata, other files and the overhead of the file system.
    pub other: u64,
    /// Free space that blobs may not use.
    pub reserved: u64,
    pub free: u64,
    /// The uploads among `incoming`, largest first.
    pub uploads: Vec<UploadUse>,
}

/// The unfinished uploads of one account to one repository.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UploadUse {
    #[serde(flatten)]
    pub owner: UploadOwner,
    pub count: u64,
    pub bytes: u64,
}

/// Both names are empty for an upload that an earlier release started.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct UploadOwner {
    pub repository: String,
    pub account: String,
}

/// What `gc run --now` would do on one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct EarlyPlan {
    pub obstacle: String,
    pub(crate) counts: Vec<EarlyCount>,
}

/// The unreferenced blobs that share one decision. Release 0.8.0 exchanges it as a JSON array.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "(String, u64, u64)", into = "(String, u64, u64)")]
pub(crate) struct EarlyCount {
    /// The reason to keep the blobs. Empty if they would be deleted.
    pub stays: String,
    pub blobs: u64,
    pub bytes: u64,
}

impl From<(String, u64, u64)> for EarlyCount {
    fn from((stays, blobs, bytes): (String, u64, u64)) -> EarlyCount {
        EarlyCount {
            stays,
            blobs,
            bytes,
        }
    }
}

impl From<EarlyCount> for (String, u64, u64) {
    fn from(count: EarlyCount) -> Self {
        (count.stays, count.blobs, count.bytes)
    }
}

/// The untagged images under a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UntaggedUse {
    pub images: u64,
    /// The size of the blobs that no other image under the prefix uses.
    pub bytes: u64,
}

#[test]
fn an_early_plan_keeps_its_wire_format() {
    let json = r#"{"obstacle":"","counts":[["pinned",2,30]]}"#;
    let plan: EarlyPlan = serde_json::from_str(json).unwrap();
    assert_eq!((plan.counts[0].blobs, plan.counts[0].bytes), (2, 30));
    assert_eq!(serde_json::to_string(&plan).unwrap(), json);
}
