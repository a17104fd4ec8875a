//! Replaces a small file atomically and durably: a reader, also after a power failure, finds either the
//! old content or the new one.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use crate::util::durability::{abort_on_sync_failure, sync_parent};

/// Only the owner can read and write the file.
pub(crate) const PRIVATE_MODE: u32 = 0o600;

/// What a failed sync does.
#[derive(Clone, Copy)]
pub(crate) enum OnSyncFailure {
    Fail,
    /// Aborts the process, because the node would otherwise rely on this data (D9). Names the data.
    Abort(&'static str),
    /// Fails for the file, but not for its directory, which some file systems cannot sync. After a
    /// power failure, the file may then have its old content.
    FailForContent,
}

/// Writes `content` to `temporary`, which must be on the same file system, and renames that to `path`.
/// The file gets exactly the permissions `mode`, or else the default ones.
pub(crate) fn replace(
    path: &Path,
    temporary: &Path,
    content: &[u8],
    mode: Option<u32>,
    on_failure: OnSyncFailure,
) -> io::Result<()> {
    replace_as(path, temporary, content, mode, None, on_failure)
}

/// Replaces a private file in a user's home directory. The file keeps its owner, so that a command
/// under `sudo` does not lock the user out.
pub(crate) fn replace_user_file(path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    let owner = fs::metadata(path).ok().map(|old| (old.uid(), old.gid()));
    let (mode, on_failure) = (Some(PRIVATE_MODE), OnSyncFailure::FailForContent);
    replace_as(path, temporary, content, mode, owner, on_failure)
}

/// Like [`replace`]. `owner` is the user ID and the group ID of the new file.
fn replace_as(
    path: &Path,
    temporary: &Path,
    content: &[u8],
    mode: Option<u32>,
    owner: Option<(u32, u32)>,
    on_failure: OnSyncFailure,
) -> io::Result<()> {
    let check_sync = |synced: io::Result<()>| match (&synced, on_failure) {
        (Err(error), OnSyncFailure::Abort(what)) => abort_on_sync_failure(what, error),
        _ => synced,
    };
    let write = || {
        // A leftover may be a link, or readable by others, so it is never reused.
        let _ = fs::remove_file(temporary);
        let mut options = File::options();
        options.write(true).create_new(true);
        let mut file = options.mode(mode.unwrap_or(0o666)).open(temporary)?;
        if let Some(mode) = mode.filter(|mode| *mode != PRIVATE_MODE) {
            // The umask may have removed permissions that other users need.
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        if let Some((user, group)) = owner
            && file.metadata()?.uid() != user
        {
            fchown(&file, Some(user), Some(group))?;
        }
        file.write_all(content)?;
        check_sync(file.sync_all())?;
        // A program that is open for writing cannot be executed.
        drop(file);
        fs::rename(temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(temporary)))?;
    match (sync_parent(path), on_failure) {
        (_, OnSyncFailure::FailForContent) => Ok(()),
        (synced, _) => check_sync(synced),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_the_file_without_reusing_a_leftover() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary, other] = ["file", "new", "other"].map(|name| dir.path().join(name));
        fs::write(&other, "other").unwrap();
        for mode in [PRIVATE_MODE, 0o777] {
            std::os::unix::fs::symlink(&other, &temporary).unwrap();
            replace(&path, &temporary, b"new", Some(mode), OnSyncFailure::Fail).unwrap();
            let metadata = fs::symlink_metadata(&path).unwrap();
            assert_eq!(metadata.permissions().mode() & 0o777, mode);
            assert_eq!(fs::read_to_string(&path).unwrap(), "new");
            assert_eq!(fs::read_to_string(&other).unwrap(), "other");
        }
    }

    #[test]
    fn a_user_file_becomes_private_and_keeps_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary] = ["file", "new"].map(|name| dir.path().join(name));
        fs::write(&path, "old").unwrap();
        // Only root can give the file to another user.
        let _ = std::os::unix::fs::chown(&path, Some(65534), Some(65534));
        let old = fs::metadata(&path).unwrap();
        replace_user_file(&path, &temporary, b"new").unwrap();
        let new = fs::metadata(&path).unwrap();
        assert_eq!((new.uid(), new.gid()), (old.uid(), old.gid()));
        assert_eq!(new.mode() & 0o777, PRIVATE_MODE);
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    }

    #[test]
    fn failure_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, temporary) = (dir.path().join("missing/file"), dir.path().join("new"));
        assert!(replace(&path, &temporary, b"key", None, OnSyncFailure::Fail).is_err());
        assert!(!temporary.exists());
    }
}
