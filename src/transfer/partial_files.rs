//! The temporary files to which an export writes blobs. A file is locked while it is being written,
//! so that an unlocked one is known to be from an interrupted export. Every function blocks.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Creates a temporary file in `dir`, which is locked until it is closed.
pub(super) fn create(dir: &Path) -> io::Result<(PathBuf, File)> {
    fs::create_dir_all(dir)?;
    let path = dir.join(format!(".{}", rand::random::<u64>()));
    let file = File::create(&path)?;
    // A file system without locks also prevents the removal.
    let _ = file.try_lock();
    Ok((path, file))
}

/// Deletes the temporary files in `dir` that no export is writing. A failure only wastes space.
pub(super) fn remove_abandoned(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix('.'));
        // NFS grants an exclusive lock only to a writer.
        if number.is_some_and(|number| number.parse::<u64>().is_ok())
            && let Ok(file) = File::options().write(true).open(entry.path())
            && file.try_lock().is_ok()
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (in_use, _file) = create(dir.path()).unwrap();
        let [abandoned, blob, other] = [".123", "123", ".keep"].map(|name| dir.path().join(name));
        for path in [&abandoned, &blob, &other] {
            fs::write(path, "data").unwrap();
        }
        remove_abandoned(dir.path());
        let exists = [in_use, abandoned, blob, other].map(|path| path.exists());
        assert_eq!(exists, [true, false, true, true]);
    }
}
