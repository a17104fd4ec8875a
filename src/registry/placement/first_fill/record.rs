//! The durable record of a first fill, in the node's local tree. The node waits while it exists.
//!
//! The record is written before the node asks to join, so no crash can skip the wait, and a node
//! that is already a member never gets one.

use std::io;

use serde::{Deserialize, Serialize};

use crate::consensus::Metadata;
use crate::db::decode::{decode_json, invalid};
use crate::db::kv::Batch;
use crate::model::oci::ImageName;
use crate::util::disk_io::may_block;

const KEY: &[u8] = b"first-fill";

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// The lineage that the node has joined.
    lineage: String,
    /// The set, most important image first, or `None` until the node has caught up with the log.
    images: Option<Vec<String>>,
}

impl Record {
    /// Returns the set, if it is fixed.
    pub fn images(&self) -> io::Result<Option<Vec<ImageName>>> {
        let Some(names) = &self.images else {
            return Ok(None);
        };
        let images = names.iter().map(|name| name.parse().map_err(invalid));
        images.collect::<io::Result<_>>().map(Some)
    }
}

fn lineage(metadata: &Metadata) -> String {
    let cluster = metadata.identity().cluster();
    cluster.map(|cluster| cluster.lineage).unwrap_or_default()
}

/// Makes a node that is about to join wait for its first fill. Call it before the registry starts.
pub(crate) async fn begin_first_fill(metadata: &Metadata) -> io::Result<()> {
    store(metadata, None).await
}

/// Returns the record, unless the cluster was recovered from this node since it was written. That
/// node is then the only one that can serve.
pub(super) fn load(metadata: &Metadata) -> io::Result<Option<Record>> {
    let stored = metadata.local().get(KEY)?;
    let record: Option<Record> = stored.map(|json| decode_json(&json)).transpose()?;
    Ok(record.filter(|record| record.lineage == lineage(metadata)))
}

/// Writes and syncs the record.
pub(super) async fn store(metadata: &Metadata, images: Option<&[ImageName]>) -> io::Result<()> {
    let json = serde_json::to_vec(&Record {
        lineage: lineage(metadata),
        images: images.map(|images| images.iter().map(ImageName::to_string).collect()),
    })?;
    may_block(|| metadata.local().put(KEY, json))?;
    metadata.sync().await
}

/// Durably deletes the record.
pub(super) async fn delete(metadata: &Metadata) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.delete(KEY);
    may_block(|| metadata.local().apply(batch))?;
    metadata.sync().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::uploads::service_tests::start_node;

    #[tokio::test]
    async fn wait_does_not_apply_after_a_recovery_from_this_node() {
        let snapshots = tempfile::tempdir().unwrap();
        let blobs = tempfile::tempdir().unwrap();
        let node = start_node(snapshots.path(), blobs.path()).await;
        let metadata = &node.metadata;
        assert!(load(metadata).unwrap().is_none(), "a founder never waits");
        begin_first_fill(metadata).await.unwrap();
        assert!(load(metadata).unwrap().is_some());

        let mut cluster = metadata.identity().cluster().unwrap();
        cluster.lineage = "recovered".to_owned();
        metadata.identity().set_cluster(cluster);
        assert!(load(metadata).unwrap().is_none());
    }
}
