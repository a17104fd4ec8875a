//! Builds and installs snapshots, also during writes and from corrupt files.

use bytes::Bytes;
use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;
use proptest::prelude::{any, proptest};

use super::fixtures::{
    apply_range, bytes, entry_at, manifest_entry, membership, new_machine, open_stores,
    state_after, take_snapshot,
};
use crate::consensus::snapshot::content;
use crate::consensus::snapshot::file::SnapshotFile;
use crate::db::kv::store::Kv;

/// Applies `writes`, restarting before write `restart_at` and starting a snapshot before write
/// `build_at`. Checks that snapshots match the state at their index.
async fn check_snapshots(kv: Kv, writes: Vec<(u8, bool)>, build_at: usize, restart_at: usize) {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut machine) = open_stores(&kv, dir.path());
    machine.apply_group(&[membership(0)]).unwrap();
    let mut snapshot = None;
    for (i, (n, is_delete)) in writes.iter().enumerate() {
        if i == restart_at {
            let before = bytes(&machine);
            machine.store.seal().unwrap();
            drop(machine);
            machine = open_stores(&kv, dir.path()).1;
            assert_eq!(bytes(&machine), before);
        }
        if i == build_at {
            let expected = bytes(&machine);
            snapshot = Some((machine.get_snapshot_builder().await, expected));
        }
        machine
            .apply_group(&[manifest_entry(i as u64 + 1, *n, *is_delete)])
            .unwrap();
    }
    if let Some((mut builder, expected)) = snapshot {
        let built = builder.build_snapshot().await.unwrap();
        let mut read = Vec::new();
        let verified = content::verify_each(&built.snapshot, |key, value| {
            read.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(())
        });
        verified.unwrap();
        assert_eq!(read, expected, "the state at its index");
    }
    // Installing a snapshot of the final state on another node reproduces that state.
    let file = take_snapshot(&mut machine).await;
    let (other_dir, mut other) = new_machine();
    other.apply_group(&[manifest_entry(1, 200, false)]).unwrap();
    let copy = other_dir.path().join("snapshots/copy.snap");
    std::fs::copy(&file.snapshot.path, &copy).unwrap();
    let installed = other.install_snapshot(&file.meta, SnapshotFile { path: copy });
    installed.await.unwrap();
    assert_eq!(bytes(&other), bytes(&machine));
    assert_eq!(
        *other.progress.applied.borrow(),
        *machine.progress.applied.borrow()
    );
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(64))]

    #[test]
    fn snapshot_matches_state_at_its_index(writes in proptest::collection::vec((0u8..60, any::<bool>()), 1..80),
            build_at in 0usize..80, restart_at in 0usize..80) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        // A build does not outlive a restart.
        let build_at = build_at.max(restart_at);
        runtime.block_on(check_snapshots(Kv::memory(), writes, build_at, restart_at));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_matches_state_on_sled() {
    let dir = tempfile::tempdir().unwrap();
    let kv = Kv::open_sled(dir.path(), 16).unwrap();
    let writes = (0..200u8).map(|n| (n % 90, n % 7 == 0)).collect();
    check_snapshots(kv, writes, 100, 50).await;
}

#[tokio::test]
async fn rejects_corrupt_snapshot_without_changes() {
    let (_dir, mut machine) = new_machine();
    for index in 0..40 {
        machine.apply_group(&[entry_at(index)]).unwrap();
    }
    let built = take_snapshot(&mut machine).await;
    let good = std::fs::read(&built.snapshot.path).unwrap();
    let (other_dir, mut other) = new_machine();
    other.apply_group(&[membership(0)]).unwrap();
    let before = bytes(&other);
    let path = other_dir.path().join("snapshots/bad.snap");
    for at in (0..good.len()).step_by(97) {
        let mut bad = good.clone();
        bad[at] ^= 1;
        std::fs::write(&path, &bad).unwrap();
        let installed = other.install_snapshot(&built.meta, SnapshotFile { path: path.clone() });
        assert!(installed.await.is_err(), "byte {at}");
        assert_eq!(bytes(&other), before);
    }
    std::fs::write(&path, &good[..good.len() - 9]).unwrap();
    let installed = other.install_snapshot(&built.meta, SnapshotFile { path });
    assert!(installed.await.is_err(), "truncated");
}

#[tokio::test]
async fn installation_overtakes_build_and_reaches_existing_readers() {
    let (_leader_dir, mut leader) = new_machine();
    apply_range(&leader, 0..30);
    let sent = take_snapshot(&mut leader).await;
    let (_dir, mut machine) = new_machine();
    let reader = machine.handle().current();
    apply_range(&machine, 0..10);
    let mut builder = machine.get_snapshot_builder().await;
    let installed = machine.install_snapshot(&sent.meta, sent.snapshot);
    installed.await.unwrap();
    let overtaken = builder.build_snapshot().await.unwrap();
    assert_eq!(overtaken.meta.last_log_id, None);
    let read = reader.prefix_page(b"", None, usize::MAX).unwrap();
    assert_eq!(read, state_after(30));
}
