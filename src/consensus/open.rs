//! Opens the metadata store at startup or for offline use, and rebuilds its index if necessary.
//!
//! The durable data is in files that Roadstead syncs itself: the Raft log, the latest snapshot and
//! the *journal*, a write-ahead log of unreplicated data such as the node's identity and vote. The
//! sled database is only an *index* of those files. It is reused after a clean shutdown if it
//! matches the checksum recorded then. Otherwise it is deleted and rebuilt, so damage from a power
//! cut or a faulty disk never reaches a reader.
//!
//! Earlier releases stored the whole state in sled, and release 0.1.0 stored some data only there.
//! Such an index is never deleted before its data has been copied to the files.

use std::io;
use std::path::Path;

use crate::consensus::membership::identity;
use crate::consensus::raft::log_store;
use crate::consensus::snapshot::file;
use crate::consensus::state_machine::legacy;
use crate::db::kv::error::OpenError;
use crate::db::kv::layered::seal::verify_seal;
use crate::db::kv::store::Kv;
use crate::db::kv::{Index, journal_exists};
use crate::state::machine::secrets::has_plain_text;
use crate::util::durability;

/// The name of the snapshot directory within the metadata directory.
pub const SNAPSHOTS: &str = "snapshots";

const UNCLEAN_SHUTDOWN: &str =
    "this node did not shut down cleanly, or stopped during the last rebuild";

/// The decision about an existing index.
enum Decision {
    Reuse(Kv),
    /// The index is closed, and must be rebuilt for the given reason.
    Rebuild(String),
}

/// Opens the store in `dir` with caches of about `cache_mib`. Blocks the calling thread.
pub fn open_store(dir: &Path, cache_mib: u64) -> Result<Kv, OpenError> {
    open_store_with(dir, cache_mib, false)
}

/// Like [`open_store`]. With `has_key_file`, the index never contains a secret in plain text. sled
/// retains overwritten values, and cannot be replaced while the node runs.
pub(crate) fn open_store_with(
    dir: &Path,
    cache_mib: u64,
    has_key_file: bool,
) -> Result<Kv, OpenError> {
    let open_error = |source| to_open_error(dir, source);
    let snapshots = dir.join(SNAPSHOTS);
    let marker = snapshots.join(file::LAST_RUN_MARKER);
    let no_secrets = snapshots.join(file::NO_SECRETS_MARKER);
    let must_replace = has_key_file && Index::exists(dir) && !no_secrets.exists();
    let decision = match examine_index(dir, cache_mib, marker.exists())? {
        Decision::Reuse(_) if must_replace => {
            Decision::Rebuild("the index may contain secrets in plain text".to_owned())
        }
        decision => decision,
    };
    let kv = match decision {
        Decision::Reuse(kv) => kv,
        Decision::Rebuild(reason) => {
            tracing::warn!(
                why = reason,
                "rebuilding the metadata index from the log, the latest snapshot and the \
                 local journal"
            );
            Index::delete(dir).map_err(open_error)?;
            let kv = Kv::open_index(dir, cache_mib)?.with_journal()?;
            kv.replay_journal().map_err(open_error)?;
            kv
        }
    };
    // A missing marker only slows down the next start.
    let _ = std::fs::create_dir_all(&snapshots).and_then(|()| std::fs::write(&marker, ""));
    if has_key_file {
        let _ = std::fs::write(&no_secrets, "");
        return Ok(kv.withholding(has_plain_text));
    }
    if no_secrets.exists() {
        std::fs::remove_file(no_secrets)
            .and_then(|()| durability::sync_dir(&snapshots))
            .map_err(open_error)?;
    }
    Ok(kv)
}

/// Decides whether the index can be reused. `ran_last` is true if no earlier release has used the
/// store since this one.
fn examine_index(dir: &Path, cache_mib: u64, ran_last: bool) -> Result<Decision, OpenError> {
    if !journal_exists(dir) {
        return adopt_index(Kv::open_index(dir, cache_mib)?, dir);
    }
    // sled would spend seconds recovering a database that is about to be deleted.
    if ran_last && Index::was_abandoned(dir) {
        return Ok(Decision::Rebuild(UNCLEAN_SHUTDOWN.to_owned()));
    }
    let index = match Kv::open_index(dir, cache_mib) {
        Ok(index) => index,
        Err(busy @ OpenError::Busy { .. }) => return Err(busy),
        Err(error) => return Ok(Decision::Rebuild(error.to_string())),
    };
    let kv = match index.clone().with_journal() {
        Ok(kv) => kv,
        // The journal is corrupt, but a cleanly closed index contains all of its data.
        Err(OpenError::Damaged { .. }) if index.was_closed_cleanly() => {
            verify_seal(&index).map_err(|source| to_open_error(dir, source))?;
            return adopt_index(index, dir);
        }
        Err(error) => return Err(error),
    };
    // The node was downgraded to release 0.1.0, which does not write the journal.
    if !ran_last && identity::was_last_used_by_older_release(&kv).unwrap_or(false) {
        drop(kv);
        return adopt_index(index, dir);
    }
    if !kv.was_closed_cleanly() {
        return Ok(Decision::Rebuild(UNCLEAN_SHUTDOWN.to_owned()));
    }
    // Changes nothing in an intact index, and repairs the local data in a damaged one.
    if let Err(error) = kv.replay_journal() {
        return Ok(Decision::Rebuild(error.to_string()));
    }
    let has_legacy_state = save_legacy_state(&kv, dir, |_| true)?;
    Ok(decide(kv, has_legacy_state))
}

/// Trusts `index`, and writes the snapshot and journal that the files are missing.
fn adopt_index(index: Kv, dir: &Path) -> Result<Decision, OpenError> {
    // A corrupt state is not tolerated, because it casts doubt on the data for the journal too.
    let has_legacy_state = save_legacy_state(&index, dir, durability::is_full)?;
    Ok(decide(index.with_new_journal()?, has_legacy_state))
}

/// Decides about an index whose data is all in the files.
fn decide(kv: Kv, has_legacy_state: bool) -> Decision {
    if has_legacy_state {
        // Dropping the tree would not shrink sled's file.
        return Decision::Rebuild("the index is from an earlier release".to_owned());
    }
    match verify_seal(&kv) {
        Ok(()) => Decision::Reuse(kv),
        Err(error) => Decision::Rebuild(error.to_string()),
    }
}

/// Saves the state that an earlier release left in the index, and returns whether there is one. An
/// error that `is_tolerable` is ignored if an existing snapshot and the log contain that state.
fn save_legacy_state(
    kv: &Kv,
    dir: &Path,
    is_tolerable: fn(&io::Error) -> bool,
) -> Result<bool, OpenError> {
    let snapshots = dir.join(SNAPSHOTS);
    let is_redundant = || -> io::Result<bool> {
        Ok(log_store::purged(kv)? <= file::newest_valid_index(&snapshots)?)
    };
    match legacy::save_state(kv, &snapshots) {
        Err(error) if is_tolerable(&error) && is_redundant().unwrap_or(false) => {
            tracing::warn!(%error, "failed to save the metadata as a snapshot; replaying the log instead");
            Ok(true)
        }
        saved => saved.map_err(|source| to_open_error(dir, source)),
    }
}

/// Converts a read error, and reports invalid data as a damaged store.
pub(super) fn to_open_error(dir: &Path, error: io::Error) -> OpenError {
    match error.kind() {
        // `UnexpectedEof` means that a file was truncated.
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            OpenError::damaged(dir, error.to_string())
        }
        _ => OpenError::io(dir, error),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;

    use super::*;
    use crate::model::topology::Role;

    const VOTE: &[u8] = b"vote";

    /// Records a start of the node, and returns how often it has started.
    async fn start(kv: &Kv) -> u64 {
        let region = Some("r1".parse().unwrap());
        let loaded = identity::load_or_create(kv, region, Role::Voter, "127.0.0.1:1".to_owned());
        loaded.await.unwrap().boot()
    }

    fn vote(kv: &Kv, vote: &'static [u8]) {
        kv.tree("raft_meta").unwrap().put(VOTE, vote).unwrap();
    }

    /// Sets a marker that exists only in the index. Returns whether it was already set.
    fn set_marker(kv: &Kv) -> bool {
        let tree = kv.tree("mark").unwrap();
        let previous = tree.get(b"mark").unwrap();
        tree.put(b"mark", "set").unwrap();
        previous.is_some()
    }

    /// Closes the store, and removes the marker of its clean shutdown.
    async fn crash(kv: Kv, dir: &Path) {
        kv.close().await.unwrap();
        std::fs::remove_file(dir.join("whole")).unwrap();
    }

    /// A node writes nothing while it waits for its join token.
    #[tokio::test]
    async fn opens_empty_store_after_crash() {
        let dir = tempfile::tempdir().unwrap();
        crash(open_store(dir.path(), 16).unwrap(), dir.path()).await;
        let kv = open_store(dir.path(), 16).unwrap();
        assert_eq!(start(&kv).await, 1);
    }

    #[tokio::test]
    async fn reuses_index_only_after_clean_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let kv = open_store(dir.path(), 16).unwrap();
        assert_eq!(start(&kv).await, 1);
        assert!(!set_marker(&kv));
        kv.close().await.unwrap();
        let kv = open_store(dir.path(), 16).unwrap();
        assert_eq!(start(&kv).await, 2);
        assert!(set_marker(&kv));
        crash(kv, dir.path()).await;
        let kv = open_store(dir.path(), 16).unwrap();
        assert_eq!(start(&kv).await, 3);
        assert!(!set_marker(&kv));
    }

    /// Simulates release 0.1.0 starting on the store and casting a vote.
    async fn run_0_1_0(dir: &Path, boot: u64, vote_for: &'static [u8]) {
        let _ = std::fs::remove_file(dir.join(SNAPSHOTS).join(file::LAST_RUN_MARKER));
        let kv = Kv::open_index(dir, 16).unwrap();
        let mut record = identity::load(&kv).unwrap().unwrap_or_default();
        record.boot = boot;
        (record.node, record.region) = (7, "r1".to_owned());
        let local = kv.tree(identity::TREE).unwrap();
        local.put(identity::KEY, record.encode_to_vec()).unwrap();
        drop(local);
        vote(&kv, vote_for);
        crash(kv, dir).await;
    }

    fn stored_vote(kv: &Kv) -> Option<Bytes> {
        kv.tree("raft_meta").unwrap().get(VOTE).unwrap()
    }

    #[tokio::test]
    async fn writes_after_upgrade_survive_stale_index() {
        let dir = tempfile::tempdir().unwrap();
        run_0_1_0(dir.path(), 5, b"first").await;
        let index = std::fs::read(dir.path().join("db")).unwrap();
        let kv = open_store(dir.path(), 16).unwrap();
        assert_eq!(start(&kv).await, 6);
        assert_eq!(stored_vote(&kv).as_deref(), Some(b"first".as_slice()));
        vote(&kv, b"second");
        crash(kv, dir.path()).await;
        std::fs::write(dir.path().join("db"), index).unwrap();
        let kv = open_store(dir.path(), 16).unwrap();
        assert_eq!(stored_vote(&kv).as_deref(), Some(b"second".as_slice()));
        assert_eq!(start(&kv).await, 7);
    }

    #[tokio::test]
    async fn keeps_writes_made_during_downgrade() {
        let dir = tempfile::tempdir().unwrap();
        let kv = open_store(dir.path(), 16).unwrap();
        start(&kv).await;
        vote(&kv, b"first");
        kv.close().await.unwrap();
        run_0_1_0(dir.path(), 2, b"second").await;
        for boot in 3..5 {
            let kv = open_store(dir.path(), 16).unwrap();
            assert_eq!(stored_vote(&kv).as_deref(), Some(b"second".as_slice()));
            assert_eq!(start(&kv).await, boot);
            crash(kv, dir.path()).await;
        }
    }

    #[tokio::test]
    async fn rejects_corrupt_journal() {
        let dir = tempfile::tempdir().unwrap();
        let kv = open_store(dir.path(), 16).unwrap();
        start(&kv).await;
        crash(kv, dir.path()).await;
        let journal = dir.path().join("notes");
        for file in std::fs::read_dir(journal).unwrap() {
            let path = file.unwrap().path();
            if path.extension().is_some() {
                std::fs::write(path, [0x5a; 100]).unwrap();
            }
        }
        let error = open_store(dir.path(), 16).map(drop).unwrap_err();
        assert!(error.to_string().contains("rejoin"), "{error}");
    }
}
