//! Runs openraft's storage suite on the sled and in-memory engines, and tests how entries are applied.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::fixtures::{entry, manifest_entry, membership, open_stores};
use crate::consensus::raft::log_store::LogStore;
use crate::consensus::raft::types::{TypeConfig, entry_from_pb, entry_to_pb};
use crate::consensus::state_machine::machine::StateMachine;
use crate::db::kv::store::Kv;
use crate::model::proto::state::v1 as pb;
use crate::state::machine::applied::state_hash;
use crate::util::telemetry::Metrics;

struct OnMemory;

struct OnSled;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for OnMemory {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let (log, machine) = open_stores(&Kv::memory(), dir.path());
        Ok((dir, log, machine))
    }
}

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for OnSled {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let kv = Kv::open_sled(&dir.path().join("store"), 16).unwrap();
        let (log, machine) = open_stores(&kv, dir.path());
        Ok((dir, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn passes_openraft_suite_in_memory() {
    Suite::test_all(OnMemory).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn passes_openraft_suite_on_sled() {
    Suite::test_all(OnSled).await.unwrap();
}

#[test]
fn entries_round_trip_through_protobuf() {
    for entry in [
        membership(3),
        manifest_entry(4, 5, true),
        entry(5, pb::entry::Payload::Blank(pb::Blank {})),
    ] {
        assert_eq!(entry_to_pb(&entry_from_pb(entry.clone()).unwrap()), entry);
    }
    assert!(entry_from_pb(pb::Entry::default()).is_err());
}

#[test]
fn halts_within_a_group_and_keeps_the_earlier_entries() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut halting, expected] = dirs.each_ref().map(|dir| {
        let kv = crate::consensus::open_store(dir.path(), 1).unwrap();
        StateMachine::open(&kv, &dir.path().join("snapshots"), Metrics::new()).unwrap()
    });
    let mut entries = [
        membership(0),
        manifest_entry(1, 1, false),
        manifest_entry(2, 2, false),
        manifest_entry(3, 3, false),
    ];
    if let Some(pb::entry::Payload::Command(command)) = &mut entries[2].payload
        && let Some(pb::command::Body::PutManifest(put)) = &mut command.body
    {
        put.tags.push("bad".into());
    }
    std::sync::Arc::get_mut(&mut halting.tuning)
        .unwrap()
        .panic_apply_tag = Some("bad".into());
    assert_eq!(
        halting.apply_group(&entries).unwrap(),
        expected.apply_group(&entries[..2]).unwrap()
    );
    assert_eq!(halting.apply_group(&entries[3..]).unwrap(), []);
    assert_eq!(
        state_hash(halting.store.tree()).unwrap(),
        state_hash(expected.store.tree()).unwrap()
    );
    let halt = halting.handle().halt().borrow().clone().unwrap();
    assert_eq!((halt.index, &*halt.kind), (2, "PutManifest"));

    entries[2].payload = None;
    assert!(
        expected.apply_group(&entries[2..]).is_err(),
        "an old release must stop"
    );
}
