//! [`Metadata`], the facade through which the rest of the node reads and writes the replicated
//! state. It delegates to the consensus components, none of which knows about it.
//!
//! A *read lease* is the leader's short-lived promise not to acknowledge a write before this node
//! has applied it. A distant node's lease is *partial*: it does not cover *untagged pushes*, which
//! store a manifest without a tag or subject. A `Budget` is the deadline that all waits of one
//! request share.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream};
use tokio::sync::{broadcast, watch};

use crate::consensus::arbiter::voter::Arbiter;
use crate::consensus::error::{Error, WriteError};
use crate::consensus::findings::Findings;
use crate::consensus::leader::leadership::Leader;
use crate::consensus::leader::placement::LeaderPlacement;
use crate::consensus::leader::propose::Proposer;
use crate::consensus::lease::coverage::Coverage;
use crate::consensus::membership::join::Admission;
use crate::consensus::membership::migration::Migration;
use crate::consensus::node::RaftNode;
use crate::consensus::pull_rounds::PullRounds;
use crate::consensus::raft::compaction::Compactor;
use crate::consensus::raft::server::RaftServer;
use crate::consensus::read::{Read, ReadPath};
use crate::consensus::snapshot::backup;
use crate::consensus::snapshot::backup::OpenSnapshot;
use crate::consensus::snapshot::send::SnapshotSender;
use crate::consensus::snapshot::server::SnapshotServer;
use crate::consensus::state_machine::changes::Changes;
use crate::consensus::state_machine::handle::AppliedEvent;
use crate::consensus::state_machine::recent_manifests::RecentManifests;
use crate::consensus::write::WritePath;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::outcome::Result as Outcome;
use crate::model::topology::NodeId;
use crate::net::peers::snapshots::SnapshotQuery;
use crate::net::peers::{Identity, Peers};
use crate::state::machine::deletion::deletion_plan::DeletionPlan;
use crate::state::query::LostBlobs;
use crate::state::query::view::View;
use crate::util::budget::Budget;
use crate::util::locks::Locked;
use crate::util::shared::Shared;
use crate::util::telemetry::{JobRecords, Metrics, ScannerMetrics};
use crate::util::tuning::Tuning;
use crate::util::volume::Volume;
use crate::util::worklist::{Feed, Worklist};

/// How long a member's request waits for a new snapshot. The member repeats it after that.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(5);

/// A handle to this node's replica of the Raft-replicated state. Cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    pub(super) inner: Shared<Components>,
}

/// The components behind [`Metadata`]. Each one uses only those that are listed before it.
pub(super) struct Components {
    pub node: Arc<RaftNode>,
    pub local: Tree,
    pub leader_role: Arc<Leader>,
    pub reads: Arc<ReadPath>,
    pub placement: Arc<LeaderPlacement>,
    pub proposer: Arc<Proposer>,
    pub writes: Arc<WritePath>,
    pub migration: Arc<Migration>,
    pub arbiter: Arc<Arbiter>,
    pub admission: Arc<Admission>,
    pub compactor: Arc<Compactor>,
    pub raft_server: RaftServer,
    pub snapshot_server: Arc<SnapshotServer>,
    pub snapshot_sender: Arc<SnapshotSender>,
    pub lost_blobs: Mutex<LostBlobs>,
    pub pull_rounds: PullRounds,
    pub findings: Findings,
}

/// Reads.
impl Metadata {
    /// Fails if the metadata volume is down to its reserve.
    pub(crate) fn check_free_space(&self) -> std::io::Result<()> {
        self.inner.node.check_free_space()
    }

    /// Returns a view of the locally applied state, which may be stale.
    pub fn view(&self) -> View {
        self.inner.node.view()
    }

    /// Runs `f` on the local state. `f` may run twice.
    ///
    /// While this node holds a read lease, no other node is contacted. Without a lease, the leader
    /// is asked to confirm the read. If that fails, the read still succeeds but is marked as stale.
    ///
    /// The state can lack acknowledged untagged pushes. If the result depends on their manifests,
    /// blobs or repositories, use [`full_read`](Self::full_read), or confirm a miss.
    pub async fn read<T>(&self, f: impl Fn(&View) -> io::Result<T>) -> Result<Read<T>, Error> {
        self.inner.reads.read(Coverage::Partial, f).await
    }

    /// Like [`read`](Self::read), but also reflects untagged pushes. A node with a partial lease
    /// therefore asks the leader.
    pub async fn full_read<T>(&self, f: impl Fn(&View) -> io::Result<T>) -> Result<Read<T>, Error> {
        self.inner.reads.read(Coverage::Full, f).await
    }

    /// Returns whether this node is fresh, but may lack acknowledged untagged pushes.
    pub(crate) fn has_partial_lease(&self) -> bool {
        let reads = &self.inner.reads;
        reads.has_lease(Coverage::Partial) && !reads.has_lease(Coverage::Full)
    }

    /// Runs `f` on state that the leader has just confirmed. Used when something is not found
    /// locally, since it may just not have been replicated yet. Fails with [`Error::Unavailable`]
    /// if `budget` runs out first.
    pub(crate) async fn confirm<T>(
        &self,
        budget: Budget,
        f: impl Fn(&View) -> io::Result<T>,
    ) -> Result<T, Error> {
        let read = self.inner.reads.read_confirmed("miss", budget, f).await?;
        Ok(read.value)
    }

    /// Performs a linearizable read: the leader confirms it even if this node holds a lease. Fails
    /// with [`Error::Unavailable`] if `budget` runs out first.
    pub async fn confirmed_read<T>(
        &self,
        budget: Budget,
        f: impl Fn(&View) -> io::Result<T>,
    ) -> Result<Read<T>, Error> {
        let reads = &self.inner.reads;
        reads.read_confirmed("linearizable", budget, f).await
    }

    /// Tries to bring the local state up to date, as [`read`](Self::read) does. For callers that
    /// combine the local state with data from other nodes.
    pub async fn refresh(&self) {
        let _ = self.is_fresh() || self.inner.reads.confirm_for_read().await;
    }

    /// Like [`refresh`](Self::refresh), but also for untagged pushes.
    pub(crate) async fn full_refresh(&self) {
        let reads = &self.inner.reads;
        let _ = reads.has_lease(Coverage::Full) || reads.confirm_for_read().await;
    }

    /// Waits until a read in any region reflects the entries that this node has applied, or is marked
    /// as stale. Returns `false` if this node is not the leader.
    pub(crate) async fn wait_visible(&self) -> io::Result<bool> {
        let (node, proposer) = (&self.inner.node, &self.inner.proposer);
        let index = node.view().applied_index()?;
        Ok(node.wait_applied(index, Budget::default().deadline()).await
            && proposer
                .wait_visible(index, Coverage::Partial)
                .boxed()
                .await)
    }

    /// Returns a snapshot of the current state for a backup, and builds one if necessary. It is
    /// marked as stale if the leader cannot confirm that the state is up to date.
    pub(crate) async fn take_snapshot(&self, timeout: Duration) -> Result<OpenSnapshot, Error> {
        if self.inner.node.state.is_halted() {
            self.inner.node.check_not_halted()?;
        }
        backup::take_snapshot(&self.inner.node, &self.inner.reads, timeout).await
    }

    /// Returns the identifier and content of a snapshot for the member `to`, which has lost its own.
    /// Needs no leader, because a snapshot contains only committed entries.
    pub(crate) async fn send_snapshot(
        &self,
        to: NodeId,
        query: &SnapshotQuery,
    ) -> Result<(String, impl Stream<Item = Bytes> + Send + use<>), Error> {
        let (node, sender) = (&self.inner.node, self.inner.snapshot_sender.clone());
        let deadline = tokio::time::Instant::now() + SNAPSHOT_WAIT;
        let snapshot = backup::wait_for_snapshot(node, query.covers, deadline).await?;
        let file = format!("{}-{}-{}", node.id(), snapshot.index, snapshot.length);
        let offset = if file == query.file { query.offset } else { 0 };
        Ok((
            file,
            sender
                .stream(node.peers.clone(), to, snapshot.file, offset)
                .await?,
        ))
    }

    /// Subscribes to the index of the last applied log entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.node.applied()
    }

    /// Subscribes to the blob changes made by applied entries.
    pub fn events(&self) -> broadcast::Receiver<AppliedEvent> {
        self.inner.node.state.events()
    }

    /// Subscribes to the number of snapshots that have replaced the state since startup.
    pub(crate) fn snapshots_installed(&self) -> watch::Receiver<u64> {
        self.inner.node.state.installed()
    }

    /// Returns the manifests that were most recently pushed, cached or restored.
    pub(crate) fn recent_manifests(&self) -> &RecentManifests {
        self.inner.node.state.recent_manifests()
    }

    /// Returns the most recently added blobs with their log indexes, oldest first.
    pub(crate) fn new_blobs(&self) -> Vec<(u64, Digest)> {
        self.inner.node.state.new_blobs()
    }

    pub(crate) fn changes(&self) -> &Changes {
        self.inner.node.state.changes()
    }

    /// Returns a worklist that follows `feeds`, with a full pass once a day.
    pub(crate) fn worklist<T: Ord>(&self, feeds: &[&Feed<T>]) -> Worklist<T> {
        Worklist::new(feeds, self.tuning().inventory_interval)
    }

    /// Returns this node's timers and limits.
    pub(crate) fn tuning(&self) -> &Arc<Tuning> {
        &self.inner.node.tuning
    }
}

/// Writes.
impl Metadata {
    /// Commits a command through the leader, retrying across elections until `budget` is spent.
    /// Returns its log index. A command that the state machine refuses is an error.
    ///
    /// On success, the command has been applied on this node and is visible on every node whose
    /// read lease covers it (A9). Dropping the future does not cancel the write.
    pub async fn commit(&self, body: Body, budget: Budget) -> Result<u64, WriteError> {
        let pb::Outcome { index, result } = self.inner.writes.write(body, budget).await?;
        match result {
            Some(Outcome::Done(_)) => Ok(index),
            Some(Outcome::Refused(refused)) => Err(WriteError::Refused(refused, index)),
            other => Err(WriteError::NotApplied(other)),
        }
    }

    /// Like [`commit`](Self::commit), but also succeeds if the command had no effect. For callers
    /// that read the state again afterward, or that repeat the command periodically.
    pub(crate) async fn commit_ignoring_refusal(
        &self,
        body: Body,
        budget: Budget,
    ) -> Result<u64, Error> {
        Ok(self.inner.writes.write(body, budget).await?.index)
    }

    /// Deletes the tags and manifests in `plan`, until it is complete or a step is refused. Passes
    /// each completed step and its log index to `on_deleted`.
    ///
    /// The state machine checks each step again, because the repository may have changed.
    pub async fn delete(
        &self,
        plan: &DeletionPlan,
        actor: &str,
        on_deleted: impl Fn(&pb::DeleteStep, u64),
    ) -> Result<Result<(), pb::Refused>, Error> {
        let mut steps = plan.steps.iter();
        for body in plan.commands(actor, self.wall_ms()) {
            let count = match &body {
                Body::DeleteImages(batch) => batch.steps.len(),
                _ => 1,
            };
            let outcome = self.inner.writes.write(body, Budget::default()).await?;
            match outcome.result {
                Some(Outcome::Done(_)) => {}
                Some(Outcome::Refused(refused)) => return Ok(Err(refused)),
                _ => return Err(Error::OutcomeUnknown),
            }
            let done = steps.by_ref().take(count);
            done.for_each(|step| on_deleted(step, outcome.index));
        }
        Ok(Ok(()))
    }
}

/// Local resources and peer request handlers.
impl Metadata {
    /// Returns the tree of unreplicated data, such as local blob links and upload sessions.
    pub fn local(&self) -> Tree {
        self.inner.local.clone()
    }

    /// Returns the underlying store, so that the node can close it after all other users are gone.
    pub fn store(&self) -> Kv {
        self.inner.node.kv.clone()
    }

    /// Makes earlier writes to the [`local`](Self::local) tree durable. Fails if the metadata
    /// volume is stalled.
    pub async fn sync(&self) -> io::Result<()> {
        let node = &self.inner.node;
        node.volume.guard(node.kv.sync()).await?
    }

    /// Returns the stall detector of the volume that holds the metadata.
    pub(crate) fn metadata_volume(&self) -> &Volume {
        &self.inner.node.volume
    }

    /// Returns this node's ID, region, cluster and boot number (how often it has started).
    pub fn identity(&self) -> &Identity {
        &self.inner.node.identity
    }

    /// Returns the client for calls to other nodes.
    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.node.peers
    }

    /// Returns what this node has found out about its own health.
    pub(crate) fn findings(&self) -> &Findings {
        &self.inner.findings
    }

    /// Returns the Unix time in milliseconds that the regions agree on. Credential expiry is
    /// checked against this clock.
    pub fn wall_ms(&self) -> u64 {
        self.inner.node.peers.wall_ms()
    }

    /// Returns the state of this node's background jobs.
    pub(crate) fn job_records(&self) -> &JobRecords {
        &self.inner.node.metrics.jobs
    }

    /// Returns the metrics of the vulnerability scanners.
    pub(crate) fn scanner_metrics(&self) -> &ScannerMetrics {
        &self.inner.node.metrics.scanners
    }

    /// Continues the search for lost blobs by at most `max_pages` pages. May block.
    pub(crate) fn lost_blobs(&self, max_pages: usize) -> io::Result<LostBlobs> {
        let known = || self.inner.lost_blobs.locked();
        let search = known().clone();
        let found = search.refresh(&self.view(), max_pages)?;
        known().clone_from(&found);
        Ok(found)
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.inner.node.metrics
    }

    /// Returns the handler of other nodes' Raft RPCs.
    pub(crate) fn raft_server(&self) -> &RaftServer {
        &self.inner.raft_server
    }

    /// Returns the handler of incoming snapshots.
    pub(crate) fn snapshot_server(&self) -> &Arc<SnapshotServer> {
        &self.inner.snapshot_server
    }

    /// Returns the handler of lease and read index requests.
    pub(crate) fn leader_role(&self) -> &Leader {
        &self.inner.leader_role
    }

    /// Returns the handler of forwarded proposals.
    pub(crate) fn proposer(&self) -> &Proposer {
        &self.inner.proposer
    }

    pub(crate) fn arbiter(&self) -> &Arbiter {
        &self.inner.arbiter
    }

    /// Returns the handler of join requests.
    pub(crate) fn admission(&self) -> &Arc<Admission> {
        &self.inner.admission
    }
}
