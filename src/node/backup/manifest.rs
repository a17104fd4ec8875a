//! The backup manifest (`backup.json`), which describes one generation (restore point) of a backup.

use serde::{Deserialize, Serialize};

use crate::consensus::offline::backup::Contents;

/// The file name of the manifest.
pub const MANIFEST_FILE: &str = "backup.json";
/// The file that lists the path of every referenced blob.
pub const BLOB_LIST_FILE: &str = "blobs.list";
/// The directory that contains the blobs.
pub const BLOBS_DIR: &str = "blobs";
const FORMAT_VERSION: u32 = 1;

/// The contents of `backup.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// The release that wrote the backup.
    pub version: String,
    pub cluster_id: String,
    /// The ID of the cluster's history. A restore or recovery keeps the cluster ID, but starts a
    /// new lineage.
    pub lineage: String,
    /// The Raft log index of the snapshot.
    pub index: u64,
    /// The hash of the replicated state at `index`.
    pub state_hash: String,
    /// The feature version of the replicated state. A release must support it to restore the
    /// backup.
    pub cluster_version: u32,
    /// The cluster's regions at the time of the backup.
    pub regions: Vec<String>,
    /// Milliseconds since the Unix epoch.
    pub taken_at_ms: u64,
    /// How long before `taken_at_ms` a leader last confirmed the state. `None` if the snapshot
    /// includes every write that was acknowledged before the backup started.
    pub staleness_ms: Option<u64>,
    pub metadata: Snapshot,
    /// The blobs that image manifests reference.
    pub blobs: Count,
    /// `false` for a metadata-only backup.
    pub with_blobs: bool,
    /// The digests of referenced blobs that no region could provide.
    pub missing: Vec<String>,
    /// The ID of the key that encrypts the secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets_key: Option<String>,
    /// Whether blobs are missing, but only those that no region had.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_only_lost: bool,
}

/// The name, size and checksum of a metadata snapshot file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub file: String,
    pub bytes: u64,
    pub sha256: String,
}

/// A number of blobs and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    pub blobs: u64,
    pub bytes: u64,
}

impl Manifest {
    pub(super) fn parse(text: &[u8]) -> Result<Manifest, String> {
        let manifest: Manifest =
            serde_json::from_slice(text).map_err(|e| format!("{MANIFEST_FILE}: {e}"))?;
        if manifest.format != FORMAT_VERSION {
            return Err(format!(
                "it has format {}, but this release supports format {FORMAT_VERSION}",
                manifest.format
            ));
        }
        // The name is joined to a directory path, which it must not escape.
        let file = &manifest.metadata.file;
        if file.is_empty() || file.contains('/') || file.starts_with('.') {
            return Err(format!("invalid snapshot file name {file:?}"));
        }
        Ok(manifest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self).expect("a manifest has only strings and numbers")
    }

    pub fn new(contents: Contents, metadata: Snapshot, blobs: Count) -> Manifest {
        Manifest {
            format: FORMAT_VERSION,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: contents.cluster_id,
            lineage: contents.lineage,
            index: contents.index,
            state_hash: contents.state_hash,
            cluster_version: contents.cluster_version,
            regions: contents.regions,
            taken_at_ms: crate::util::clock::wall_ms(),
            staleness_ms: None,
            metadata,
            blobs,
            with_blobs: false,
            missing: Vec::new(),
            secrets_key: None,
            lacks_only_lost: false,
        }
    }
}
