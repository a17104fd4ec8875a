//! The `liveness` job: marks a node as gone when the leader has not heard from it for a long time,
//! or its disk has been stalled for as long.
//!
//! The replicas of a gone node do not count, so repair recreates them elsewhere. The mark is a log
//! entry, because nodes can disagree about reachability (invariant A6). A returning node clears the
//! mark itself, once its disk works and it has checked which of its blob files it still has.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::scheduler::{Failures, Job, JobError, Jobs, commit};
use crate::cluster::stalls::Stalls;
use crate::consensus::{Metadata, WriteError};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::state::query::NodeInfo;

/// Returns whether the leader should mark a node as gone.
///
/// A failure counts only since the election, because the previous leader may have heard from the
/// node. A node is marked at most once per `down_after`, because one that only the leader cannot
/// reach keeps clearing the mark.
fn is_gone(
    failed_for: Duration,
    led_for: Duration,
    since_marked: Option<Duration>,
    down_after: Duration,
) -> bool {
    failed_for.min(led_for) >= down_after && since_marked.is_none_or(|since| since >= down_after)
}

/// Starts the `liveness` job.
pub(super) fn start(metadata: &Metadata, peers: &Peers, jobs: &Jobs) {
    let (metadata, peers) = (metadata.clone(), peers.clone());
    let down_after = metadata.tuning().down_after;
    jobs.spawn(move || Liveness::new(&metadata, &peers, down_after));
}

struct Liveness {
    metadata: Metadata,
    peers: Peers,
    down_after: Duration,
    leader_since: Instant,
    /// When this leader last marked each node as gone.
    marked_at: HashMap<NodeId, Instant>,
    stalls: Stalls,
}

impl Liveness {
    fn new(metadata: &Metadata, peers: &Peers, down_after: Duration) -> Liveness {
        Liveness {
            metadata: metadata.clone(),
            peers: peers.clone(),
            down_after,
            leader_since: Instant::now(),
            marked_at: HashMap::new(),
            stalls: Stalls::default(),
        }
    }

    /// Marks `node` as gone. `failure` describes its state for the log.
    async fn mark_gone(&mut self, node: &NodeInfo, failure: &str) -> Result<(), WriteError> {
        commit(&self.metadata, Body::Gone(pb::Gone { node: node.id.0 })).await?;
        self.marked_at.insert(node.id, Instant::now());
        tracing::warn!(
            node = %node.id,
            region = %node.region,
            "node {failure} for {:?}; its replicas do not count until it recovers, and will be \
             recreated in other regions",
            self.down_after
        );
        Ok(())
    }
}

impl Job for Liveness {
    const NAME: &'static str = "liveness";

    fn interval(&self) -> Duration {
        (self.down_after / 10).clamp(Duration::from_millis(200), Duration::from_secs(10))
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let (led_for, down_after) = (self.leader_since.elapsed(), self.down_after);
        let nodes = self.metadata.view().nodes()?;
        self.marked_at
            .retain(|node, _| nodes.iter().any(|member| member.id == *node));
        self.stalls.observe(&self.peers, &nodes);
        let this_node = self.metadata.identity().node();
        let mut failures = Failures::default();
        for node in &nodes {
            if node.gone || !node.keeps_blobs() {
                continue;
            }
            let since_marked = self.marked_at.get(&node.id).map(Instant::elapsed);
            let is_due = |failed_for| is_gone(failed_for, led_for, since_marked, down_after);
            let failure = if node.id != this_node && is_due(self.peers.silent_for(node.id)) {
                "unreachable"
            } else if is_due(self.stalls.stalled_for(node.id)) {
                "has had a stalled disk"
            } else {
                continue;
            };
            failures.record(&node.region, self.mark_gone(node, failure).await);
        }
        failures.into_result()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::cluster::tests::SingleNode;
    use crate::model::proto::peer::v1::StorageHealth;
    use crate::model::topology::Role;

    #[tokio::test]
    async fn a_refused_mark_is_an_error_and_is_not_recorded() {
        let node = SingleNode::start().await;
        let mut job = Liveness::new(
            &node.metadata,
            &node.peers,
            node.metadata.tuning().down_after,
        );
        let removed = NodeInfo::new(NodeId(7), "r7".parse().unwrap(), "", Role::Voter);
        let result = job.mark_gone(&removed, "unreachable").await;
        assert!(matches!(result, Err(WriteError::Refused(..))), "{result:?}");
        assert!(job.marked_at.is_empty());
    }

    #[tokio::test]
    async fn the_leader_marks_itself_for_a_stalled_disk_but_not_for_a_failing_bucket() {
        let node = SingleNode::start().await;
        let is_stalled = Arc::new(AtomicBool::new(false));
        let reported = is_stalled.clone();
        node.peers.set_storage_check(move || {
            let is_stalled = reported.load(Ordering::Relaxed);
            StorageHealth {
                stalled_blob_volume: if is_stalled { "/blobs" } else { "" }.to_owned(),
                bucket_failing: true,
                ..StorageHealth::default()
            }
        });
        let mut job = Liveness::new(&node.metadata, &node.peers, Duration::from_nanos(1));
        for expected in [false, true] {
            is_stalled.store(expected, Ordering::Relaxed);
            job.run().await.unwrap();
            job.run().await.unwrap();
            assert_eq!(node.metadata.view().nodes().unwrap()[0].gone, expected);
        }
    }

    #[test]
    fn waits_after_election_and_after_marking() {
        let secs = Duration::from_secs;
        let gone = |silent, led, marked: Option<u64>| {
            is_gone(secs(silent), secs(led), marked.map(secs), secs(60))
        };
        assert!(!gone(59, 100, None));
        assert!(gone(60, 100, None));
        assert!(!gone(1000, 59, None), "silence counts from the election");
        assert!(!gone(1000, 1000, Some(59)), "the node was marked recently");
        assert!(gone(1000, 1000, Some(60)));
        let never_heard = is_gone(Duration::MAX, secs(60), None, secs(60));
        assert!(never_heard);
    }
}
