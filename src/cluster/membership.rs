//! The joining node's side of adding a node to a cluster.
//!
//! The node first learns the cluster's identity from a member, and then requests membership until
//! the leader grants it. Both steps are idempotent.
//!
//! That identity is the cluster ID and the *lineage*, an ID that changes with disaster recovery.
//! The node must also use the cluster's *Raft profile*, a preset of Raft timeouts.

use std::time::Duration;

use crate::consensus::Metadata;
use crate::consensus::membership::identity::record_joined_cluster;
use crate::db::kv::Kv;
use crate::model::conditions::codes;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::state::v1 as state;
use crate::model::topology::NodeId;
use crate::net::certs::FileError;
use crate::net::peers::{Identity, PeerError, Peers};
use crate::state::COMMAND_VERSION;
use crate::state::machine::version::MIN_SERVING_VERSION;
use crate::util::backoff::Backoff;
use crate::util::tasks::Tasks;

const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(300), MAX_RETRY_DELAY);

/// The reason why a node stopped trying to join. Transient errors are retried instead.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("the cluster refused this node: {0}")]
    Refused(String),
    /// The node lacks the key of the cluster's secrets.
    #[error("the cluster refused this node: {0}")]
    MissingKey(String),
    #[error("the node was stopped before it joined the cluster")]
    Stopped,
    #[error(transparent)]
    Certificate(#[from] FileError),
    #[error("metadata store")]
    Io(#[from] std::io::Error),
}

/// Returns `addresses` without this node's own, which a shared join list contains.
pub(super) fn other_addresses<'a>(
    identity: &Identity,
    addresses: &'a [String],
) -> Result<Vec<&'a str>, JoinError> {
    let mut others: Vec<&str> = addresses.iter().map(String::as_str).collect();
    others.retain(|address| *address != identity.peer_address());
    if others.is_empty() {
        return Err(JoinError::Refused(
            "cluster.join lists no address other than this node's own; add the peer address of \
             another node"
                .to_owned(),
        ));
    }
    Ok(others)
}

/// Learns the cluster ID and lineage from the first member that responds, and stores them. Fails if
/// the cluster refuses this node or uses another Raft profile.
pub async fn discover_cluster(
    kv: &Kv,
    identity: &Identity,
    peers: &Peers,
    addresses: &[String],
    profile: &str,
    tasks: &Tasks,
) -> Result<(), JoinError> {
    let addresses = other_addresses(identity, addresses)?;
    let mut failures = 0;
    loop {
        for &address in &addresses {
            match peers.hello(address, HELLO_TIMEOUT).await {
                Ok(hello) if hello.cluster_id.is_empty() => {
                    tracing::info!(
                        address,
                        "the peer does not belong to a cluster yet; will retry"
                    );
                }
                Ok(hello) if hello.raft_profile != profile => {
                    return Err(JoinError::Refused(format!(
                        "the cluster uses Raft profile {:?}, but this node uses {profile:?}; set \
                         raft.profile to the same value on every node",
                        hello.raft_profile
                    )));
                }
                Ok(hello) => {
                    record_joined_cluster(kv, identity, &hello.cluster_id, &hello.lineage).await?;
                    return Ok(());
                }
                Err(PeerError::Refused(_, reason)) => return Err(JoinError::Refused(reason)),
                Err(error) => {
                    tracing::info!(address, %error, "failed to reach the peer; will retry")
                }
            }
        }
        wait_before_retry(&mut failures, tasks).await?;
    }
}

/// Requests membership until this node is a member with its configured role, or is refused.
pub async fn join(
    metadata: &Metadata,
    peers: &Peers,
    addresses: &[String],
    profile: &str,
    tasks: &Tasks,
) -> Result<(), JoinError> {
    use pb::join_response::Result as Answer;
    let identity = metadata.identity();
    let findings = metadata.findings();
    let info = state::Node {
        region: identity.region().to_string(),
        peer: identity.peer_address().to_owned(),
        role: state::Role::from(identity.role()).into(),
    };
    let request = pb::JoinRequest {
        node: identity.node().0,
        info: Some(info),
        raft_profile: profile.to_owned(),
        command_version: COMMAND_VERSION,
        bucket_owner: identity.bucket_owner().map_or(0, |store| store.0),
    };
    let addresses = other_addresses(identity, addresses)?;
    let mut failures = 0;
    loop {
        for &address in &addresses {
            match older_release_at(peers, address).await {
                Ok(None) | Err(PeerError::Refused(..)) => {}
                Ok(Some(release)) => {
                    let message = format!(
                        "this node is waiting to join, because the cluster runs release {release}; upgrade the cluster first"
                    );
                    findings.set_notice(codes::MIGRATION_WAITING, Some(message));
                    continue;
                }
                Err(error) => {
                    tracing::info!(address, %error, "failed to join the cluster; will retry");
                    continue;
                }
            }
            let response = peers.join(address, request.clone(), JOIN_TIMEOUT).await;
            if response.is_ok() {
                findings.set_notice(codes::MIGRATION_WAITING, None);
            }
            match response {
                Ok(pb::JoinResponse {
                    result: Some(Answer::Joined(_)),
                    ..
                }) => return Ok(()),
                Ok(pb::JoinResponse {
                    result: Some(Answer::Refused(reason)),
                    lacks_secrets_key: true,
                    ..
                }) => return Err(JoinError::MissingKey(reason)),
                Ok(pb::JoinResponse {
                    result: Some(Answer::Refused(reason)),
                    ..
                })
                | Err(PeerError::Refused(_, reason)) => {
                    return Err(JoinError::Refused(reason));
                }
                Ok(response) => tracing::info!(
                    address,
                    why = response.why,
                    "failed to join the cluster; will retry"
                ),
                Err(error) => {
                    tracing::info!(address, %error, "failed to join the cluster; will retry")
                }
            }
        }
        wait_before_retry(&mut failures, tasks).await?;
    }
}

/// Returns the release of the member at `address` if this node could not serve beside it. That
/// cluster would admit this node, and its pushes would then wait for a region that stores nothing.
async fn older_release_at(peers: &Peers, address: &str) -> Result<Option<String>, PeerError> {
    let member = NodeId(peers.hello(address, HELLO_TIMEOUT).await?.node);
    let status = peers.status_at(member, address, HELLO_TIMEOUT).await?;
    Ok((status.command_version < MIN_SERVING_VERSION).then_some(status.version))
}

/// Probes the configured join addresses whenever this node cannot reach a quorum, in case the other
/// members have changed their addresses. Never returns.
pub async fn rediscover_members(metadata: Metadata, peers: Peers, addresses: Vec<String>) {
    loop {
        tokio::time::sleep(MAX_RETRY_DELAY).await;
        if !metadata.has_recent_quorum() {
            for address in &addresses {
                peers.probe_address(address).await;
            }
        }
    }
}

/// Counts a failed attempt and waits before the next one.
pub(super) async fn wait_before_retry(failures: &mut u32, tasks: &Tasks) -> Result<(), JoinError> {
    *failures += 1;
    tokio::select! {
        () = tasks.stopped() => Err(JoinError::Stopped),
        () = tokio::time::sleep(RETRY_BACKOFF.delay(*failures)) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::Role;

    #[test]
    fn excludes_own_address() {
        let addresses = ["pod-0:5010", "pod-1:5010"].map(str::to_owned);
        let (region, own) = ("r1".parse().unwrap(), addresses[0].clone());
        let identity = Identity::new(NodeId(1), region, Role::Standby, 1, own, None);
        let others = other_addresses(&identity, &addresses).unwrap();
        assert_eq!(others, ["pod-1:5010"]);
        let error = other_addresses(&identity, &addresses[..1]).unwrap_err();
        assert!(error.to_string().contains("cluster.join"), "{error}");
    }
}
