//! Every change of the arbiter's holder: the vote for a candidate, and a leader's claim and release.
//!
//! Each change reads the object and then writes it on the condition that it is unchanged. A node
//! makes one change at a time, so only the response to its latest write can count.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::RaftState;

use crate::consensus::arbiter::access::Access;
use crate::consensus::arbiter::acknowledgments::{Acknowledgments, Tenure};
use crate::consensus::arbiter::member::{enrolled_object, partner};
use crate::consensus::arbiter::object::Problem;
use crate::consensus::arbiter::record::{Candidate, Record};
use crate::consensus::leader::leadership::Leader;
use crate::consensus::node::RaftNode;
use crate::consensus::raft::core_state::inspect;
use crate::consensus::raft::types::{LeaderId, LogId, TypeConfig};
use crate::model::fault::Fault;
use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::util::conditional_store::Version;
use crate::util::locks::Locked;

/// How long a candidate waits for its peer's vote, so that an ordinary election writes nothing.
const PEER_HEAD_START: Duration = Duration::from_millis(300);
/// How long the follower may be silent. This is below openraft's leader lease, after which a leader
/// stops calling anyone for `quorum_loss_probe_interval`.
const MIN_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// openraft's current state, on one of the arbiter's two voters. The metrics lag, so they are not used.
#[derive(Clone, Copy)]
pub(super) struct Standing {
    /// The leader or candidate of this node's vote, and the enrolled object.
    pub tenure: Tenure,
    is_elected: bool,
    pub partner: NodeId,
    pub last_entry: Option<LogId>,
}

/// This node's side of the arbiter.
pub(crate) struct Arbiter {
    pub(super) node: Arc<RaftNode>,
    leader: Arc<Leader>,
    pub(super) access: Arc<Access>,
    pub(super) acknowledgments: Arc<Acknowledgments>,
    /// Held from a read of the object until the result of the write is used.
    change_lock: tokio::sync::Mutex<()>,
    /// The reason that this leader's last attempt to enroll an object failed.
    pub(super) enrollment_problem: Mutex<Option<String>>,
}

impl Arbiter {
    pub fn new(
        node: Arc<RaftNode>,
        leader: Arc<Leader>,
        access: Arc<Access>,
        acknowledgments: Arc<Acknowledgments>,
    ) -> Arbiter {
        Arbiter {
            node,
            leader,
            access,
            acknowledgments,
            change_lock: Default::default(),
            enrollment_problem: Mutex::default(),
        }
    }

    /// Returns how long a working follower can take to accept a new request.
    pub(super) fn silence_timeout(&self) -> Duration {
        let heartbeat = Duration::from_millis(self.node.raft.config().heartbeat_interval);
        MIN_SILENCE_TIMEOUT.max(heartbeat * 5 / 2)
    }

    /// Returns `None` unless this node is one of an arbiter's voters, and takes part in Raft.
    async fn standing(&self) -> Option<Standing> {
        if self.node.is_withdrawn() {
            return None;
        }
        let own_id = self.node.id();
        let read = move |state: &RaftState<TypeConfig>| {
            let membership = state.membership_state.effective().membership();
            Some(Standing {
                tenure: Tenure {
                    leader: state.vote_ref().leader_id,
                    object: enrolled_object(membership)?,
                },
                is_elected: state.vote_ref().committed,
                partner: partner(membership, own_id)?,
                last_entry: state.log_ids.last().copied(),
            })
        };
        inspect(&self.node.raft, read).await?
    }

    /// Like [`Self::standing`], but also `None` unless this node is the leader.
    pub(super) async fn leading(&self) -> Option<Standing> {
        let standing = self.standing().await?;
        let is_own = standing.tenure.leader.node_id == self.node.id().0;
        (standing.is_elected && is_own).then_some(standing)
    }

    /// Returns whether the arbiter would vote for this node, as the candidate `id`.
    pub async fn pre_vote(&self, id: LeaderId) -> bool {
        // With a slow store, each new election would otherwise overtake the last one's write.
        self.read_if_eligible(id).await.is_some() && self.change_lock.try_lock().is_ok()
    }

    /// Returns whether the arbiter has voted for this node, as the candidate `id`.
    pub async fn vote(&self, id: LeaderId) -> bool {
        tokio::time::sleep(PEER_HEAD_START).await;
        let _lock = self.change_lock.lock().await;
        let is_undecided =
            |standing: Standing| standing.tenure.leader == id && !standing.is_elected;
        if !self.standing().await.is_some_and(is_undecided) {
            return false;
        }
        let Some((record, version)) = self.read_if_eligible(id).await else {
            return false;
        };
        match self.hold(id, &record, version).await {
            Ok(()) => {
                tracing::info!(term = id.term, "took over with the arbiter's vote");
                true
            }
            Err(problem) => {
                tracing::info!(%problem, "failed to get the arbiter's vote");
                false
            }
        }
    }

    async fn read_if_eligible(&self, id: LeaderId) -> Option<(Record, Version)> {
        let standing = self.standing().await?;
        // The arbiter cannot withhold its vote until the leases have expired, so the candidate does.
        let now = self.node.clock.now();
        let vote_delay = self.leader.inherited_leases().vote_delay(now);
        if !vote_delay.is_zero() && !Fault::ArbiterIgnoresVoteHold.is_injected() {
            return None;
        }
        let candidate = Candidate {
            id,
            last_entry: standing.last_entry,
            is_boot_applied: self.access.is_boot_applied(),
        };
        let object = standing.tenure.object;
        let (record, version) = self.access.read(object).await.ok()?;
        // A pre-vote must also fail if this node may not write to the store.
        let is_usable = self.access.last_observed(object).is_ok();
        (is_usable && record.accepts(candidate)).then_some((record, version))
    }

    /// Makes `leader` the holder in place of `record`. The caller holds the lock.
    async fn hold(
        &self,
        leader: LeaderId,
        record: &Record,
        version: Version,
    ) -> Result<(), Problem> {
        let held = record.held_by(leader, self.acknowledgments.synced());
        let sent_at = self.node.clock.now();
        self.access.write(&held, version).await?;
        let object = record.id;
        let tenure = Tenure { leader, object };
        self.acknowledgments.begin_alone(tenure, sent_at);
        Ok(())
    }

    /// Reads the object for its leader. Returns `None` if that leader has been superseded. Unless
    /// the store is merely unreachable, a leader that may not use the object stops being alone.
    async fn read_as_leader(&self, tenure: Tenure) -> Result<Option<(Record, Version)>, Problem> {
        let found = self.access.read(tenure.object).await;
        let found = found.map(|found| Some(found).filter(|it| !it.0.supersedes(tenure.leader)));
        if !matches!(found, Ok(Some(_)) | Err(Problem::Unreachable(_))) {
            self.acknowledgments.end_alone();
        }
        found
    }

    /// Lets this leader commit without its follower, or renews that. Returns whether it may.
    pub(super) async fn claim(&self) -> Result<bool, Problem> {
        let _lock = self.change_lock.lock().await;
        let Some(Standing { tenure, .. }) = self.leading().await else {
            return Ok(false);
        };
        let Some((record, version)) = self.read_as_leader(tenure).await? else {
            return Ok(false);
        };
        self.hold(tenure.leader, &record, version).await?;
        Ok(true)
    }

    /// Lets either voter take over again, if the follower confirms the whole log. Returns whether
    /// it has changed the object.
    pub(super) async fn release(&self) -> Result<bool, Problem> {
        let _lock = self.change_lock.lock().await;
        let Some(Standing { tenure, .. }) = self.leading().await else {
            return Ok(false);
        };
        let found = self.read_as_leader(tenure).await?;
        // First, because the write can take effect although it fails.
        if !Fault::ReleasesArbiterWhileAlone.is_injected() {
            self.acknowledgments.end_alone();
        }
        let Some((record, version)) = found.filter(|(record, _)| record.holder().is_some()) else {
            return Ok(false);
        };
        // The end of the log is read after the last acknowledgment of the arbiter, and then fixed,
        // so that further writes cannot starve the release.
        let Some(standing) = self.leading().await.filter(|it| it.tenure == tenure) else {
            return Ok(false);
        };
        if !self.is_confirmed(standing, standing.last_entry).await {
            return Ok(false);
        }
        let released = record.released_by(tenure.leader, standing.last_entry);
        self.access.write(&released, version).await?;
        Ok(true)
    }

    /// Returns whether the follower promptly accepts a new request, and has the log up to `last`.
    pub(super) async fn is_confirmed(&self, standing: Standing, last: Option<LogId>) -> bool {
        let (leader, timeout) = (standing.tenure.leader, self.silence_timeout());
        let replies = &self.acknowledgments;
        let confirmed = replies.is_confirmed_by(leader, standing.partner, last, timeout);
        confirmed.await
    }

    /// Returns what this node knows about the arbiter, or `None` if it has none and wants none.
    pub fn status(&self) -> Option<pb::ArbiterStatus> {
        let status = self.access.status()?;
        let tenure = Tenure {
            leader: self.node.raft_metrics().vote.leader_id,
            object: status.object,
        };
        let enrollment_problem = self.enrollment_problem.locked().clone();
        Some(pb::ArbiterStatus {
            is_alone: self.acknowledgments.is_alone(tenure),
            enrollment_problem: enrollment_problem.unwrap_or_default(),
            ..status
        })
    }

    /// Handles the leader's question whether this node could use a new object.
    pub async fn serve_verify(
        &self,
        request: pb::VerifyArbiterRequest,
    ) -> pb::VerifyArbiterResponse {
        let problem = self.access.verify(request.object).await.err();
        pb::VerifyArbiterResponse {
            problem: problem.map(|problem| problem.to_string()),
        }
    }
}
