//! A [`ConditionalStore`] in a local directory, for `roadstead dev` and tests.
//!
//! Processes on one machine can share it. A missing directory is an outage, and is never created.
//! Each request opens the directory once, so a concurrent rename cannot look like a missing object.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rustix::fs::{AtFlags, Mode, OFlags, openat, renameat, unlinkat};
use rustix::io::Errno;

use crate::util::conditional_store::{
    ConditionalStore, MAX_OBJECT_BYTES, Version, WriteError, check_size,
};
use crate::util::durability::sync_dir;
use crate::util::tasks::blocking;

pub(crate) struct DirectoryStore {
    path: PathBuf,
}

impl DirectoryStore {
    pub(crate) fn new(path: PathBuf) -> DirectoryStore {
        DirectoryStore { path }
    }
}

impl ConditionalStore for DirectoryStore {
    fn location(&self) -> String {
        format!("file://{}", self.path.display())
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<(Bytes, Version)>>> {
        let (path, name) = (self.path.clone(), name.to_owned());
        Box::pin(blocking(move || read(&open(&path)?, &name)))
    }

    fn write<'a>(
        &'a self,
        name: &'a str,
        content: Bytes,
        expected: Option<Version>,
    ) -> BoxFuture<'a, Result<(), WriteError>> {
        let (path, name) = (self.path.clone(), name.to_owned());
        Box::pin(async move {
            if blocking(move || write(&path, &name, &content, expected)).await? {
                Ok(())
            } else {
                Err(WriteError::Conflict)
            }
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        let (path, name) = (self.path.clone(), name.to_owned());
        Box::pin(blocking(move || {
            let directory = open(&path)?;
            with_lock(&directory, || remove(&directory, &name))?;
            sync_dir(&path)
        }))
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::open(path)
        .map_err(|error| io::Error::other(format!("failed to open {}: {error}", path.display())))
}

fn with_lock<T>(directory: &File, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    directory.lock()?;
    let result = work();
    directory.unlock()?;
    result
}

fn read(directory: &File, name: &str) -> io::Result<Option<(Bytes, Version)>> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let file = match openat(directory, name, flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(None),
        opened => File::from(opened?),
    };
    let mut content = Vec::new();
    file.take(MAX_OBJECT_BYTES as u64 + 1)
        .read_to_end(&mut content)?;
    check_size(content.len())?;
    let content = Bytes::from(content);
    // As in S3, equal content has an equal version.
    let version = Version {
        e_tag: Some(format!("{content:x}")),
        generation: None,
    };
    Ok(Some((content, version)))
}

fn remove(directory: &File, name: &str) -> io::Result<()> {
    match unlinkat(directory, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Replaces the file `name` if it has the version `expected`, and returns whether it did.
fn write(path: &Path, name: &str, content: &[u8], expected: Option<Version>) -> io::Result<bool> {
    let directory = open(path)?;
    let temporary = format!(".{:016x}.tmp", rand::random::<u64>());
    // The syncs are outside the lock, so that a paused process is unlikely to hold it.
    let replaced = create(&directory, &temporary, content).and_then(|()| {
        with_lock(&directory, || {
            let is_current = read(&directory, name)?.map(|(_, version)| version) == expected;
            if is_current {
                renameat(&directory, temporary.as_str(), &directory, name)?;
            }
            Ok(is_current)
        })
    });
    remove(&directory, &temporary)?;
    sync_dir(path)?;
    replaced
}

fn create(directory: &File, name: &str, content: &[u8]) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(directory, name, flags, Mode::from_raw_mode(0o666))?);
    file.write_all(content)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn only_one_of_several_concurrent_writes_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(dir.path().to_owned());
        let mut expected = None;
        for round in 0..2 {
            let content = |writer: usize| Bytes::from(format!("{round} {writer}"));
            let writes = (0..4).map(|writer| store.write("a", content(writer), expected.clone()));
            let results = join_all(writes).await;
            let conflicts = results
                .iter()
                .filter(|result| matches!(result, Err(WriteError::Conflict)));
            assert_eq!(conflicts.count(), 3, "{results:?}");
            let winner = results.iter().position(Result::is_ok).unwrap();
            let (stored, version) = store.read("a").await.unwrap().unwrap();
            assert_eq!(stored, content(winner));
            expected = Some(version);
        }
        store.delete("a").await.unwrap();
        store.delete("a").await.unwrap();
        let outdated = store.write("a", Bytes::new(), expected).await;
        assert!(matches!(outdated, Err(WriteError::Conflict)));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_missing_directory_and_a_large_file_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        let store = DirectoryStore::new(path.clone());
        assert!(store.read("a").await.is_err());
        assert!(store.delete("a").await.is_err());
        let written = store.write("a", Bytes::new(), None).await;
        assert!(matches!(written, Err(WriteError::Failed(_))));

        std::fs::create_dir(&path).unwrap();
        assert_eq!(store.read("a").await.unwrap(), None);
        std::fs::write(path.join("a"), vec![0; MAX_OBJECT_BYTES + 1]).unwrap();
        assert!(store.read("a").await.is_err());
    }
}
