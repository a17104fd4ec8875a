//! Decides whether a starting node may *adopt* a blob store that another node wrote.
//!
//! Only a joining node adopts without `--adopt-blobs`, and only from a removed member of its cluster.
//! A store with the blobs of any other cluster is marked first, which prevents their deletion.

use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::ops::Health;
use crate::blobs::foreign::{self, Writer};
use crate::blobs::{Bucket, OpenError};
use crate::consensus::Metadata;
use crate::model::lineage::Kinship;
use crate::model::topology::NodeId;
use crate::node::config::{Config, JoinMode};
use crate::node::error::NodeError;
use crate::node::waiting::WaitingSocket;
use crate::util::disk_io::may_block;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many leases a standby waits for its active node, which needs about one to claim the prefix.
const MAX_CLAIM_LEASES: u32 = 10;

/// Returns the writers of `bucket` and `root` other than `node`.
pub(super) async fn other_writers(
    root: &Path,
    bucket: Option<&Bucket>,
    node: Option<NodeId>,
) -> Result<Vec<Writer>, OpenError> {
    let mut writers = Vec::new();
    if let Some(bucket) = bucket {
        let writer = foreign::prefix_writer(bucket, node).await;
        writers.extend(writer.map_err(|error| OpenError::Bucket {
            name: bucket.name().to_owned(),
            why: error.to_string(),
        })?);
    }
    let writer = may_block(|| foreign::directory_writer(root, node));
    writers.extend(writer.map_err(|source| OpenError::Io {
        path: root.to_owned(),
        source,
    })?);
    Ok(writers)
}

/// Returns the error of a founder that finds the store of `writer`.
pub(super) fn refusal(writer: Writer) -> NodeError {
    OpenError::OtherCluster(writer.location).into()
}

/// Returns whether the node adopts the stores of `writers`, and marks `root` if they are foreign.
pub(super) async fn decide(
    config: &Config,
    metadata: &Metadata,
    root: &Path,
    writers: &[Writer],
) -> Result<bool, NodeError> {
    let view = metadata.view();
    let is_member = view
        .node(metadata.identity().node())
        .map_err(NodeError::State)?
        .is_some();
    let mut is_successor = !is_member && !writers.is_empty();
    for writer in writers {
        let kinship = match (writer.id, &config.entrance) {
            (None, _) => Kinship::Foreign,
            (Some(id), JoinMode::Join(addresses)) if !is_member => {
                ask(metadata, addresses, id).await
            }
            (Some(id), _) => view.kinship(id).map_err(NodeError::State)?,
        };
        is_successor &= kinship == Kinship::Removed && writer.is_fenced;
        // A prefix without a marker is claimed without the flag.
        if kinship == Kinship::Foreign
            && writer.has_blobs
            && (config.adopt_blobs || writer.id.is_none())
        {
            may_block(|| foreign::set_marked(root, true)).map_err(|source| OpenError::Io {
                path: root.to_owned(),
                source,
            })?;
        }
    }
    Ok(config.adopt_blobs || is_successor)
}

/// Holds back a joining standby while `bucket` still names a predecessor of its region's active node,
/// as it does shortly after a recovery or a replacement. The standby would be refused for using
/// another bucket than that node. Any other mismatch or error is left to the usual checks.
pub(super) async fn wait_for_active_owner(
    config: &Config,
    metadata: &Metadata,
    bucket: &Bucket,
    health: &Health,
) {
    let JoinMode::Join(addresses) = &config.entrance else {
        return;
    };
    let (region, cluster) = (metadata.identity().region(), metadata.identity().cluster());
    let deadline = Instant::now() + metadata.tuning().bucket_lease * MAX_CLAIM_LEASES;
    let mut socket = None;
    while Instant::now() < deadline
        && let Ok(Some((lineage, store))) = foreign::regional_owner(bucket, region).await
    {
        let is_predecessor = match ask(metadata, addresses, store).await {
            Kinship::Removed => true,
            Kinship::Related => cluster.as_ref().is_some_and(|it| it.lineage != lineage),
            Kinship::Foreign => false,
        };
        if !is_predecessor {
            break;
        }
        if socket.is_none() {
            socket = Some(WaitingSocket::open(&config.data_dir, health));
            let name = bucket.name();
            let reason = format!("waiting for the active node of region {region} to claim {name}");
            tracing::info!("{reason}");
            health.set_waiting(Some(reason));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Asks the members about `writer` until one responds. The node could not join without them either.
async fn ask(metadata: &Metadata, addresses: &[String], writer: NodeId) -> Kinship {
    loop {
        for address in addresses
            .iter()
            .filter(|address| *address != metadata.identity().peer_address())
        {
            match metadata
                .peers()
                .kinship(address, writer, CALL_TIMEOUT)
                .await
            {
                Ok(kinship) => return kinship.unwrap_or(Kinship::Foreign),
                Err(error) => {
                    tracing::info!(address, %error, "failed to ask who wrote this node's blobs; will retry")
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
