//! Checks the state that a start finds after a stop, a crash, damage or another release.

use std::path::Path;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{RaftLogReader, RaftSnapshotBuilder, StorageHelper};
use prost::Message;

use super::fixtures::{
    apply_range, bytes, entry_at, manifest_entry, membership, new_machine, open_stores, start,
    state_after, stop, take_snapshot,
};
use crate::consensus::open::open_store;
use crate::consensus::raft::committed::CommittedFile;
use crate::consensus::raft::log_store::LogStore;
use crate::consensus::raft::types::entry_from_pb;
use crate::consensus::snapshot::{content, file};
use crate::consensus::state_machine::machine::StateMachine;
use crate::consensus::state_machine::store::StateStore;
use crate::db::kv::batch::Batch;
use crate::db::kv::error::OpenError;
use crate::db::kv::store::Kv;
use crate::state::machine::applied::last_applied;
use crate::state::machine::commands;
use crate::state::machine::transaction::Pending;

/// The log still has every entry, so the snapshot is not needed.
#[tokio::test]
async fn starts_despite_unneeded_corrupt_snapshot() {
    let (dir, mut machine) = new_machine();
    machine.apply_group(&[membership(0)]).unwrap();
    machine.apply_group(&[manifest_entry(1, 7, false)]).unwrap();
    let snapshot = take_snapshot(&mut machine).await.snapshot;
    // Without its parity, the snapshot cannot be repaired.
    std::fs::remove_file(snapshot.sidecar()).unwrap();
    let path = snapshot.path;
    drop(machine);
    let mut bytes = std::fs::read(&path).unwrap();
    let last = bytes.len() - 20;
    bytes[last] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let (_, mut machine) = open_stores(&Kv::memory(), dir.path());
    assert!(machine.get_current_snapshot().await.unwrap().is_none());
}

/// Simulates a power cut on a node with ten committed entries. Its state keeps the first `applied`
/// of them, and its log the first `logged`.
async fn after_power_cut(dir: &Path, applied: u64, logged: u64) -> (LogStore, StateMachine) {
    let kv = Kv::open_sled(&dir.join("store"), 16).unwrap();
    let (mut log, machine) = open_stores(&kv, dir);
    let entries = (0..10).map(|index| entry_from_pb(entry_at(index)).unwrap());
    log.blocking_append(entries).await.unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id;
    log.save_committed(last).await.unwrap();
    for index in 0..applied {
        machine.apply_group(&[entry_at(index)]).unwrap();
    }
    machine.store.seal().unwrap();
    kv.sync().await.unwrap();
    drop((log, machine, kv));
    let file = std::fs::read_dir(dir.join("store/log")).unwrap().next();
    let path = file.unwrap().unwrap().path();
    let mut bytes = std::fs::read(&path).unwrap();
    let mut end = 0;
    for _ in 0..logged {
        let length = u32::from_le_bytes(bytes[end..end + 4].try_into().unwrap());
        end += 8 + length as usize;
    }
    bytes.truncate(end + 5);
    std::fs::write(&path, bytes).unwrap();
    // This file is never synced, so a power cut can lose it.
    std::fs::remove_file(dir.join("store/acknowledged")).unwrap();
    // The previous store's sync thread may still be running.
    let kv = loop {
        match Kv::open_sled(&dir.join("store"), 16) {
            Err(OpenError::Busy { .. }) => tokio::task::yield_now().await,
            opened => break opened.unwrap(),
        }
    };
    open_stores(&kv, dir)
}

#[tokio::test(flavor = "multi_thread")]
async fn continues_after_state_that_is_ahead_of_log() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, mut machine) = after_power_cut(dir.path(), 10, 7).await;
    let before = bytes(&machine);
    let mut helper = StorageHelper::new(&mut log, &mut machine).with_id(1);
    helper.get_initial_state().await.unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id;
    assert_eq!(last.map(|id| id.index), Some(9));
    assert_eq!(bytes(&machine), before);
    let next = entry_from_pb(manifest_entry(10, 10, false)).unwrap();
    log.blocking_append([next]).await.unwrap();
    let found = log.try_get_log_entries(0..20).await.unwrap();
    let found: Vec<u64> = found.iter().map(|entry| entry.log_id.index).collect();
    assert_eq!(found, [10]);
}

#[tokio::test(flavor = "multi_thread")]
async fn applies_whole_log_if_commit_index_is_ahead() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, mut machine) = after_power_cut(dir.path(), 3, 7).await;
    let mut helper = StorageHelper::new(&mut log, &mut machine).with_id(1);
    helper.get_initial_state().await.unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id;
    assert_eq!(last.map(|id| id.index), Some(6));
    let applied = last_applied(machine.store.tree()).unwrap();
    assert_eq!(applied.last.unwrap().index, 6);
}

/// The sled file `db` is only an index, which is rebuilt from the snapshot and the log.
#[tokio::test(flavor = "multi_thread")]
async fn recovers_committed_state_after_index_damage() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("meta");
    let (kv, mut log, mut machine) = start(&store).await;
    let entries = (0..40).map(|index| entry_from_pb(entry_at(index)).unwrap());
    log.blocking_append(entries).await.unwrap();
    let vote = openraft::Vote::new(7, 1);
    log.save_vote(&vote).await.unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id;
    log.save_committed(last).await.unwrap();
    log.flush_committed().unwrap();
    (0..25).for_each(|index| drop(machine.apply_group(&[entry_at(index)]).unwrap()));
    let mut builder = machine.get_snapshot_builder().await;
    let snapshot = builder.build_snapshot().await.unwrap();
    log.purge(snapshot.meta.last_log_id.unwrap()).await.unwrap();
    (25..40).for_each(|index| drop(machine.apply_group(&[entry_at(index)]).unwrap()));
    let expected = bytes(&machine);
    drop((kv, log, machine, builder));

    type Damage = fn(&Path);
    let damages: [(&str, Damage); 4] = [
        ("none", |_| {}),
        ("truncated", |store| {
            let file = std::fs::File::options().write(true).open(store.join("db"));
            file.unwrap().set_len(5000).unwrap();
        }),
        ("overwritten", |store| {
            std::fs::write(store.join("db"), [0x5a; 9000]).unwrap()
        }),
        ("deleted", |store| {
            std::fs::remove_file(store.join("db")).unwrap()
        }),
    ];
    for is_closed in [false, true] {
        for (description, damage) in damages {
            let (kv, mut log, machine) = start(&store).await;
            let state = bytes(&machine);
            assert_eq!(state, expected, "{description}, closed: {is_closed}");
            assert_eq!(log.read_vote().await.unwrap(), Some(vote), "{description}");
            machine.store.seal().unwrap();
            drop((log, machine));
            if is_closed {
                kv.close().await.unwrap()
            } else {
                drop(kv)
            }
            damage(&store);
        }
    }
    // The snapshot is corrupted, and later the index. The start in between repairs the snapshot.
    let (kv, log, machine) = start(&store).await;
    stop(kv, log, machine).await;
    for snapshot in file::list(&store.join("snapshots")).unwrap() {
        std::fs::write(snapshot.path, b"RSSNAP01").unwrap();
    }
    drop(start(&store).await);
    std::fs::remove_file(store.join("db")).unwrap();
    let (_kv, _log, machine) = start(&store).await;
    assert_eq!(bytes(&machine), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_leaves_large_changes_only_to_an_intact_log() {
    for (size, is_damaged, is_sealed) in [
        (1, false, true),
        (3 << 20, false, false),
        (3 << 20, true, true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (kv, mut log, machine) = start(dir.path()).await;
        log.blocking_append((0..3).map(|index| entry_from_pb(entry_at(index)).unwrap()))
            .await
            .unwrap();
        apply_range(&machine, 0..3);
        machine.store.tree().put(b"change", vec![0; size]).unwrap();
        if is_damaged {
            let segment = std::fs::read_dir(dir.path().join("log")).unwrap().next();
            std::fs::write(segment.unwrap().unwrap().path(), [1; 100_000]).unwrap();
        }
        machine
            .store
            .close(|index| log.is_intact_from(index))
            .unwrap();
        drop((log, machine));
        kv.close().await.unwrap();
        let kv = open_store(dir.path(), 16).unwrap();
        assert!(kv.was_closed_cleanly(), "the rest of the index is reused");
        let state = StateStore::inspect(&kv, &dir.path().join("snapshots")).unwrap();
        assert_eq!(state.tree().get(b"change").unwrap().is_some(), is_sealed);
    }
}

/// The log is empty, so only the index has the entries after the snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn clean_stop_cancels_build_and_needs_no_replay() {
    let dir = tempfile::tempdir().unwrap();
    let (kv, log, mut machine) = start(dir.path()).await;
    apply_range(&machine, 0..10);
    take_snapshot(&mut machine).await;
    apply_range(&machine, 10..20);
    let mut builder = machine.get_snapshot_builder().await;
    apply_range(&machine, 20..30);
    machine.store.seal().unwrap();
    let canceled = builder.build_snapshot().await.unwrap();
    assert_eq!(canceled.meta.last_log_id, None);
    drop(builder);
    stop(kv, log, machine).await;

    let kv = open_store(dir.path(), 16).unwrap();
    let (_log, mut machine) = open_stores(&kv, dir.path());
    assert_eq!(bytes(&machine), state_after(30));
    let merged = take_snapshot(&mut machine).await;
    assert_eq!(merged.meta.last_log_id.map(|id| id.index), Some(29));
    content::verify_each(&merged.snapshot, |_, _| Ok(())).unwrap();
}

/// The log is empty, so the open file is the only copy of the first ten entries.
#[tokio::test(flavor = "multi_thread")]
async fn stop_during_a_build_replaces_a_deleted_snapshot() {
    // A stop treats small and large changes differently.
    for size in [1, 3 << 20] {
        let dir = tempfile::tempdir().unwrap();
        let (kv, log, mut machine) = start(dir.path()).await;
        apply_range(&machine, 0..10);
        let snapshot = take_snapshot(&mut machine).await.snapshot;
        apply_range(&machine, 10..20);
        machine.store.tree().put(b"change", vec![0; size]).unwrap();
        let mut undo = Batch::default();
        undo.delete(b"change");
        machine.store.tree().apply(undo).unwrap();
        // The next start could restore so small a snapshot from the parity in its sidecar.
        std::fs::remove_file(snapshot.sidecar()).unwrap();
        std::fs::remove_file(snapshot.path).unwrap();
        std::thread::scope(|scope| {
            let build = machine.store.lock();
            scope.spawn(|| machine.store.close(|_| true).unwrap());
            while !machine.store.is_canceled() {
                std::thread::yield_now();
            }
            drop(build);
        });
        drop((log, machine));
        kv.close().await.unwrap();

        let kv = open_store(dir.path(), 16).unwrap();
        let (_log, machine) = open_stores(&kv, dir.path());
        assert_eq!(bytes(&machine), state_after(20), "change of {size} bytes");
    }
}

#[tokio::test]
async fn starts_after_crash_at_each_step_of_a_build() {
    let (_dir, mut machine) = new_machine();
    let mut files = Vec::new();
    for indexes in [0..10, 10..20] {
        apply_range(&machine, indexes);
        let built = take_snapshot(&mut machine).await.snapshot;
        for path in [built.sidecar(), built.path] {
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            files.push((name, std::fs::read(path).unwrap()));
        }
    }
    let [old_sidecar, old, new_sidecar, new] = [0, 1, 2, 3].map(|n: usize| &files[n]);
    let unfinished = (new.0.replace(".snap", ".tmp"), new.1[..100].to_vec());
    let stale_sidecar = (new_sidecar.0.clone(), old_sidecar.1.clone());
    for (left_behind, entries) in [
        (vec![old_sidecar, old, &unfinished], 10),
        (vec![old_sidecar, old, &unfinished, new_sidecar], 10),
        (vec![old_sidecar, old, new_sidecar, new], 20),
        (vec![old_sidecar, new_sidecar, new], 20),
        (vec![new], 20),
        (vec![&stale_sidecar, new], 20),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = dir.path().join("snapshots");
        std::fs::create_dir(&snapshots).unwrap();
        for (name, content) in left_behind {
            std::fs::write(snapshots.join(name), content).unwrap();
        }
        let (_, machine) = open_stores(&Kv::memory(), dir.path());
        assert_eq!(bytes(&machine), state_after(entries));
        assert_eq!(std::fs::read_dir(snapshots).unwrap().count(), 2);
    }
}

/// Simulates an earlier release, which drops the other state trees, loads the snapshot into
/// `state-0` and applies the first `count` entries. Returns its open store.
fn run_earlier_release(store: &Path, count: u64) -> Kv {
    let snapshots = store.join("snapshots");
    std::fs::create_dir_all(&snapshots).unwrap();
    let _ = std::fs::remove_file(snapshots.join(file::LAST_RUN_MARKER));
    let kv = Kv::open_index(store, 16).unwrap();
    for name in kv.tree_names() {
        if name.starts_with("state-") && name != "state-0" {
            kv.drop_tree(&name).unwrap();
        }
    }
    let tree = kv.tree("state-0").unwrap();
    assert!(tree.last().unwrap().is_none());
    for snapshot in file::list(&snapshots).unwrap() {
        content::verify_each(&snapshot, |key, value| tree.put(key, value.to_vec())).unwrap();
    }
    let last = last_applied(&tree).unwrap().last;
    for index in last.map_or(0, |last| last.index + 1)..count {
        let applied = commands::apply(&Pending::new(&tree), &entry_at(index));
        tree.apply(applied.unwrap().batch).unwrap();
    }
    kv
}

/// The first upgrade finds no journal, as after release 0.1.0. The second finds one.
#[tokio::test(flavor = "multi_thread")]
async fn state_survives_upgrade_downgrade_and_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    for count in [10, 20] {
        let earlier = run_earlier_release(dir.path(), count);
        earlier.close().await.unwrap();
        let (kv, log, machine) = start(dir.path()).await;
        assert_eq!(bytes(&machine), state_after(count));
        stop(kv, log, machine).await;
    }
}

#[tokio::test]
async fn upgrade_refuses_and_retains_corrupt_state() {
    let dir = tempfile::tempdir().unwrap();
    let earlier = run_earlier_release(dir.path(), 10);
    earlier.tree("state-0").unwrap().put(b"g", "x").unwrap();
    earlier.close().await.unwrap();
    let opened = open_store(dir.path(), 16);
    assert!(matches!(opened, Err(OpenError::Damaged { .. })));
    assert!(dir.path().join("db").exists());
    assert!(
        file::list(&dir.path().join("snapshots"))
            .unwrap()
            .is_empty()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn clean_stop_records_commit_index_for_a_downgrade() {
    let dir = tempfile::tempdir().unwrap();
    let (kv, mut log, machine) = start(dir.path()).await;
    let entry = entry_from_pb(entry_at(0)).unwrap();
    log.save_committed(Some(entry.log_id)).await.unwrap();
    stop(kv, log, machine).await;
    let kv = Kv::open_index(dir.path(), 16).unwrap();
    let committed = kv.tree("raft_meta").unwrap().get(b"committed").unwrap();
    let expected = entry_at(0).id.unwrap().encode_to_vec();
    assert_eq!(committed.unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn last_commit_of_a_burst_reaches_its_file_before_it_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let (_kv, mut log, mut machine) = start(dir.path()).await;
    for index in 0..3 {
        let entry = entry_from_pb(entry_at(index)).unwrap();
        log.save_committed(Some(entry.log_id)).await.unwrap();
    }
    machine.log = Some(log.clone());
    machine.apply_group(&[0, 1, 2].map(entry_at)).unwrap();
    let recorded = CommittedFile::open(Some(dir.path())).unwrap().get();
    assert_eq!(recorded, entry_at(2).id);
}
