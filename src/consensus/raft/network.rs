//! Sends openraft's RPCs to other nodes through [`Peers`].
//!
//! openraft uses the heartbeat interval as the deadline of an append. A 2 MiB batch on a slow link
//! would never meet it, which would stall the log. Appends therefore get their own deadline, which
//! grows with their size (A13). On a long link, several are in flight (`pipeline.rs`).
//!
//! An unanswered append is retried only after the follower has responded to something else. Each
//! append resets the follower's election timer, so a leader that can send but not receive would
//! otherwise block elections forever. openraft pauses the heartbeats of such a leader
//! (`quorum_loss_probe_interval`), and this rule pauses its appends with them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, TryStreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{Backoff, RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::{AnyError, OptionalSend, RaftNetworkFactory};
use prost::Message;
use tokio::time::Instant;

use crate::consensus::arbiter::member::{ARBITER, object_of};
use crate::consensus::lease::votes::{PreVote, ReceivedVotes};
use crate::consensus::raft::append_limit::{AppendLimit, BASE_ENTRIES};
use crate::consensus::raft::arbiter_link::ArbiterLink;
use crate::consensus::raft::early_commit::Offers;
use crate::consensus::raft::follower::{DEFAULT_VOTE_WAIT, FollowerState};
use crate::consensus::raft::log_matching;
use crate::consensus::raft::log_store::LogStore;
use crate::consensus::raft::pipeline::{Append, Pipeline, Response};
use crate::consensus::raft::types::{
    AppendOutcome, LogId, SnapshotOf, TypeConfig, Vote, applied_to_pb, entry_to_pb, log_id_from_pb,
    log_id_to_pb, vote_from_pb, vote_to_pb,
};
use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::snapshot::send::SnapshotSender;
use crate::consensus::state_machine::handle::StateHandle;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::state::v1 as state;
use crate::model::topology::{Node, NodeId};
use crate::net::peers::{Channel, PeerError, Peers};
use crate::state::query::View;
use crate::util::locks::Locked;

type AppendResponse = openraft::raft::AppendResult<TypeConfig>;
type AppendResponses<'a> = BoxStream<'a, Result<AppendResponse, RPCError<TypeConfig>>>;
type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;

/// The timeout of an append, excluding the time needed to transmit it.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link that can still replicate the log.
const MIN_BYTES_PER_SECOND: usize = 128 << 10;

/// Calls to the arbiter do their own waiting, and a longer backoff would delay a failover.
const ARBITER_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Creates openraft's connections to other nodes.
pub struct Network {
    peers: Peers,
    snapshots: Arc<SnapshotSender>,
    log: LogStore,
    offers: Arc<Offers>,
    state: StateHandle,
    arbiter: ArbiterLink,
    votes: Arc<ReceivedVotes>,
    followers: BTreeMap<NodeId, FollowerState>,
}

impl Network {
    /// `log` and `state` are this node's own.
    pub(crate) fn new(
        peers: Peers,
        snapshots: Arc<SnapshotSender>,
        log: LogStore,
        state: StateHandle,
        arbiter: ArbiterLink,
        votes: Arc<ReceivedVotes>,
    ) -> Network {
        Network {
            peers,
            snapshots,
            offers: Arc::new(Offers::new(log.watch_synced())),
            log,
            state,
            arbiter,
            votes,
            followers: BTreeMap::new(),
        }
    }

    /// Returns the record of the entries that followers may commit before the leader does.
    pub(crate) fn offers(&self) -> Arc<Offers> {
        self.offers.clone()
    }

    fn link(&mut self, target: u64, node: &Node, channel: Channel) -> Link {
        let arbiter_object = object_of(node).filter(|_| target == ARBITER);
        let target = NodeId(target);
        if arbiter_object.is_none() {
            self.peers.set_address(target, &node.region, &node.peer);
        }
        let follower = self.followers.entry(target).or_default().clone();
        Link {
            peers: self.peers.clone(),
            snapshots: self.snapshots.clone(),
            log: self.log.clone(),
            offers: self.offers.clone(),
            state: self.state.clone(),
            target,
            channel,
            follower,
            append_limit: Mutex::default(),
            arbiter: self.arbiter.clone(),
            arbiter_object,
            votes: self.votes.clone(),
        }
    }
}

/// A connection to one node for one kind of traffic: appends, heartbeats or snapshots.
pub struct Link {
    peers: Peers,
    snapshots: Arc<SnapshotSender>,
    log: LogStore,
    offers: Arc<Offers>,
    state: StateHandle,
    target: NodeId,
    channel: Channel,
    follower: FollowerState,
    append_limit: Mutex<AppendLimit>,
    arbiter: ArbiterLink,
    /// Set if the target is the arbiter, and not a node.
    arbiter_object: Option<u64>,
    votes: Arc<ReceivedVotes>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &Node) -> Link {
        self.link(target, node, Channel::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> Link {
        self.link(target, node, Channel::Votes)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Node) -> Link {
        self.link(target, node, Channel::Snapshot)
    }
}

/// Converts a peer error. openraft backs off after `Unreachable`, but not after `Network`.
///
/// `Unclear` means that the call timed out or its connection broke, so its outcome is unknown.
fn rpc_error(error: PeerError) -> RPCError<TypeConfig> {
    match error {
        PeerError::Unreachable(..) | PeerError::Refused(..) => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        PeerError::Unclear(..) | PeerError::NotThere(..) => {
            RPCError::Network(NetworkError::new(&error))
        }
    }
}

fn network_error(message: &str) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&AnyError::error(message)))
}

/// Returns the highest cluster version to which one of `entries` raises the cluster.
fn raised_version(entries: &[state::Entry]) -> Option<u32> {
    let raise = |entry: &state::Entry| match &entry.payload {
        Some(state::entry::Payload::Command(state::Command {
            body: Some(state::command::Body::RaiseVersion(raise)),
            ..
        })) => Some(raise.to),
        _ => None,
    };
    entries.iter().filter_map(raise).max()
}

impl Link {
    /// Fails unless the peer's release supports cluster version `version` (A30). An older one would
    /// store the later entries without the fields that it does not know, and so corrupt its log.
    async fn check_supports(&self, version: u32) -> Result<(), PeerError> {
        let request = pb::NodeStatusRequest {};
        let status = self.peers.node_status(self.target, request, APPEND_TIMEOUT);
        let status = status.await?;
        if status.command_version < version {
            let release = status.version;
            let reason = format!("release {release} does not support cluster version {version}");
            return Err(PeerError::Refused(self.target, reason));
        }
        Ok(())
    }

    /// Waits until the peer has responded since its last unanswered append. Pings count too, because
    /// the round trip of a relayed route can exceed openraft's heartbeat timeout.
    async fn wait_until_responsive(&self) -> bool {
        tokio::select! {
            biased;
            is_responsive = self.follower.wait_until_responsive(APPEND_TIMEOUT) => is_responsive,
            () = self.peers.wait_for_ping_response(self.target) => true,
        }
    }

    /// Heartbeats share the channel of votes, so that they never queue behind large appends.
    fn is_for_heartbeats(&self) -> bool {
        self.channel == Channel::Votes
    }

    fn min_round_trip(&self) -> Duration {
        self.peers.min_round_trip(self.target).unwrap_or_default()
    }

    /// Takes the steps that must precede an append to a node, and every later append.
    async fn prepare_append(
        &self,
        mut request: AppendEntriesRequest<TypeConfig>,
        heartbeat_timeout: Duration,
    ) -> Append<'_> {
        let requested = request.last_log_id();
        // The response names the last entry that was sent, and openraft continues from there.
        let max_entries = self.append_limit.locked().begin_append(request.prev_log_id);
        request.entries.truncate(max_entries);
        let last = request.entries.last().map(|entry| entry.log_id);
        let is_heartbeat = self.is_for_heartbeats();
        let is_new_leader = log_matching::is_new_leader(&request.vote, request.leader_commit);
        if !is_heartbeat && is_new_leader {
            // The election may have been won before this follower's vote arrived. Wait for it,
            // because without its log position every search probe costs a round trip.
            let round_trip = self.peers.round_trip(self.target);
            self.follower
                .wait_for_votes(round_trip.unwrap_or(DEFAULT_VOTE_WAIT))
                .await;
        }
        if !is_heartbeat
            && let Some(synced) = self.follower.synced()
            && let Some(predicted) =
                log_matching::predict_response(&request, &synced, |id| self.log.contains(id))
        {
            return Append::answered(requested, Ok(predicted));
        }
        if !is_heartbeat && !self.wait_until_responsive().await {
            let message = "no response to an append request or to any later heartbeat or ping";
            return Append::answered(requested, Err(network_error(message)));
        }
        let is_synced = match last {
            Some(last) if Some(last) > request.leader_commit => {
                self.offers.offer(last, self.min_round_trip()).await
            }
            _ => false,
        };
        let message = pb::AppendRequest {
            vote: Some(vote_to_pb(&request.vote)),
            previous: request.prev_log_id.as_ref().map(log_id_to_pb),
            entries: request.entries.iter().map(entry_to_pb).collect(),
            committed: request.leader_commit.as_ref().map(log_id_to_pb),
            acknowledged: self.follower.acknowledged(),
            is_synced,
        };
        if let Some(version) = raised_version(&message.entries)
            && let Err(error) = self.check_supports(version).await
        {
            return Append::answered(requested, Err(rpc_error(error)));
        }
        let bytes = message.encoded_len();
        let timeout = if is_heartbeat {
            heartbeat_timeout
        } else {
            APPEND_TIMEOUT + Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64)
        };
        // A long append may be truncated, and its response sets the limit of the next one. A new
        // leader predicts responses from the follower's log, which an append in flight would change.
        let is_blocking = request.entries.len() >= BASE_ENTRIES || is_new_leader;
        Append {
            requested,
            bytes,
            is_blocking,
            call: Box::pin(self.send_append(request, message, timeout)),
        }
    }

    /// Sends `message`, which encodes `request`, and records what the response says about the node.
    async fn send_append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        message: pb::AppendRequest,
        timeout: Duration,
    ) -> Response {
        let follower = &self.follower;
        let sent_at = Instant::now();
        let response = self
            .peers
            .append(self.target, self.channel, message, timeout)
            .await;
        match &response {
            Ok(_) => follower.set_unresponsive(false),
            Err(PeerError::Unclear(..)) if !self.is_for_heartbeats() => {
                follower.set_unresponsive(true);
            }
            Err(_) => {}
        }
        let response = response.map_err(rpc_error)?;
        let synced = response.synced.as_ref().map(log_id_from_pb);
        let outcome = append_outcome_from_pb(response, request.prev_log_id, request.last_log_id())?;
        if !matches!(outcome, Err(StreamAppendError::HigherVote(_))) {
            follower.record_synced(&request.vote, synced);
        }
        if let Ok(matching) = outcome {
            follower.record_synced(&request.vote, matching);
            follower.record_acknowledged(matching, request.leader_commit);
            let replies = &self.arbiter.acknowledgments;
            replies.record_reply(request.vote.leader_id, self.target, sent_at, matching);
            let mut limit = self.append_limit.locked();
            limit.record_accepted(matching, request.entries.len(), sent_at.elapsed());
        }
        Ok(outcome)
    }

    /// Sends a vote or pre-vote request, and records the log position that a granted vote reports.
    async fn request_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        option: &RPCOption,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if self.arbiter_object.is_some() {
            let response = self.arbiter.request_vote(request, is_pre_vote).await;
            return response.map_err(RPCError::Unreachable);
        }
        let requested_vote = request.vote;
        let transfer_from = request.leadership_transfer_from;
        let request = pb::VoteRequest {
            vote: Some(vote_to_pb(&request.vote)),
            last_log: request.last_log_id.as_ref().map(log_id_to_pb),
            leadership_transfer: transfer_from.is_some(),
            transfer_from: transfer_from.as_ref().map(vote_to_pb),
        };
        let timeout = option.hard_ttl();
        let pending_vote = (!is_pre_vote).then(|| self.follower.begin_vote_request());
        let response = if is_pre_vote {
            self.peers.pre_vote(self.target, request, timeout).await
        } else {
            self.peers.vote(self.target, request, timeout).await
        };
        let response = response.map_err(rpc_error)?;
        let vote = response
            .vote
            .as_ref()
            .map(vote_from_pb)
            .ok_or_else(|| network_error("the vote response contains no vote"))?;
        if response.granted {
            let synced = response.synced.as_ref().map(log_id_from_pb);
            self.follower.record_synced(&requested_vote, synced);
        }
        drop(pending_vote);
        let last_log = response.last_log.as_ref().map(log_id_from_pb);
        Ok(VoteResponse::new(vote, last_log, response.granted))
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        if let Some(object) = self.arbiter_object {
            // The response to an append without entries also confirms the log up to its start.
            let last = request.entries.last().map(|entry| entry.log_id);
            let last = last.or(request.prev_log_id);
            let acknowledged = self.arbiter.acknowledge(object, &request.vote, last).await;
            acknowledged.map_err(RPCError::Unreachable)?;
            return Ok(Ok(last));
        }
        let append = self.prepare_append(request, option.hard_ttl()).await;
        Ok(append.call.await?.map_err(Into::into))
    }

    /// Lets the appends to a node overlap. Heartbeats and appends to the arbiter do not.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.arbiter_object.is_some() || self.is_for_heartbeats() {
            return stream_append_sequential::<TypeConfig, Link, S>(self, input, option);
        }
        let link: &'s Link = self;
        let timeout = option.hard_ttl();
        let appends = input.then(move |request| link.prepare_append(request, timeout));
        let responses = Pipeline::new(appends, move || link.min_round_trip()).into_responses();
        let convert = |outcome: AppendOutcome| -> AppendResponse { outcome.map_err(Into::into) };
        let responses: AppendResponses<'s> = Box::pin(responses.map_ok(convert));
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let term = request.vote.leader_id.term;
        let response = self.request_vote(request, &option, false).await?;
        if response.vote_granted {
            let now = self.votes.clock.now();
            self.votes.campaign().record_vote(term, self.target, now);
        }
        Ok(response)
    }

    /// Overrides openraft's default, which grants every pre-vote without asking the peer.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let term = request.vote.leader_id.term;
        let requested_at = self.votes.clock.now();
        let response = self.request_vote(request, &option, true).await?;
        // The arbiter has no hold of its own, so its pre-vote proves nothing.
        if response.vote_granted && self.arbiter_object.is_none() {
            let pre_vote = PreVote {
                requested_at,
                received_at: self.votes.clock.now(),
            };
            let mut campaign = self.votes.campaign();
            campaign.record_pre_vote(term, self.target, pre_vote);
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if let Some(object) = self.arbiter_object {
            // A snapshot has only committed entries, so none of them needs a sync.
            drop(snapshot);
            return tokio::select! {
                acknowledged = self.arbiter.acknowledge(object, &vote, None) => {
                    acknowledged.map_err(StreamingError::Unreachable)?;
                    Ok(SnapshotResponse::new(vote))
                }
                closed = cancel => Err(StreamingError::Closed(closed)),
            };
        }
        let unreachable = |error: &(dyn std::error::Error + 'static)| {
            StreamingError::Unreachable(Unreachable::new(&AnyError::error(error.to_string())))
        };
        // The snapshot may include any raise that this node has applied.
        let version = View::new(self.state.current()).cluster_version();
        let version = version.map_err(|error| unreachable(&error))?;
        let supported = self.check_supports(version.unwrap_or_default()).await;
        supported.map_err(|error| unreachable(&error))?;
        let applied = applied_to_pb(
            snapshot.meta.last_log_id.as_ref(),
            &snapshot.meta.last_membership,
        );
        let start = pb::SnapshotStart {
            vote: Some(vote_to_pb(&vote)),
            applied: Some(applied),
            ..Default::default()
        };
        let snapshots = self.snapshots.clone();
        tokio::select! {
            response = snapshots.send(&self.peers, self.target, start, snapshot.snapshot) => {
                let response = response.map_err(|error| unreachable(&error))?;
                let vote = response.vote.as_ref().map(vote_from_pb);
                vote.map(SnapshotResponse::new).ok_or_else(|| {
                    StreamingError::Network(NetworkError::new(&AnyError::error("the snapshot response contains no vote")))
                })
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferResponse, RPCError<TypeConfig>> {
        use pb::transfer_leader_response::Result as Answer;
        // openraft announces every transfer to all voters.
        if self.arbiter_object.is_some() {
            return Ok(Ok(()));
        }
        let message = pb::TransferLeaderRequest {
            from: Some(vote_to_pb(request.from_leader())),
            to: *request.to_node_id(),
            last_log: request.last_log_id().map(log_id_to_pb),
        };
        let response = self
            .peers
            .transfer_leader(self.target, message, option.hard_ttl())
            .await
            .map_err(rpc_error)?;
        match response.result {
            Some(Answer::Accepted(_)) => Ok(Ok(())),
            Some(Answer::OtherVote(actual)) => {
                Ok(Err(openraft::raft::TransferLeaderError::VoteChanged {
                    expected: *request.from_leader(),
                    actual: vote_from_pb(&actual),
                }))
            }
            Some(Answer::Behind(actual)) => {
                Ok(Err(openraft::raft::TransferLeaderError::LogNotFlushed {
                    expected: request.last_log_id().copied(),
                    actual: actual.matching.as_ref().map(log_id_from_pb),
                }))
            }
            None => Err(network_error(
                "empty response to a leadership transfer request",
            )),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let delays = std::iter::repeat(ARBITER_RETRY_DELAY);
        self.arbiter_object.map(|_| Backoff::new(delays))
    }
}

/// Converts the response to an append of the entries after `previous`, up to `last`. Fails if the
/// response does not fit that request, because openraft would trust it.
pub(in crate::consensus) fn append_outcome_from_pb(
    response: pb::AppendResponse,
    previous: Option<LogId>,
    last: Option<LogId>,
) -> Result<AppendOutcome, RPCError<TypeConfig>> {
    use pb::append_response::Result as Answer;
    let last = last.or(previous);
    let outcome = response.result.and_then(|answer| match answer {
        Answer::Success(_) => Some(Ok(last)),
        Answer::Partial(partial) => {
            let matching = partial.matching.as_ref().map(log_id_from_pb);
            (previous..=last)
                .contains(&matching)
                .then_some(Ok(matching))
        }
        Answer::Conflict(_) => previous.map(|entry| Err(StreamAppendError::Conflict(entry))),
        Answer::HigherVote(vote) => Some(Err(StreamAppendError::HigherVote(vote_from_pb(&vote)))),
    });
    outcome.ok_or_else(|| network_error("invalid response to an append request"))
}
