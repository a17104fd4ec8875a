//! Tests when a follower campaigns and grants a pre-vote, on a paused clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::consensus::handle::Metadata;
use crate::consensus::lease::inherited::VOTE_HOLD;
use crate::consensus::membership::identity;
use crate::consensus::raft::timing::Profile;
use crate::consensus::raft::types::{Membership, membership_to_pb};
use crate::consensus::start::Parts;
use crate::consensus::start::tests::stop;
use crate::db::kv::store::Kv;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{Node, Role};
use crate::net::peers::{Connector, Peers};
use crate::util::clock::Clock;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

const LEADER: pb::Vote = pb::Vote {
    term: 5,
    node: 1,
    committed: true,
};
const CANDIDATE: u64 = 2;
const TOLERANCE: Duration = Duration::from_millis(20);

/// A follower of [`LEADER`] that cannot reach any peer.
struct Follower {
    metadata: Metadata,
    tasks: Tasks,
    _dir: TempDir,
}

impl Follower {
    /// Without `other_voters`, the node wins every campaign, so its term shows when one started.
    async fn start(profile: Profile, other_voters: &[u64]) -> Follower {
        let (dir, tasks, kv) = (tempfile::tempdir().unwrap(), Tasks::new(), Kv::memory());
        let region = Some("r1".parse().unwrap());
        let identity = identity::load_or_create(&kv, region, Role::Voter, "r1:1".to_owned());
        let identity = identity.await.unwrap();
        let mut voters = BTreeSet::from([identity.node().0]);
        voters.extend(other_voters);
        let connector = Connector(Arc::new(|_| Box::pin(std::future::pending())));
        let parts = Parts {
            snapshots: dir.path().to_owned(),
            snapshot_rate: 0,
            peers: Peers::new(identity.clone(), connector, None, None, &tasks).unwrap(),
            kv,
            identity,
            clock: Clock::simulated(),
            timing: profile.timing(),
            metrics: Metrics::new(),
            tasks: tasks.clone(),
            tuning: Default::default(),
            keyring: Default::default(),
            arbiter: None,
        };
        let metadata = Metadata::open_and_start(parts).await.unwrap();
        let member = Node {
            region: "r1".parse().unwrap(),
            peer: "r1:1".to_owned(),
            role: Role::Voter,
        };
        let nodes = BTreeMap::from_iter(voters.iter().map(|id| (*id, member.clone())));
        let membership = membership_to_pb(&Membership::new(vec![voters], nodes).unwrap());
        let follower = Follower {
            metadata,
            tasks,
            _dir: dir,
        };
        let entry = pb::Entry {
            id: Some(pb::LogId::default()),
            payload: Some(pb::entry::Payload::Membership(membership)),
        };
        follower.append(vec![entry]).await;
        follower
    }

    async fn append(&self, entries: Vec<pb::Entry>) {
        let request = peer::AppendRequest {
            vote: Some(LEADER),
            entries,
            ..peer::AppendRequest::default()
        };
        let server = self.metadata.raft_server();
        server.serve_append(request).await.unwrap();
    }

    /// Receives every heartbeat on time for `duration`.
    async fn hear_leader(&self, profile: Profile, duration: Duration) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            sleep(profile.timing().heartbeat).await;
            self.append(Vec::new()).await;
        }
    }

    async fn grants_pre_vote(&self) -> bool {
        let request = peer::VoteRequest {
            vote: Some(pb::Vote {
                term: LEADER.term + 1,
                node: CANDIDATE,
                committed: false,
            }),
            last_log: Some(pb::LogId::default()),
            ..peer::VoteRequest::default()
        };
        let server = self.metadata.raft_server();
        server.serve_vote(request, true).await.unwrap().granted
    }

    fn has_campaigned(&self) -> bool {
        self.metadata.inner.node.raft_metrics().current_term > LEADER.term
    }

    async fn stop(self) {
        stop(self.metadata, &self.tasks).await;
    }
}

#[tokio::test(start_paused = true)]
async fn campaigns_when_the_lease_and_the_vote_hold_have_ended() {
    for profile in [Profile::Local, Profile::Continental, Profile::Global] {
        let max_silence = profile.timing().election_max.max(VOTE_HOLD);
        let follower = Follower::start(profile, &[]).await;
        follower.hear_leader(profile, max_silence * 3).await;
        sleep(max_silence - TOLERANCE).await;
        assert!(!follower.has_campaigned(), "{profile}");
        sleep(TOLERANCE * 2).await;
        assert!(follower.has_campaigned(), "{profile}");
        follower.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_been_late_gets_the_whole_timeout_for_a_minute() {
    let profile = Profile::Global;
    let max_silence = profile.timing().election_max;
    for (punctual_seconds, is_early) in [(0, false), (50, false), (61, true)] {
        let follower = Follower::start(profile, &[]).await;
        for _ in 0..3 {
            sleep(max_silence - TOLERANCE).await;
            assert!(!follower.has_campaigned());
            follower.append(Vec::new()).await;
        }
        let punctual = Duration::from_secs(punctual_seconds);
        follower.hear_leader(profile, punctual).await;
        sleep(max_silence + TOLERANCE).await;
        assert_eq!(follower.has_campaigned(), is_early, "{punctual_seconds}");
        sleep(max_silence * 2).await;
        assert!(follower.has_campaigned(), "{punctual_seconds}");
        follower.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn does_not_campaign_while_elections_are_off() {
    let follower = Follower::start(Profile::Global, &[]).await;
    let raft = &follower.metadata.inner.node.raft;
    raft.runtime_config().elect(false);
    sleep(Profile::Global.timing().election_max * 3).await;
    assert!(!follower.has_campaigned());
    follower.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_early_pre_vote_is_granted_when_the_lease_ends() {
    let follower = Follower::start(Profile::Global, &[LEADER.node, CANDIDATE]).await;
    let contact_at = Instant::now();
    sleep(VOTE_HOLD - TOLERANCE).await;
    assert!(follower.grants_pre_vote().await);
    let lease = Profile::Global.timing().election_max;
    assert!((lease..lease + TOLERANCE).contains(&contact_at.elapsed()));
    follower.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_pre_vote_is_refused_if_the_leader_returns() {
    let follower = Follower::start(Profile::Global, &[LEADER.node, CANDIDATE]).await;
    sleep(VOTE_HOLD + TOLERANCE).await;
    let heartbeat = async {
        sleep(TOLERANCE).await;
        follower.append(Vec::new()).await;
    };
    let (is_granted, ()) = tokio::join!(follower.grants_pre_vote(), heartbeat);
    assert!(!is_granted);
    follower.stop().await;
}
