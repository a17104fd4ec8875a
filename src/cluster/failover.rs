//! The `standby-failover` job: replaces a region's active node with a standby if the node is
//! unreachable or its disk is stalled.
//!
//! A *standby* is a spare node in the same region that uses the same object storage bucket. The
//! `TakeOver` command gives it both the region's blobs and its Raft vote.

use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::scheduler::{Failures, Job, JobError, Jobs, commit};
use crate::cluster::stalls::{Stalls, has_stalled_disk};
use crate::consensus::{Metadata, WriteError};
use crate::model::proto::peer::v1::NodeStatusRequest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::Role;
use crate::net::peers::Peers;
use crate::state::query::NodeInfo;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the `standby-failover` job.
pub(super) fn start(metadata: &Metadata, peers: &Peers, jobs: &Jobs) {
    let (metadata, peers) = (metadata.clone(), peers.clone());
    jobs.spawn(move || StandbyFailover {
        metadata: metadata.clone(),
        peers: peers.clone(),
        delay: metadata.tuning().failover_delay,
        leader_since: Instant::now(),
        stalls: Stalls::default(),
    });
}

struct StandbyFailover {
    metadata: Metadata,
    peers: Peers,
    /// How long a node must be unreachable or stalled before it is replaced.
    delay: Duration,
    leader_since: Instant,
    stalls: Stalls,
}

impl StandbyFailover {
    /// Describes the failure for which the active `node` must be replaced, if there is one.
    fn failure(&self, node: &NodeInfo) -> Option<&'static str> {
        // A stalled node keeps its read lease. It runs a release that deletes only under a lease on
        // the bucket, which it cannot renew after the failover (A26).
        if self.stalls.stalled_for(node.id) >= self.delay {
            return Some("a node with a stalled disk");
        }
        let silent_for = self.peers.silent_for(node.id);
        let is_unreachable = node.id != self.metadata.identity().node()
            && silent_for.min(self.leader_since.elapsed()) >= self.delay
            // A node with a valid read lease may still delete from the bucket.
            && !self.metadata.may_be_fresh(node.id);
        is_unreachable.then_some("an unreachable node")
    }
}

impl Job for StandbyFailover {
    const NAME: &'static str = "standby-failover";

    fn interval(&self) -> Duration {
        POLL_INTERVAL
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let (metadata, peers) = (&self.metadata, &self.peers);
        let nodes = metadata.view().nodes()?;
        self.stalls.observe(peers, &nodes);
        let mut failures = Failures::default();
        for old in nodes.iter().filter(|node| is_replaceable(node)) {
            if let Some(failure) = self.failure(old)
                && let Some(new) = find_standby(metadata, peers, &nodes, old).await
            {
                failures.record(&old.region, fail_over(metadata, old, new, failure).await);
            }
        }
        failures.into_result()
    }
}

/// Returns whether `node` is an active node that the state machine lets a standby replace.
fn is_replaceable(node: &NodeInfo) -> bool {
    node.keeps_blobs() && !node.draining && node.removing == 0
}

/// Replaces `old` with `new`. `failure` describes `old` for the log.
async fn fail_over(
    metadata: &Metadata,
    old: &NodeInfo,
    new: &NodeInfo,
    failure: &str,
) -> Result<(), WriteError> {
    let (node, from) = (new.id.0, old.id.0);
    commit(metadata, Body::TakeOver(pb::TakeOver { node, from })).await?;
    tracing::warn!(region = %old.region, from = %old.id, to = %new.id, "failing over from {failure} to a standby");
    Ok(())
}

/// Returns a healthy standby that has caught up with the log and uses the same bucket as `old`.
async fn find_standby<'a>(
    metadata: &Metadata,
    peers: &Peers,
    nodes: &'a [NodeInfo],
    old: &NodeInfo,
) -> Option<&'a NodeInfo> {
    let is_candidate = |node: &&NodeInfo| {
        node.region == old.region
            && node.target_role() == Role::Standby
            && node.removing == 0
            && peers.is_reachable(node.id)
            && !has_stalled_disk(peers, node.id)
            && metadata.has_caught_up(node.id)
    };
    for node in nodes.iter().filter(is_candidate) {
        let status = peers
            .node_status(node.id, NodeStatusRequest {}, STATUS_TIMEOUT)
            .await;
        // `store` identifies the bucket, by the ID of the node that first owned it.
        if status.is_ok_and(|status| status.store == old.store.0) {
            return Some(node);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::SingleNode;
    use crate::model::topology::NodeId;

    fn node(id: u64, role: Role) -> NodeInfo {
        NodeInfo::new(NodeId(id), "r1".parse().unwrap(), "", role)
    }

    #[tokio::test]
    async fn a_refused_failover_is_an_error() {
        let leader = SingleNode::start().await;
        let (old, new) = (node(7, Role::Voter), node(8, Role::Standby));
        let result = fail_over(&leader.metadata, &old, &new, "an unreachable node").await;
        assert!(matches!(result, Err(WriteError::Refused(..))), "{result:?}");
    }

    #[test]
    fn proposes_no_failover_for_a_region_that_is_leaving() {
        let mut active = node(1, Role::Voter);
        assert!(is_replaceable(&active));
        active.draining = true;
        assert!(!is_replaceable(&active));
        assert!(!is_replaceable(&node(2, Role::Standby)));
    }
}
