//! Migrates the data of releases before 0.8.0, by raising the cluster version to
//! [`MIN_SERVING_VERSION`] (invariant A29).
//!
//! Only the state machine knows how earlier versions behave. Until the raise is applied, a node
//! therefore takes part in Raft, but serves no client, proposes no other command and starts no job.
//!
//! An older node cannot follow past the raise. The raise waits for every older node that responds
//! or is restarting, but not for one that is down, because no region can be removed before the
//! migration. Later versions delete more, so collection is paused first.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::consensus::error::Error;
use crate::consensus::leader::placement::LeaderPlacement;
use crate::consensus::node::{RaftNode, member_nodes};
use crate::consensus::write::{PendingRequest, WritePath};
use crate::model::lineage::MIGRATION_ACTOR;
use crate::model::proto::peer::v1::{NodeStatusRequest, NodeStatusResponse};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::{Node, NodeId, RegionName};
use crate::state::machine::version::MIN_SERVING_VERSION;
use crate::util::budget::Budget;
use crate::util::locks::Locked;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an older node that has stopped responding counts as restarting. The raise cannot be
/// undone, so a restart of the last older node must not cause it.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

/// What a member of the Raft group has reported about its release.
struct Member {
    id: NodeId,
    region: RegionName,
    is_voter: bool,
    support: Support,
}

#[derive(PartialEq)]
enum Support {
    Current,
    /// The member runs this release, which does not support the raise.
    Older(String),
    /// The member does not respond, but recently ran an older release.
    Restarting,
    NoResponse,
}

impl From<NodeStatusResponse> for Support {
    fn from(status: NodeStatusResponse) -> Support {
        if status.command_version >= MIN_SERVING_VERSION {
            Support::Current
        } else {
            Support::Older(status.version)
        }
    }
}

/// Returns why the cluster version must not be raised yet, with the next step.
fn obstacle(members: &[Member]) -> Option<String> {
    let older = members.iter().filter_map(|member| match &member.support {
        Support::Older(release) => Some(format!("region {} runs {release}", member.region)),
        _ => None,
    });
    let older = Vec::from_iter(older).join(", ");
    if !older.is_empty() {
        return Some(format!(
            "{older}, and a rolling upgrade is possible only from 0.8.0; either start the old \
             release on this node again, or stop the older nodes and start this release on them"
        ));
    }
    let mut all = members.iter();
    if let Some(member) = all.find(|member| member.support == Support::Restarting) {
        return Some(format!(
            "region {} ran an older release a moment ago, and may be restarting; start this release \
             there, or wait up to five minutes",
            member.region
        ));
    }
    let voters = members.iter().filter(|member| member.is_voter);
    let (current, silent): (Vec<_>, Vec<_>) =
        voters.partition(|voter| voter.support == Support::Current);
    let regions = Vec::from_iter(silent.iter().map(|voter| voter.region.as_str())).join(", ");
    (!silent.is_empty() && current.len() <= silent.len()).then(|| {
        format!(
            "a quorum of the voters must run this release, but there is no response from \
             {regions}; start this release there, or see `roadstead recover --help` if they are lost"
        )
    })
}

/// The progress of the migration on this node.
pub(crate) struct Migration {
    node: Arc<RaftNode>,
    writes: Arc<WritePath>,
    placement: Arc<LeaderPlacement>,
    /// Spares every request a read of the state. The cluster version never decreases.
    is_done: AtomicBool,
    obstacle: Mutex<Option<String>>,
    /// When each member last responded with an older release.
    older_seen_at: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Migration {
    pub fn new(
        node: Arc<RaftNode>,
        writes: Arc<WritePath>,
        placement: Arc<LeaderPlacement>,
    ) -> Migration {
        Migration {
            node,
            writes,
            placement,
            is_done: AtomicBool::new(false),
            obstacle: Mutex::default(),
            older_seen_at: Mutex::default(),
        }
    }

    /// Returns the cluster version if it must be raised. A node without state has nothing to migrate.
    fn old_version(&self) -> io::Result<Option<u32>> {
        if self.is_done.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let version = self.node.view().cluster_version()?;
        if version >= Some(MIN_SERVING_VERSION) {
            self.is_done.store(true, Ordering::Relaxed);
            return Ok(None);
        }
        Ok(version)
    }

    /// Fails with the reason if this node must not serve because its data is not migrated yet.
    pub fn check(&self) -> Result<(), String> {
        let version = self.old_version();
        let version = version.map_err(|error| format!("failed to read the metadata: {error}"))?;
        let Some(version) = version else {
            return Ok(());
        };
        let obstacle = self.obstacle.locked();
        Err(format!(
            "this node serves nothing until the cluster is migrated from version {version} to \
             {MIN_SERVING_VERSION}: {}",
            obstacle
                .as_deref()
                .unwrap_or("the migration is in progress")
        ))
    }

    /// Waits until [`Self::check`] succeeds. Returns `false` if Raft stops first.
    pub async fn wait(&self) -> bool {
        let mut applied = self.node.applied();
        while self.check().is_err() {
            tokio::select! {
                () = self.node.stop.cancelled() => return false,
                _ = applied.changed() => {}
            }
        }
        true
    }

    /// Migrates the cluster as soon as that is safe. Ends when this node has applied the raise.
    pub async fn run(self: Arc<Self>) {
        let mut was_needed = false;
        loop {
            let step = async {
                if self.old_version()?.is_some() {
                    was_needed = true;
                    self.step().await?;
                }
                Ok::<_, Error>(())
            };
            match self.node.stop.run_until_cancelled(step).await {
                None | Some(Err(Error::Stopping)) => return,
                Some(Err(error)) => {
                    tracing::warn!(%error, "failed to migrate the cluster; will retry")
                }
                Some(Ok(())) => {}
            }
            if self.is_done.load(Ordering::Relaxed) {
                break;
            }
            if self.node.sleep_or_stop(POLL_INTERVAL).await {
                return;
            }
        }
        if was_needed {
            tracing::info!(version = MIN_SERVING_VERSION, "the cluster is migrated");
        }
    }

    async fn step(&self) -> Result<(), Error> {
        let members = self.survey().await;
        let halt = self.node.check_not_halted().err();
        let obstacle = halt.map(|halt| halt.to_string()).or(obstacle(&members));
        let previous = std::mem::replace(&mut *self.obstacle.locked(), obstacle.clone());
        if let Some(reason) = &obstacle {
            if previous != obstacle {
                tracing::warn!(why = %reason, "waiting to migrate the cluster; this node serves nothing until then");
            }
            self.leave_leadership_to_older(&members).await;
            return Ok(());
        }
        // Once this boot is recorded, the state includes any raise that this node had missed.
        let view = self.node.view();
        let boot = view.node(self.node.id())?.map(|own| own.boot);
        if boot != Some(self.node.identity.boot()) || self.old_version()?.is_none() {
            return Ok(());
        }
        if view.collection_pause()?.is_none() {
            self.propose(Body::PauseCollection(pb::PauseCollection {
                paused: true,
                actor: MIGRATION_ACTOR.to_owned(),
                at_ms: self.node.peers.wall_ms(),
            }))
            .await?;
            tracing::info!("paused garbage collection for the migration");
        }
        let to = MIN_SERVING_VERSION;
        self.propose(Body::RaiseVersion(pb::RaiseVersion { to }))
            .await
    }

    /// Commits a command although this node may not write yet.
    async fn propose(&self, body: Body) -> Result<(), Error> {
        let mut request = PendingRequest::new(&self.writes);
        let outcome = self.writes.propose(&mut request, body, Budget::default());
        match outcome.await?.result {
            Some(pb::outcome::Result::Done(_)) => Ok(()),
            Some(pb::outcome::Result::Refused(refused)) => Err(Error::Unavailable(refused.message)),
            _ => Err(Error::OutcomeUnknown),
        }
    }

    async fn survey(&self) -> Vec<Member> {
        let metrics = self.node.raft_metrics();
        let voters = Vec::from_iter(metrics.membership_config.voter_ids().map(NodeId));
        let ask = async |(id, member): (NodeId, Node)| {
            let support = if id == self.node.id() {
                Support::Current
            } else {
                let peers = &self.node.peers;
                let status = peers.node_status(id, NodeStatusRequest {}, STATUS_TIMEOUT);
                self.with_history(id, status.await.map_or(Support::NoResponse, Support::from))
            };
            Member {
                id,
                region: member.region,
                is_voter: voters.contains(&id),
                support,
            }
        };
        join_all(Vec::from_iter(member_nodes(&metrics).into_iter().map(ask))).await
    }

    /// Records the member's response, and tells a restart from a longer outage.
    fn with_history(&self, id: NodeId, support: Support) -> Support {
        let mut seen_at = self.older_seen_at.locked();
        match support {
            Support::Older(_) => _ = seen_at.insert(id, Instant::now()),
            Support::Current => _ = seen_at.remove(&id),
            _ if seen_at
                .get(&id)
                .is_some_and(|at| at.elapsed() < RESTART_TIMEOUT) =>
            {
                return Support::Restarting;
            }
            _ => {}
        }
        support
    }

    /// Transfers leadership to an older voter, because a waiting leader would run no repair or job.
    async fn leave_leadership_to_older(&self, members: &[Member]) {
        let successor = members.iter().find(|member| {
            let is_older = matches!(member.support, Support::Older(_));
            // Only the leader knows who has caught up.
            is_older && member.is_voter && self.node.has_caught_up(member.id)
        });
        if let Some(successor) = successor {
            let reason = "this node is waiting to migrate the cluster";
            let transfer = self.placement.transfer_or_reelect(successor.id, reason);
            transfer.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a member that is current, older, restarting or silent. Capital letters are voters.
    fn obstacle_of(letters: &str) -> Option<String> {
        let member = |(letter, n): (char, u64)| Member {
            id: NodeId(n),
            region: format!("r{n}").parse().unwrap(),
            is_voter: letter.is_uppercase(),
            support: match letter.to_ascii_lowercase() {
                'c' => Support::Current,
                'o' => Support::Older("0.7.0".to_owned()),
                'r' => Support::Restarting,
                _ => Support::NoResponse,
            },
        };
        obstacle(&Vec::from_iter(letters.chars().zip(1..).map(member)))
    }

    #[test]
    fn a_quorum_migrates_without_the_members_that_are_down() {
        for members in ["C", "Css", "CC", "CCS", "CCCS", "CCCSSs"] {
            assert_eq!(obstacle_of(members), None, "{members}");
        }
    }

    #[test]
    fn learners_do_not_count_toward_the_quorum() {
        for (members, silent) in [("CS", "r2"), ("CSScc", "r2, r3"), ("CCSS", "r3, r4")] {
            let reason = obstacle_of(members).unwrap();
            let expected = format!("no response from {silent};");
            assert!(reason.contains(&expected), "{reason}");
        }
    }

    #[test]
    fn any_older_member_that_responds_prevents_the_migration() {
        for members in ["CCO", "CSO", "CCo"] {
            let reason = obstacle_of(members).unwrap();
            assert!(reason.starts_with("region r3 runs 0.7.0, and"), "{reason}");
        }
    }

    #[test]
    fn a_restart_of_the_last_older_member_does_not_start_the_migration() {
        let reason = obstacle_of("CCR").unwrap();
        assert!(reason.starts_with("region r3 ran an older"), "{reason}");
    }

    #[test]
    fn release_0_8_0_is_the_oldest_that_survives_the_raise() {
        let support = |command_version| {
            Support::from(NodeStatusResponse {
                command_version,
                ..Default::default()
            })
        };
        assert!(matches!(support(17), Support::Older(_)));
        assert!(support(18) == Support::Current);
    }
}
