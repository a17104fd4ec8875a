//! The write path: sends a command to the current leader, and retries until it has an outcome or
//! the request's deadline passes, so that a leader change delays a write but does not fail it.
//!
//! All attempts of a write share one request ID, which the state machine applies at most once. That
//! makes it safe to retry an attempt whose outcome is unknown. Each attempt also reports this
//! node's lowest pending request (`settled`) and the requests whose callers gave up (`given_up`),
//! so that a delayed command cannot take effect later (invariant A10).
//!
//! A *boot* is one start of the node. No other command is proposed before the `Boot` entry that
//! announces it is applied.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use prost::Message;
use tokio::sync::watch;

use crate::consensus::error::Error;
use crate::consensus::in_flight::InFlight;
use crate::consensus::leader::propose::{Proposed, Proposer};
use crate::consensus::node::{LogState, RaftNode, STALLED};
use crate::consensus::read::ReadPath;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::propose_response::Result as Proposal;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::NodeId;
use crate::net::peers::PeerError;
use crate::state::machine::previous_release;
use crate::state::machine::refusal::secrets_changed;
use crate::state::machine::secrets::may_have_secrets;
use crate::state::machine::version;
use crate::util::backoff::Backoff;
use crate::util::budget::Budget;
use crate::util::locks::Locked;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// The timeout of one forwarded attempt, excluding the time needed to transmit the command.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);
/// The slowest link that is assumed when the transmission time is estimated.
const MIN_BYTES_PER_SECOND: usize = 128 * 1024;

/// How long to keep proposing that requests were abandoned. Later commands carry the list too.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(30);

/// The ID of a pending request. Dropping it abandons the request if it was sent but not decided.
pub struct PendingRequest<'a> {
    writes: &'a WritePath,
    seq: u64,
    /// Whether a proposal may have left this node.
    sent: bool,
    /// Whether the outcome is known.
    decided: bool,
}

impl<'a> PendingRequest<'a> {
    pub(crate) fn new(writes: &'a WritePath) -> Self {
        PendingRequest {
            writes,
            seq: writes.in_flight().begin(),
            sent: false,
            decided: false,
        }
    }

    /// Builds the command for one attempt, with a version of at least `min_version`.
    fn command(&self, body: Body, min_version: u32) -> pb::Command {
        let identity = &self.writes.node.identity;
        let request = pb::RequestId {
            node: identity.node().0,
            boot: identity.boot(),
            seq: self.seq,
        };
        let version = version::of_command(&body).max(min_version);
        let in_flight = self.writes.in_flight();
        pb::Command {
            version,
            request: Some(request),
            settled: in_flight.settled(),
            given_up: in_flight.abandoned(),
            body: Some(previous_release::encode(body, version)),
        }
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if self.decided || !self.sent {
            self.writes.in_flight().finish(self.seq);
        } else {
            self.writes.in_flight().abandon(self.seq);
        }
    }
}

pub(super) const DISPLACED: &str = "this cluster yields to another lineage; see `roadstead status`";

fn stalled() -> Error {
    Error::Unavailable(STALLED.to_owned())
}

fn obstructed(obstacle: &str) -> Error {
    Error::Unavailable(format!("this region accepts no writes, because {obstacle}"))
}

/// The result of one attempt to propose a command.
enum Attempt {
    Decided(pb::Outcome),
    /// The command was certainly not proposed, for the given reason.
    NotProposed(String),
    /// The command may have been proposed. The attempt failed for the given reason.
    Unknown(String),
}

/// Sends this node's commands to the leader, and tracks their request IDs.
pub(crate) struct WritePath {
    node: Arc<RaftNode>,
    /// Takes the commands while this node is the leader.
    proposer: Arc<Proposer>,
    /// Knows for how long no leader has confirmed this node.
    reads: Arc<ReadPath>,
    boot_applied: watch::Sender<bool>,
    in_flight: Mutex<InFlight>,
    /// Whether a task is currently proposing the list of abandoned requests.
    is_abandoning: Mutex<bool>,
}

impl WritePath {
    pub fn new(node: Arc<RaftNode>, proposer: Arc<Proposer>, reads: Arc<ReadPath>) -> Self {
        WritePath {
            node,
            proposer,
            reads,
            boot_applied: watch::Sender::new(false),
            in_flight: Mutex::default(),
            is_abandoning: Mutex::new(false),
        }
    }

    /// Subscribes to whether this boot's `Boot` entry has been applied.
    pub fn boot_applied(&self) -> watch::Receiver<bool> {
        self.boot_applied.subscribe()
    }

    /// Lets writes proceed, now that this boot's `Boot` entry has been applied.
    pub fn set_boot_applied(&self) {
        self.boot_applied.send_replace(true);
    }

    fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight.locked()
    }

    /// Proposes a command to the leader, retrying across elections until `budget` is spent.
    ///
    /// The outcome, which may be a refusal, has been applied on this node and is visible on every
    /// node that may serve reads without asking the leader (invariant A9). Dropping the future does
    /// not cancel the write. The command's secrets are encrypted first.
    pub async fn write(self: &Arc<Self>, body: Body, budget: Budget) -> Result<pb::Outcome, Error> {
        let write = self.clone().run(body, budget);
        self.node.tasks.run_to_completion(write).await
    }

    async fn run(self: Arc<Self>, body: Body, budget: Budget) -> Result<pb::Outcome, Error> {
        self.node.check_not_halted()?;
        self.check_failover()?;
        // Another node could commit the write, but this node could not apply it.
        let booted = self.node.volume.guard(self.wait_for_boot(budget)).await;
        booted.map_err(|_| stalled())??;
        if matches!(body, Body::PutManifest(_)) {
            self.node.check_free_space()?;
        }
        // A cluster that yields may be chosen again, so its images stay as they are.
        if changes_images(&body) {
            if let Some(due_at) = self.node.peers.claims_due_at() {
                tokio::time::sleep_until(due_at).await;
            }
            if self.node.peers.is_displaced() {
                return Err(Error::Unavailable(DISPLACED.to_owned()));
            }
        }
        self.check_version(&body)?;
        if !may_have_secrets(&body) {
            return self.send(body, budget).await;
        }
        loop {
            let mut encrypted = body.clone();
            let result = self.node.view().encrypt_command(&mut encrypted);
            result.map_err(|error| Error::Unavailable(error.to_string()))?;
            let outcome = self.send(encrypted, budget).await?;
            if outcome.result != Some(pb::outcome::Result::Refused(secrets_changed().stored()))
                || budget.is_spent()
            {
                return Ok(outcome);
            }
        }
    }

    async fn send(self: &Arc<Self>, body: Body, budget: Budget) -> Result<pb::Outcome, Error> {
        let volume = &self.node.volume;
        let mut request = PendingRequest::new(self);
        let started_at = Instant::now();
        let mut log_state = self.node.log_state.subscribe();
        let proposed = tokio::select! {
            biased;
            result = volume.guard(self.propose(&mut request, body, budget)) => result.ok(),
            _ = log_state.wait_for(|it| *it != LogState::Running) => None,
        };
        let result = match proposed {
            Some(result) => result,
            None if request.sent => Err(Error::OutcomeUnknown),
            None => self.node.check_not_halted().and(Err(stalled())),
        };
        let seconds = started_at.elapsed().as_secs_f64();
        self.node.metrics.write_seconds.observe(seconds);
        drop(request);
        if matches!(result, Err(Error::OutcomeUnknown)) {
            self.propose_abandoned();
        }
        result
    }

    /// Rejects a command that needs a higher cluster version, since older nodes could not apply it.
    fn check_version(&self, body: &Body) -> Result<(), Error> {
        let needed = match body {
            Body::RaiseVersion(_) => return Ok(()),
            body => version::of_command(body),
        };
        match self.node.view().cluster_version()? {
            Some(now) if needed > now => Err(Error::NotRaised { needed, now }),
            _ => Ok(()),
        }
    }

    /// Returns the error of a write that was never proposed. If this node cannot take over from the
    /// other of two voters, the cause of that replaces `symptom`.
    fn unavailable(&self, symptom: &str) -> Error {
        match self.node.failover_obstacle() {
            Some(obstacle) => obstructed(obstacle),
            None => Error::Unavailable(symptom.to_owned()),
        }
    }

    /// Fails if the arbiter has refused this node for so long that a write need not wait for a failover.
    pub fn check_failover(&self) -> Result<(), Error> {
        match self.reads.lasting_failover_obstacle() {
            Some(obstacle) => Err(obstructed(obstacle)),
            None => Ok(()),
        }
    }

    /// Waits until this boot's `Boot` entry has been applied.
    async fn wait_for_boot(&self, budget: Budget) -> Result<(), Error> {
        let mut boot = self.boot_applied();
        if *boot.borrow() {
            return Ok(());
        }
        let _held_request = self.node.metrics.hold();
        tokio::select! {
            () = self.node.stop.cancelled() => Err(Error::Stopping),
            applied = tokio::time::timeout_at(budget.deadline(), boot.wait_for(|b| *b)) => match applied {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(Error::Stopping),
                Err(_) => Err(self.unavailable("this node has not registered its startup with the cluster yet")),
            }
        }
    }

    /// Repeats attempts until one has an outcome, then waits until this node has applied it.
    pub async fn propose(
        &self,
        request: &mut PendingRequest<'_>,
        body: Body,
        budget: Budget,
    ) -> Result<pb::Outcome, Error> {
        let mut leader = self.node.leader_changes();
        let mut failures = 0;
        let mut held_request = None;
        let outcome = loop {
            leader.mark_unchanged();
            let was_sent = request.sent;
            // Set before the attempt, because this future may be dropped while it is in flight.
            request.sent = true;
            // Stamps the command with the cluster version, so that an outdated node stops at it.
            let min_version = version::min_command_version(self.node.view().cluster_version()?);
            let command = request.command(body.clone(), min_version);
            let reason = match self.attempt(command, budget).await {
                Attempt::Decided(outcome) => break outcome,
                Attempt::NotProposed(reason) => {
                    request.sent = was_sent;
                    reason
                }
                Attempt::Unknown(reason) => reason,
            };
            if budget.is_spent() {
                tracing::debug!(why = %reason, "write timed out");
                return Err(if request.sent {
                    Error::OutcomeUnknown
                } else {
                    self.unavailable(&format!("timed out waiting for the leader: {reason}"))
                });
            }
            // Counts this write in the `held_requests` gauge until the guard is dropped.
            held_request.get_or_insert_with(|| self.node.metrics.hold());
            failures += 1;
            let backoff = RETRY_BACKOFF.delay(failures);
            tokio::select! {
                () = self.node.stop.cancelled() => return Err(Error::Stopping),
                () = tokio::time::sleep(backoff.min(budget.remaining())) => {}
                // The earlier failures say nothing about a new leader.
                _ = leader.changed() => failures = 0,
            }
        };
        request.decided = true;
        let applied = self.node.wait_applied(outcome.index, budget.deadline());
        if applied.await {
            Ok(outcome)
        } else if self.node.stop.is_cancelled() {
            Err(Error::Stopping)
        } else {
            Err(Error::OutcomeUnknown)
        }
    }

    async fn attempt(&self, command: pb::Command, budget: Budget) -> Attempt {
        match self.node.leader() {
            None => Attempt::NotProposed("no leader is known".to_owned()),
            Some(leader) if leader == self.node.id() => self.attempt_locally(command, budget).await,
            Some(leader) => self.forward(leader, command, budget).await,
        }
    }

    async fn attempt_locally(&self, command: pb::Command, budget: Budget) -> Attempt {
        let proposed = self.proposer.propose_as_leader(command);
        match tokio::time::timeout_at(budget.deadline(), proposed).await {
            Ok(Proposed::Decided(outcome)) => Attempt::Decided(outcome),
            Ok(Proposed::NotLeader(_)) => {
                Attempt::NotProposed("this node is no longer the leader".to_owned())
            }
            Ok(Proposed::Unknown) => Attempt::Unknown("the leader changed".to_owned()),
            Err(_) => Attempt::Unknown("a quorum did not respond".to_owned()),
        }
    }

    /// Forwards a command to the leader. Gives up early if another node becomes the leader.
    async fn forward(&self, leader: NodeId, command: pb::Command, budget: Budget) -> Attempt {
        let transmit_seconds =
            u64::try_from(command.encoded_len() / MIN_BYTES_PER_SECOND).unwrap_or(0);
        let timeout = budget
            .remaining()
            .min(ATTEMPT_TIMEOUT + Duration::from_secs(transmit_seconds));
        let deadline_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let request = peer::ProposeRequest {
            command: Some(command),
            deadline_ms,
        };
        let response = tokio::select! {
            response = self.node.peers.propose(leader, request, timeout) => response,
            () = self.node.until_replaced(leader) => {
                return Attempt::Unknown("the leader changed".to_owned());
            }
        };
        match response.map(|response| response.result) {
            Ok(Some(Proposal::Outcome(outcome))) => Attempt::Decided(outcome),
            Ok(Some(Proposal::NotLeader(_))) => {
                Attempt::NotProposed(format!("node {leader} is not the leader or has no quorum"))
            }
            Ok(None) => Attempt::Unknown(format!(
                "node {leader} does not know the outcome of the write"
            )),
            Err(error @ PeerError::Unclear(..)) => Attempt::Unknown(error.to_string()),
            Err(error) => Attempt::NotProposed(error.to_string()),
        }
    }

    /// Records abandoned requests in the log, so that they cannot take effect much later. Each
    /// command lists all of them, so at most one such background task runs at a time.
    fn propose_abandoned(self: &Arc<Self>) {
        let mut running = self.is_abandoning.locked();
        if std::mem::replace(&mut *running, true) {
            return;
        }
        let this = self.clone();
        self.node.tasks.spawn(async move {
            // A no-op command that only carries the list.
            let body = Body::GiveUp(pb::GiveUp {});
            let mut request = PendingRequest::new(&this);
            // If this fails too, the next command carries the list.
            let _ = this
                .propose(&mut request, body, Budget::new(ABANDON_TIMEOUT))
                .await;
            *this.is_abandoning.locked() = false;
        });
    }
}

/// Returns whether the command adds or deletes images or tags.
fn changes_images(body: &Body) -> bool {
    matches!(
        body,
        Body::PutManifest(_)
            | Body::DeleteManifest(_)
            | Body::DeleteTag(_)
            | Body::DeleteBlob(_)
            | Body::DeleteImages(_)
            | Body::ExpireTags(_)
            | Body::ExpireUntagged(_)
            | Body::EmptyBin(_)
            | Body::ExpireImages(_)
    )
}
