//! Tests which vote requests override the lease of the leader that a follower supports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::consensus::raft::types::{Membership, membership_to_pb};
use crate::consensus::start::tests::{start_with_election_timeout, stop};
use crate::db::kv::store::Kv;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{Node, Role};
use crate::util::tasks::Tasks;

const LEADER: pb::Vote = vote(5, 1, true);
const CANDIDATE: u64 = 2;

const fn vote(term: u64, node: u64, committed: bool) -> pb::Vote {
    pb::Vote {
        term,
        node,
        committed,
    }
}

/// Returns whether a follower of [`LEADER`] grants its vote for a leadership transfer in `term`.
async fn grants_transfer(term: u64, from: Option<pb::Vote>) -> bool {
    let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
    // The leader's lease outlasts the test.
    let lease = Duration::from_secs(600);
    let metadata = start_with_election_timeout(Kv::memory(), dir.path(), &tasks, lease).await;
    let ids = BTreeSet::from([LEADER.node, CANDIDATE, metadata.identity().node().0]);
    let member = Node {
        region: "r1".parse().unwrap(),
        peer: "127.0.0.1:0".to_owned(),
        role: Role::Voter,
    };
    let nodes: BTreeMap<u64, Node> = ids.iter().map(|id| (*id, member.clone())).collect();
    let membership = membership_to_pb(&Membership::new(vec![ids], nodes).unwrap());
    let id = Some(pb::LogId::default());
    let append = peer::AppendRequest {
        vote: Some(LEADER),
        entries: vec![pb::Entry {
            id,
            payload: Some(pb::entry::Payload::Membership(membership)),
        }],
        ..peer::AppendRequest::default()
    };
    let server = metadata.raft_server();
    server.serve_append(append).await.unwrap();
    let request = peer::VoteRequest {
        vote: Some(vote(term, CANDIDATE, false)),
        last_log: id,
        leadership_transfer: true,
        transfer_from: from,
    };
    let response = server.serve_vote(request, false).await.unwrap();
    stop(metadata, &tasks).await;
    response.granted
}

#[tokio::test]
async fn transfer_overrides_only_the_lease_of_the_authorizing_leader() {
    assert!(grants_transfer(6, Some(LEADER)).await);
    assert!(!grants_transfer(6, Some(vote(5, 0, true))).await);
    assert!(!grants_transfer(6, None).await);
}
