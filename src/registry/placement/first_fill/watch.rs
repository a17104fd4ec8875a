//! Watches the other nodes during a first fill, for the cases in which the set does not decide.
//!
//! A remote learner stores no replicas, so its wait ends. A standby reads its region's bucket, so it
//! waits as long as the active node. Any node passes its health checks while it reaches a quorum and
//! no other region can serve, because it is then better than none.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::registry::placement::first_fill::wait::FirstFill;
use crate::util::budget::Budget;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// One round is not enough, because a partition can heal between its survey and its confirmation.
const MIN_ROUNDS_AS_ONLY_REGION: u32 = 2;

impl FirstFill {
    /// Polls the other nodes until the wait ends.
    pub async fn watch_others(self: Arc<Self>) {
        let mut rounds_as_only_region = 0;
        while self.is_waiting() {
            let round = async {
                self.follow_role().await?;
                self.survey(&mut rounds_as_only_region).await
            };
            if let Err(error) = round.await {
                tracing::info!(%error, "failed to check the other nodes during the first fill; will retry");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the wait of a remote learner, and makes that of a standby follow its active node.
    async fn follow_role(&self) -> io::Result<()> {
        let node = &self.node;
        if node.drain_record()?.is_some_and(|drain| drain.is_remote()) {
            return self.end("its region is remote").await.map(drop);
        }
        let Some(active) = node.active_node()?.filter(|active| active.id != node.id()) else {
            return Ok(());
        };
        let request = pb::NodeStatusRequest::default();
        let status = node.peers.node_status(active.id, request, PEER_TIMEOUT);
        match status.await.map(|status| status.first_fill) {
            Ok(None) => drop(self.end("its active node does not wait").await?),
            Ok(Some(reported)) => self.update(|progress| {
                *progress = pb::FirstFill {
                    is_only_region: progress.is_only_region,
                    ..reported
                }
            }),
            // The active node returns, or this one takes over and checks the set itself.
            Err(error) => tracing::debug!(%error, "failed to get the active node's status"),
        }
        Ok(())
    }

    /// Counts the consecutive `rounds` in which no other region can serve, and publishes the result.
    async fn survey(&self, rounds: &mut u32) -> io::Result<()> {
        let metadata = &self.node.metadata;
        if !self.is_waiting() || !metadata.has_recent_quorum() || self.can_others_serve().await? {
            *rounds = 0;
        } else if *rounds < MIN_ROUNDS_AS_ONLY_REGION {
            // A recent quorum proves nothing: a node that was just cut off still has one.
            let confirmed = metadata.confirmed_read(Budget::new(PEER_TIMEOUT), |_| Ok(()));
            *rounds = match confirmed.await {
                Ok(_) => *rounds + 1,
                Err(_) => 0,
            };
        }
        self.update(|progress| progress.is_only_region = *rounds >= MIN_ROUNDS_AS_ONLY_REGION);
        Ok(())
    }

    /// Returns whether a node of another region responds, serves pulls, and is in service.
    async fn can_others_serve(&self) -> io::Result<bool> {
        let view = self.node.view();
        let in_maintenance = view.region_in_maintenance(true)?;
        let mut others = view.nodes()?;
        others.retain(|other| {
            other.region != *self.node.region()
                && other.role.serves_registry()
                && in_maintenance.as_deref() != Some(other.region.as_str())
        });
        others.sort_by_key(|other| !self.node.peers.is_reachable(other.id));
        let ids = Vec::from_iter(others.iter().map(|other| other.id));
        // One request usually settles the question, which spares a slow link.
        let Some((first, rest)) = ids.split_first() else {
            return Ok(false);
        };
        if self.can_serve(*first).await {
            return Ok(true);
        }
        let requests = Vec::from_iter(rest.iter().map(|id| self.can_serve(*id)));
        Ok(join_all(requests).await.contains(&true))
    }

    async fn can_serve(&self, id: NodeId) -> bool {
        let response = self.node.peers.status_and_extras(id, PEER_TIMEOUT).await;
        response.is_ok_and(|(status, extras)| {
            extras.service.serves_pulls && status.first_fill.is_none()
        })
    }
}
