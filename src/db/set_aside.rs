//! Retains the data that a repair removes from a store, in its directory `damaged`, so that an
//! operator can inspect it.
//!
//! The directory has a size limit, and the oldest files give way to new ones. It never delays a
//! repair: data that does not fit is deleted.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::util::clock::wall_ms;
use crate::util::{durability, system_entries};

const DIRECTORY: &str = "damaged";
const MAX_BYTES: u64 = 256 << 20;
/// Limits the directory on a small volume to the volume's size divided by this number.
const VOLUME_DIVISOR: u64 = 20;

/// Moves the file `path` out of the way. `store` is the directory of its store.
pub fn move_file(store: &Path, path: &Path) -> io::Result<()> {
    let len = fs::metadata(path)?.len();
    if !retain(store, path, len, |to| fs::rename(path, to)) {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Deletes all retained data.
pub fn clear(store: &Path) -> io::Result<()> {
    match fs::remove_dir_all(store.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| durability::sync_dir(store)),
    }
}

/// Saves `bytes`, which are about to be cut off the file `path`.
pub fn save_tail(store: &Path, path: &Path, bytes: &[u8]) {
    let name = path.with_extension("tail");
    retain(store, &name, bytes.len() as u64, |to| fs::write(to, bytes));
}

/// Has `create` put `len` bytes from `source` into the directory. Returns whether it did.
fn retain(
    store: &Path,
    source: &Path,
    len: u64,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> bool {
    let dir = store.join(DIRECTORY);
    let name = source.file_name().unwrap_or_default().to_string_lossy();
    let to = dir.join(format!("{}-{name}", wall_ms()));
    let retained = make_space(&dir, len)
        .and_then(|()| create(&to))
        .and_then(|()| fs::File::open(&to)?.sync_all())
        .and_then(|()| durability::sync_dir(&dir));
    let (source, path) = (source.display(), to.display());
    match &retained {
        Ok(()) => tracing::warn!(%source, %path, "moved unreadable metadata aside"),
        Err(error) => {
            tracing::warn!(%source, %error, "failed to move unreadable metadata aside; deleting it")
        }
    }
    to.exists()
}

/// Deletes the oldest files until `len` more bytes fit.
fn make_space(dir: &Path, len: u64) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let limit = MAX_BYTES.min(durability::volume_space(dir)?.0 / VOLUME_DIVISOR);
    let mut available = limit.checked_sub(len).ok_or(io::ErrorKind::FileTooLarge)?;
    let paths = system_entries::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
    paths.sort();
    for path in paths.iter().rev() {
        match available.checked_sub(fs::metadata(path)?.len()) {
            Some(rest) => available = rest,
            None => fs::remove_file(path)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_files_give_way_and_an_oversized_one_is_deleted() {
        let store = tempfile::tempdir().unwrap();
        let limit =
            MAX_BYTES.min(durability::volume_space(store.path()).unwrap().0 / VOLUME_DIVISOR);
        for (name, len) in [
            ("a", limit / 2),
            ("b", limit / 2),
            ("c", 1),
            ("d", limit + 1),
        ] {
            let path = store.path().join(name);
            fs::File::create(&path).unwrap().set_len(len).unwrap();
            move_file(store.path(), &path).unwrap();
            assert!(!path.exists());
        }
        let files = fs::read_dir(store.path().join(DIRECTORY))
            .unwrap()
            .flatten();
        let mut names: Vec<_> = files
            .map(|file| file.file_name().to_str().unwrap().chars().last())
            .collect();
        names.sort();
        assert_eq!(names, [Some('b'), Some('c')]);
    }
}
