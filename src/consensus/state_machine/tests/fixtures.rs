//! Stores and log entries for the tests of the state machine.

use std::ops::Bound;
use std::path::Path;

use bytes::Bytes;
use openraft::storage::RaftStateMachine;
use openraft::{RaftSnapshotBuilder, StorageHelper};

use crate::consensus::open::open_store;
use crate::consensus::raft::log_store::LogStore;
use crate::consensus::raft::types::SnapshotOf;
use crate::consensus::state_machine::machine::StateMachine;
use crate::db::kv::error::OpenError;
use crate::db::kv::store::Kv;
use crate::model::proto::state::v1 as pb;
use crate::util::telemetry::Metrics;

pub(super) fn open_stores(kv: &Kv, dir: &Path) -> (LogStore, StateMachine) {
    let log = LogStore::open(kv).unwrap();
    let machine = StateMachine::open(kv, &dir.join("snapshots"), Metrics::new()).unwrap();
    (log, machine)
}

/// Returns an empty in-memory state machine and the directory of its snapshots.
pub(super) fn new_machine() -> (tempfile::TempDir, StateMachine) {
    let dir = tempfile::tempdir().unwrap();
    let (_, machine) = open_stores(&Kv::memory(), dir.path());
    (dir, machine)
}

pub(super) fn membership(index: u64) -> pb::Entry {
    let node = pb::Node {
        region: "r1".to_owned(),
        peer: "p".to_owned(),
        role: pb::Role::Voter.into(),
    };
    let membership = pb::Membership {
        configs: vec![pb::VoterSet {
            nodes: vec![1],
            arbiter: 0,
        }],
        nodes: [(1, node)].into(),
    };
    entry(index, pb::entry::Payload::Membership(membership))
}

pub(super) fn entry(index: u64, payload: pb::entry::Payload) -> pb::Entry {
    pb::Entry {
        id: Some(pb::LogId {
            term: 1,
            node: 1,
            index,
        }),
        payload: Some(payload),
    }
}

/// Builds the entry at `index` of a log that starts with a membership and continues with pushes.
pub(super) fn entry_at(index: u64) -> pb::Entry {
    match index {
        0 => membership(0),
        _ => manifest_entry(index, u8::try_from(index).unwrap(), false),
    }
}

/// Builds an entry that pushes or deletes manifest `n`, which adds, changes or removes keys.
pub(super) fn manifest_entry(index: u64, n: u8, is_delete: bool) -> pb::Entry {
    let digest =
        crate::model::oci::Digest::of(crate::model::oci::Algorithm::Sha256, &[n]).to_string();
    let body = if is_delete {
        pb::command::Body::DeleteManifest(pb::DeleteManifest {
            repository: "a".into(),
            digest,
            ..Default::default()
        })
    } else {
        let bytes = Bytes::from(vec![n; usize::from(n) * 40]);
        let tags = vec![format!("t{}", n % 5)];
        pb::command::Body::PutManifest(pb::PutManifest {
            repository: "a".into(),
            digest,
            bytes,
            tags,
            ..Default::default()
        })
    };
    let request = Some(pb::RequestId {
        node: 1,
        boot: 0,
        seq: index,
    });
    let command = pb::Command {
        version: 1,
        request,
        settled: index,
        body: Some(body),
        ..Default::default()
    };
    entry(index, pb::entry::Payload::Command(command))
}

/// Returns every key-value pair of the state.
pub(super) fn bytes(machine: &StateMachine) -> Vec<(Bytes, Bytes)> {
    machine
        .store
        .tree()
        .page(Bound::Unbounded, Bound::Unbounded, usize::MAX)
        .unwrap()
}

pub(super) async fn take_snapshot(machine: &mut StateMachine) -> SnapshotOf {
    let mut builder = machine.get_snapshot_builder().await;
    builder.build_snapshot().await.unwrap()
}

/// Opens the store as a starting node does, once the previous instance has released it.
pub(super) async fn start(store: &Path) -> (Kv, LogStore, StateMachine) {
    let kv = loop {
        match open_store(store, 16) {
            // sled's threads may still be running.
            Err(OpenError::Busy { .. }) => tokio::task::yield_now().await,
            opened => break opened.unwrap(),
        }
    };
    let (mut log, mut machine) = open_stores(&kv, store);
    let mut helper = StorageHelper::new(&mut log, &mut machine).with_id(1);
    helper.get_initial_state().await.unwrap();
    (kv, log, machine)
}

/// Closes the store as a stopping node does.
pub(super) async fn stop(kv: Kv, log: LogStore, machine: StateMachine) {
    log.flush_committed().unwrap();
    machine.store.seal().unwrap();
    drop((log, machine));
    kv.close().await.unwrap();
}

pub(super) fn apply_range(machine: &StateMachine, indexes: std::ops::Range<u64>) {
    let entries: Vec<pb::Entry> = indexes.map(entry_at).collect();
    machine.apply_group(&entries).unwrap();
}

/// Returns the state after the first `count` entries.
pub(super) fn state_after(count: u64) -> Vec<(Bytes, Bytes)> {
    let (_dir, machine) = new_machine();
    apply_range(&machine, 0..count);
    bytes(&machine)
}
