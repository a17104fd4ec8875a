//! Bootstraps a new cluster on its first node.
//!
//! The cluster ID is synced to disk before the node casts its first vote. So is the *lineage*, a
//! second ID that changes when the cluster is restored from a backup or recovers from quorum loss.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::consensus::error::Error;
use crate::consensus::membership::identity;
use crate::consensus::node::RaftNode;
use crate::consensus::write::{PendingRequest, WritePath};
use crate::model::policy::ALL_COPIES;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::Node;
use crate::state::machine::version::COMMAND_VERSION;
use crate::util::budget::Budget;

/// The number of regions that must store a push before it is acknowledged, in a new cluster.
const DEFAULT_ACK: u32 = 2;

fn unavailable(error: impl std::error::Error) -> Error {
    Error::Unavailable(error.to_string())
}

/// Creates a cluster with this node as its only voter, or completes an interrupted bootstrap.
/// Fails if the data directory has joined another cluster.
///
/// `announce_start` proposes `CreateCluster` at every start if it is still missing, so a crash at
/// any step is harmless.
pub(crate) async fn bootstrap(node: &RaftNode) -> Result<(), Error> {
    let identity = &node.identity;
    let kv = &node.kv;
    match identity.cluster() {
        None => {
            let cluster = identity::new_cluster();
            identity::record_founded_cluster(kv, identity, &cluster.cluster_id, &cluster.lineage)
                .await?;
        }
        // This node recorded the cluster earlier, and may have crashed before the first entry.
        Some(_) if identity::is_founder(kv)? => {}
        Some(cluster) => {
            return Err(Error::Unavailable(format!(
                "this data directory already belongs to cluster {}; bootstrapping requires an \
                 empty directory",
                cluster.cluster_id
            )));
        }
    }
    if node.raft.is_initialized().await.map_err(unavailable)? {
        return wait_for_cluster(node, Budget::default()).await;
    }
    let member = Node {
        region: identity.region().clone(),
        peer: identity.peer_address().to_owned(),
        role: identity.role(),
    };
    let members = BTreeMap::from([(identity.node().0, member)]);
    node.raft.initialize(members).await.map_err(unavailable)?;
    wait_for_cluster(node, Budget::default()).await
}

async fn wait_for_cluster(node: &RaftNode, budget: Budget) -> Result<(), Error> {
    let mut applied = node.applied();
    while node.view().cluster()?.is_none() {
        match tokio::time::timeout_at(budget.deadline(), applied.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(Error::Stopping),
            Err(_) => {
                return Err(Error::Unavailable(
                    "timed out waiting for the cluster to be created".to_owned(),
                ));
            }
        }
    }
    Ok(())
}

/// Makes the first key in the key file encrypt the secrets, if this node is about to create the
/// cluster.
pub(crate) async fn encrypt_new_cluster(node: &RaftNode, writes: &WritePath) -> Result<(), Error> {
    let view = node.view();
    if let Some(key_id) = node.keyring.ids().first()
        && node.members() == [node.id()]
        && view.cluster()?.is_none()
        && view.encryption()?.is_none()
    {
        let body = Body::EncryptSecrets(view.plan_encryption(key_id)?);
        writes
            .propose(&mut PendingRequest::new(writes), body, Budget::default())
            .await?;
    }
    Ok(())
}

/// Proposes `CreateCluster` if this node is the only member and the cluster does not exist yet.
pub(crate) async fn create_cluster(node: &RaftNode, writes: &Arc<WritePath>) -> Result<(), Error> {
    let is_only_member = node.members() == [node.id()];
    let Some(cluster) = node.identity.cluster().filter(|_| is_only_member) else {
        return Ok(());
    };
    if node.view().cluster()?.is_none() {
        let body = Body::CreateCluster(new_cluster(cluster.cluster_id, cluster.lineage));
        writes.write(body, Budget::default()).await?;
    }
    Ok(())
}

/// Returns the command that creates a cluster with the default settings.
pub(crate) fn new_cluster(cluster_id: String, lineage: String) -> pb::CreateCluster {
    pb::CreateCluster {
        cluster_id,
        lineage,
        ack: DEFAULT_ACK,
        copies: ALL_COPIES,
        version: COMMAND_VERSION,
    }
}
