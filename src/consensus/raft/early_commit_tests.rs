//! Tests when the leader offers entries, when a follower commits them, and that reads cover them
//! (A28).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::RaftState;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::consensus::leader::leadership::Leader;
use crate::consensus::lease::votes::ReceivedVotes;
use crate::consensus::raft::core_state::inspect;
use crate::consensus::raft::early_commit::Offers;
use crate::consensus::raft::types::{Membership, TypeConfig, log_id_from_pb, membership_to_pb};
use crate::consensus::start::tests::{start, stop};
use crate::db::kv::store::Kv;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::commit_index_response::Result as Answer;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::entry::Payload;
use crate::model::topology::{Node, Role};
use crate::util::tasks::Tasks;

const LEADER: u64 = 1;
const ROUND_TRIP: Duration = Duration::from_millis(160);

fn id(term: u64, index: u64) -> pb::LogId {
    let node = LEADER;
    pb::LogId { term, node, index }
}

#[tokio::test(start_paused = true)]
async fn leader_offers_only_synced_entries() {
    let entry = |index| log_id_from_pb(&id(2, index));
    let synced = watch::Sender::new(Some(entry(6)));
    let offers = Offers::new(synced.subscribe());
    let started_at = Instant::now();
    offers.set_voter_count(5);
    assert!(!offers.offer(entry(6), ROUND_TRIP).await);
    assert!(!offers.offer(entry(7), ROUND_TRIP).await);
    offers.set_voter_count(3);
    assert!(!offers.offer(entry(7), Duration::from_millis(1)).await);
    assert!(started_at.elapsed().is_zero());

    assert!(!offers.offer(entry(7), ROUND_TRIP).await, "the sync hangs");
    assert!(started_at.elapsed() < ROUND_TRIP / 2);
    assert_eq!(offers.last_index(2), 0);

    let sync = async {
        tokio::time::sleep(ROUND_TRIP / 8).await;
        synced.send_replace(Some(entry(8)));
    };
    let (is_offered, ()) = tokio::join!(offers.offer(entry(7), ROUND_TRIP), sync);
    assert!(is_offered);
    assert!(offers.offer(entry(5), ROUND_TRIP).await);
    assert_eq!((offers.last_index(2), offers.last_index(3)), (7, 0));
}

#[tokio::test]
async fn read_index_covers_offered_entries() {
    const OFFERED: u64 = 1000;
    let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
    let metadata = start(Kv::memory(), dir.path(), &tasks).await;
    metadata.bootstrap().await.unwrap();
    // A single voter commits every entry that it syncs, so the offered entries are made up.
    let synced = watch::Sender::new(None);
    let offers = Arc::new(Offers::new(synced.subscribe()));
    offers.set_voter_count(3);
    let votes = Arc::new(ReceivedVotes::new(metadata.inner.node.clock));
    let leader = Leader::new(metadata.inner.node.clone(), offers.clone(), votes);
    let (own_id, term) = (metadata.inner.node.id(), leader.leadership().unwrap().term);
    for (offered_in, lease, is_covered) in [
        (term - 1, false, false),
        (term, false, true),
        (term, true, false),
    ] {
        let entry = log_id_from_pb(&id(offered_in, OFFERED));
        synced.send_replace(Some(entry));
        assert!(offers.offer(entry, Duration::ZERO).await);
        let request = peer::CommitIndexRequest {
            lease,
            ..peer::CommitIndexRequest::default()
        };
        let response = leader.serve_commit_index(own_id, request).await;
        let Some(Answer::Index(index)) = response.result else {
            panic!("the leader returned no index: {response:?}");
        };
        assert_eq!(index >= OFFERED, is_covered, "{offered_in} {lease}");
    }
    stop(metadata, &tasks).await;
}

/// Starts a follower in a cluster of `voters`, and returns its commit index after each of four
/// appends from the leader of term 2. The leader reports only the first entry as committed.
async fn commit_indexes(voters: u64) -> Vec<Option<u64>> {
    let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
    let metadata = start(Kv::memory(), dir.path(), &tasks).await;
    let ids: BTreeSet<u64> = (LEADER..voters)
        .chain([metadata.identity().node().0])
        .collect();
    let member = Node {
        region: "r1".parse().unwrap(),
        peer: "127.0.0.1:0".to_owned(),
        role: Role::Voter,
    };
    let nodes: BTreeMap<u64, Node> = ids.iter().map(|id| (*id, member.clone())).collect();
    let membership = membership_to_pb(&Membership::new(vec![ids], nodes).unwrap());
    let appends = [
        // The entries of term 1 are from an earlier leader.
        (id(1, 0), Payload::Membership(membership), true),
        (id(1, 1), Payload::Blank(pb::Blank {}), true),
        // The leader has not synced the entry.
        (id(2, 2), Payload::Blank(pb::Blank {}), false),
        (id(2, 3), Payload::Blank(pb::Blank {}), true),
    ];
    let (mut previous, mut indexes) = (None, Vec::new());
    for (entry, payload, is_synced) in appends {
        let request = peer::AppendRequest {
            vote: Some(pb::Vote {
                term: 2,
                node: LEADER,
                committed: true,
            }),
            previous,
            entries: vec![pb::Entry {
                id: Some(entry),
                payload: Some(payload),
            }],
            committed: previous.and(Some(id(1, 0))),
            acknowledged: 0,
            is_synced,
        };
        metadata.raft_server().serve_append(request).await.unwrap();
        previous = Some(entry);
        let index = |state: &RaftState<TypeConfig>| state.local_committed().map(|id| id.index);
        indexes.push(inspect(&metadata.inner.node.raft, index).await.unwrap());
    }
    stop(metadata, &tasks).await;
    indexes
}

#[tokio::test]
async fn follower_commits_offered_entry_only_with_quorum() {
    assert_eq!(commit_indexes(3).await, [None, Some(0), Some(0), Some(3)]);
    assert_eq!(commit_indexes(4).await, [None, Some(0), Some(0), Some(0)]);
}
