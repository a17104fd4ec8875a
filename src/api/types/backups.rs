//! API types for recording successful backups.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The error code for the download of a blob that no member has. An unreferenced blob, and one in
/// an unreachable region, have other codes.
pub(crate) const BLOB_IS_LOST: &str = "NAME_UNKNOWN";

/// Response of `GET` and `PUT /api/v1/backup`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BackupState {
    /// Whether the cluster can record backups. Always true.
    pub records_backups: bool,
    /// The bucket prefixes that regions have recorded as their blob stores. Backups must not overlap them.
    pub blob_stores: Vec<RegionBlobStore>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RegionBlobStore {
    pub region: String,
    pub url: String,
}

/// A successful backup. Request of `PUT /api/v1/backup`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BackupReport {
    /// Age of the backup's metadata in milliseconds.
    pub age_ms: u64,
    /// False if the backup contains only metadata.
    pub with_blobs: bool,
}
