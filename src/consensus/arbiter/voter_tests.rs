//! Tests the arbiter's votes, claims and releases on a real openraft node, with a paused clock. The
//! other voter is unreachable, and the tests supply its messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2;
use openraft::raft::AppendEntriesRequest;
use openraft::{ChangeMembers, RaftNetworkFactory};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::consensus::arbiter::acknowledgments::{Acknowledgments, Tenure};
use crate::consensus::arbiter::member::{ARBITER, to_member, with_removal};
use crate::consensus::arbiter::object;
use crate::consensus::arbiter::object::Problem;
use crate::consensus::arbiter::record::Record;
use crate::consensus::arbiter::test_store::{Behavior, MemoryStore};
use crate::consensus::arbiter::voter::Arbiter;
use crate::consensus::handle::Metadata;
use crate::consensus::lease::inherited::VOTE_HOLD;
use crate::consensus::lease::votes::ReceivedVotes;
use crate::consensus::membership::identity;
use crate::consensus::raft::arbiter_link::ArbiterLink;
use crate::consensus::raft::network::{Link, Network};
use crate::consensus::raft::timing::Timing;
use crate::consensus::raft::types::{
    LeaderId, LogId, SnapshotOf, TypeConfig, Vote, entry_from_pb, log_id_to_pb, vote_to_pb,
};
use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::start::Parts;
use crate::consensus::start::tests::stop;
use crate::db::kv::store::Kv;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{Node, NodeId, Role};
use crate::net::peers::{Connector, Peers};
use crate::util::budget::Budget;
use crate::util::clock::Clock;
use crate::util::conditional_store::WriteError;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

const OBJECT: u64 = 7;
const PARTNER: NodeId = NodeId(1);
const REPLY_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than the arbiter takes to vote, and shorter than [`VOTE_HOLD`].
const ELECTION_TIME: Duration = Duration::from_secs(1);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// What the other voter replies during a release.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replies {
    Current,
    /// They lack the last entry.
    Lagging,
    /// Their request was sent before the release.
    Old,
}

struct Fixture {
    metadata: Metadata,
    store: Arc<MemoryStore>,
    tasks: Tasks,
    dir: TempDir,
    /// The node's first leadership.
    tenure: Tenure,
}

fn elected(leader_id: LeaderId) -> Vote {
    Vote {
        leader_id,
        committed: true,
    }
}

async fn change_voters(metadata: &Metadata, change: ChangeMembers<u64, Node>) {
    let _guard = metadata.inner.admission.change_lock.lock().await;
    let changed = metadata.inner.node.raft.change_membership(change, false);
    timeout(CHANGE_TIMEOUT, changed).await.unwrap().unwrap();
}

impl Fixture {
    /// Starts a leader that is alone. No election starts unless the test calls it.
    async fn start() -> Fixture {
        let (dir, tasks, kv) = (tempfile::tempdir().unwrap(), Tasks::new(), Kv::memory());
        let store = Arc::new(MemoryStore::default());
        let record = Record::new(OBJECT);
        object::write(&*store, &record, None).await.unwrap();
        let region = Some("r1".parse().unwrap());
        let identity = identity::load_or_create(&kv, region, Role::Voter, "r1:1".to_owned());
        let identity = identity.await.unwrap();
        let connector = Connector(Arc::new(|_| Box::pin(std::future::pending())));
        let parts = Parts {
            snapshots: dir.path().to_owned(),
            snapshot_rate: 0,
            peers: Peers::new(identity.clone(), connector, None, None, &tasks).unwrap(),
            kv,
            identity,
            clock: Clock::simulated(),
            timing: Timing {
                heartbeat: Duration::from_millis(100),
                election_min: Duration::from_secs(600),
                election_max: Duration::from_secs(1200),
            },
            metrics: Metrics::new(),
            tasks: tasks.clone(),
            tuning: Default::default(),
            keyring: Default::default(),
            arbiter: Some(store.clone()),
        };
        let metadata = Metadata::open_and_start(parts).await.unwrap();
        metadata.bootstrap().await.unwrap();
        let partner = Node {
            region: "r2".parse().unwrap(),
            peer: "r2:1".to_owned(),
            role: Role::Voter,
        };
        // The node must claim the arbiter to commit this change.
        let voters = BTreeMap::from([(PARTNER.0, partner), (ARBITER, to_member(OBJECT))]);
        change_voters(&metadata, ChangeMembers::AddVoters(voters)).await;
        let tenure = metadata.arbiter().leading().await.unwrap().tenure;
        let node = Fixture {
            metadata,
            store,
            tasks,
            dir,
            tenure,
        };
        assert!(node.is_alone());
        node
    }

    async fn stop(self) {
        stop(self.metadata, &self.tasks).await;
    }

    fn arbiter(&self) -> &Arbiter {
        self.metadata.arbiter()
    }

    fn id(&self) -> NodeId {
        self.metadata.identity().node()
    }

    fn is_alone(&self) -> bool {
        self.arbiter().acknowledgments.is_alone(self.tenure)
    }

    async fn record(&self) -> Record {
        object::read(&*self.store, OBJECT).await.unwrap().0
    }

    async fn set_record(&self, record: &Record) {
        let (_, version) = object::read(&*self.store, OBJECT).await.unwrap();
        let written = object::write(&*self.store, record, Some(version));
        written.await.unwrap();
    }

    /// Returns the other voter, as the leader of the next term.
    fn successor(&self) -> LeaderId {
        LeaderId {
            term: self.tenure.leader.term + 1,
            node_id: PARTNER.0,
        }
    }

    /// Accepts a heartbeat of [`Self::successor`].
    async fn follow(&self) {
        let heartbeat = peer::AppendRequest {
            vote: Some(vote_to_pb(&elected(self.successor()))),
            ..peer::AppendRequest::default()
        };
        let server = self.metadata.raft_server();
        server.serve_append(heartbeat).await.unwrap();
    }

    /// Campaigns without a pre-vote, as after a leadership transfer. Returns whether the node won.
    async fn wins_election(&self) -> bool {
        let raft = &self.metadata.inner.node.raft;
        raft.trigger().elect(false).await.unwrap();
        sleep(ELECTION_TIME).await;
        self.arbiter().leading().await.is_some()
    }

    async fn passes_pre_vote(&self) -> bool {
        let candidate = LeaderId {
            term: self.metadata.status().term + 2,
            node_id: self.id().0,
        };
        self.arbiter().pre_vote(candidate).await
    }

    /// Tries to release the arbiter, and checks that the node is not alone meanwhile.
    async fn release(&self, replies: Replies) -> Result<bool, Problem> {
        let arbiter = self.arbiter();
        let leader = self.tenure.leader;
        let started_at = Instant::now();
        let first_end = arbiter.leading().await.unwrap().last_entry.unwrap();
        let mut release = std::pin::pin!(arbiter.release());
        loop {
            if let Ok(result) = timeout(REPLY_INTERVAL, release.as_mut()).await {
                return result;
            }
            assert!(!self.is_alone(), "the node is alone during a release");
            let end = arbiter.leading().await.unwrap().last_entry;
            let (sent_at, matched) = match replies {
                Replies::Current => (Instant::now(), end),
                Replies::Lagging => (
                    Instant::now(),
                    Some(LogId::new(leader, first_end.index - 1)),
                ),
                Replies::Old => (started_at, end),
            };
            let acknowledgments = &arbiter.acknowledgments;
            acknowledgments.record_reply(leader, PARTNER, sent_at, matched);
        }
    }

    /// Returns openraft's connection to an arbiter that has synced `synced`, and is not alone.
    async fn link(&self, synced: &watch::Sender<Option<LogId>>) -> (Link, Arc<Acknowledgments>) {
        let node = &self.metadata.inner.node;
        let acknowledgments = Acknowledgments::new(Clock::simulated(), synced.subscribe());
        let acknowledgments = Arc::new(acknowledgments);
        let mut network = Network::new(
            node.peers.clone(),
            self.metadata.inner.snapshot_sender.clone(),
            node.log.clone(),
            node.state.clone(),
            ArbiterLink {
                acknowledgments: acknowledgments.clone(),
                arbiter: Arc::default(),
            },
            Arc::new(ReceivedVotes::new(node.clock)),
        );
        let link = network.new_client(ARBITER, &to_member(OBJECT)).await;
        (link, acknowledgments)
    }
}

#[tokio::test(start_paused = true)]
async fn no_response_covers_an_unsynced_entry() {
    let node = Fixture::start().await;
    let id = |index| LogId::new(node.tenure.leader, index);
    let synced = watch::Sender::new(Some(id(5)));
    let (mut link, acknowledgments) = node.link(&synced).await;
    acknowledgments.begin_alone(node.tenure, Duration::ZERO);
    for (previous, last) in [(4, 5), (5, 5), (5, 6), (6, 6)] {
        let entries = (previous + 1..=last).map(|index| pb::Entry {
            id: Some(log_id_to_pb(&id(index))),
            payload: Some(pb::entry::Payload::Blank(pb::Blank {})),
        });
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: elected(node.tenure.leader),
            prev_log_id: Some(id(previous)),
            entries: entries.map(|entry| entry_from_pb(entry).unwrap()).collect(),
            leader_commit: None,
        };
        let response = link.append_entries(request, RPCOption::new(ELECTION_TIME));
        assert_eq!(response.await.is_ok(), last == 5, "{previous} to {last}");
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn snapshots_and_heartbeats_fail_unless_the_leader_is_alone() {
    let node = Fixture::start().await;
    let synced = watch::Sender::new(None);
    let (mut link, acknowledgments) = node.link(&synced).await;
    let vote = elected(node.tenure.leader);
    let option = || RPCOption::new(ELECTION_TIME);
    for is_alone in [false, true] {
        if is_alone {
            acknowledgments.begin_alone(node.tenure, Duration::ZERO);
        }
        let snapshot = SnapshotOf {
            meta: Default::default(),
            snapshot: SnapshotFile::named(node.dir.path(), "unread"),
        };
        let response = link.full_snapshot(vote, snapshot, std::future::pending(), option());
        assert_eq!(response.await.is_ok(), is_alone);
        let heartbeat = AppendEntriesRequest::<TypeConfig> {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let response = link.append_entries(heartbeat, option());
        assert_eq!(response.await.is_ok(), is_alone);
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_candidate_waits_for_its_own_vote_hold() {
    let node = Fixture::start().await;
    node.follow().await;
    assert!(!node.passes_pre_vote().await);
    assert!(!node.wins_election().await);
    assert!(!node.record().await.supersedes(node.tenure.leader));

    sleep(VOTE_HOLD).await;
    assert!(node.passes_pre_vote().await);
    assert!(node.wins_election().await);
    assert!(node.record().await.supersedes(node.successor()));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_candidate_loses_until_the_holder_releases_the_arbiter() {
    let node = Fixture::start().await;
    node.follow().await;
    sleep(VOTE_HOLD).await;
    let held = node.record().await.held_by(node.successor(), None);
    node.set_record(&held).await;
    assert!(!node.passes_pre_vote().await);
    assert!(!node.wins_election().await);
    assert_eq!(node.record().await, held);

    let released = held.released_by(node.successor(), None);
    node.set_record(&released).await;
    assert!(node.wins_election().await);
    assert_eq!(node.record().await.holder(), Some(node.id()));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn writes_fail_immediately_once_a_refusal_has_outlasted_a_failover() {
    // Longer than the interval of the reads of the object.
    const NOTICE_TIME: Duration = Duration::from_secs(10);
    let node = Fixture::start().await;
    node.follow().await;
    sleep(VOTE_HOLD).await;
    let held = node.record().await.held_by(node.successor(), None);
    node.set_record(&held).await;
    sleep(NOTICE_TIME).await;
    assert!(node.metadata.failover_obstacle().is_some());
    assert!(node.metadata.check_failover().is_ok());

    let election_timeout = node.metadata.inner.node.raft.config().election_timeout_max;
    tokio::time::advance(2 * Duration::from_millis(election_timeout)).await;
    sleep(NOTICE_TIME).await;
    let budget = Budget::default();
    let probe = pb::command::Body::Probe(pb::Probe {});
    let error = node.metadata.commit(probe, budget).await.unwrap_err();
    assert!(error.to_string().contains("holds the arbiter"), "{error}");
    assert!(!budget.is_spent());

    node.set_record(&held.released_by(node.successor(), None))
        .await;
    sleep(NOTICE_TIME).await;
    assert!(node.metadata.check_failover().is_ok());
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_stops_being_alone_before_it_releases() {
    let node = Fixture::start().await;
    assert_eq!(node.release(Replies::Current).await, Ok(true));
    assert!(!node.is_alone());
    assert_eq!(node.record().await.holder(), None);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_release_needs_a_fresh_reply_with_the_whole_log() {
    for replies in [Replies::Lagging, Replies::Old] {
        let node = Fixture::start().await;
        assert_eq!(node.release(replies).await, Ok(false));
        assert_eq!(node.record().await.holder(), Some(node.id()));
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_is_not_alone_after_a_write_with_an_unknown_outcome() {
    let node = Fixture::start().await;
    node.store.set_behavior(Behavior::LosesWriteResponses);
    assert!(node.release(Replies::Current).await.is_err());
    assert!(!node.is_alone());
    assert_eq!(node.record().await.holder(), None);

    assert!(node.arbiter().claim().await.is_err());
    assert!(!node.is_alone());
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_delayed_release_cannot_undo_a_later_claim() {
    let node = Fixture::start().await;
    // The next claim then differs from this one only in its counter.
    assert_eq!(node.arbiter().claim().await, Ok(true));
    node.store.set_behavior(Behavior::DelaysWrites);
    assert!(node.release(Replies::Current).await.is_err());
    assert!(!node.is_alone());

    node.store.set_behavior(Behavior::Works);
    assert_eq!(node.arbiter().claim().await, Ok(true));
    let late = node.store.deliver_delayed_write();
    assert!(matches!(late, Err(WriteError::Conflict)), "{late:?}");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_superseded_leader_neither_claims_nor_releases() {
    let node = Fixture::start().await;
    let held = node.record().await.held_by(node.successor(), None);
    node.set_record(&held).await;
    assert_eq!(node.arbiter().claim().await, Ok(false));
    assert!(!node.is_alone());
    assert_eq!(node.release(Replies::Current).await, Ok(false));
    assert_eq!(node.record().await, held);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rolled_back_object_grants_nothing() {
    let node = Fixture::start().await;
    node.set_record(&Record::new(OBJECT)).await;
    let claimed = node.arbiter().claim().await;
    assert!(matches!(claimed, Err(Problem::Damaged(_))), "{claimed:?}");
    assert!(!node.is_alone());

    node.follow().await;
    sleep(VOTE_HOLD).await;
    assert!(!node.wins_election().await);
    assert_eq!(node.record().await, Record::new(OBJECT));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removing_the_lost_voter_also_removes_the_arbiter() {
    let node = Fixture::start().await;
    let removal = ChangeMembers::RemoveVoters(BTreeSet::from([PARTNER.0]));
    change_voters(&node.metadata, with_removal(removal)).await;
    // Metrics are published after the response.
    sleep(REPLY_INTERVAL).await;
    let status = node.metadata.status();
    assert_eq!(status.voters, [node.id()]);
    assert!(!status.has_arbiter);
    node.stop().await;
}
