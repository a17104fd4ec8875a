//! The files of a backup location, in a directory or a bucket. Keys are relative paths.
//!
//! A write is atomic and durable when it returns. Memory use does not depend on file sizes, and
//! every request to a bucket has a deadline.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, PutPayloadMut};

use crate::blobs::Backend;
use crate::blobs::file_tree::{self, Chunks, FileTree, if_exists, request};
use crate::node::backup::directory;
use crate::node::backup::directory::TempFile;
use crate::node::backup::error::Error;

/// Bytes per request. Larger objects are written in parts.
const PART_BYTES: u64 = 8 << 20;
/// S3 accepts at most 10,000 parts.
const MAX_PARTS: u64 = 9_000;

/// A file in a listing.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub key: String,
    pub size: u64,
    /// Modification time by the store's clock, in seconds since the Unix epoch.
    pub modified: i64,
}

/// A backup location: a directory or a bucket prefix.
pub(crate) struct Store(pub(super) FileTree);

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path("").display().fmt(f)
    }
}

impl Store {
    /// Opens a location without accessing it.
    pub fn open(location: &Backend) -> Result<Store, Error> {
        match location {
            Backend::Directory(dir) => Ok(Store::in_directory(dir)),
            Backend::Bucket(address) => FileTree::connect(address)
                .map(Store)
                .map_err(Error::io("connect to", Path::new(&address.to_string()))),
        }
    }

    pub(super) fn in_directory(dir: &Path) -> Store {
        Store(FileTree::in_directory(dir))
    }

    /// Returns the directory, or `None` for a bucket.
    pub fn directory(&self) -> Option<&Path> {
        self.0.directory()
    }

    /// Returns the path or URL of `key`.
    pub fn path(&self, key: &str) -> PathBuf {
        self.0.path(key)
    }

    /// Returns the enclosing prefix of the same bucket.
    pub(super) fn parent(&self) -> Option<Store> {
        self.0.parent().map(Store)
    }

    pub(super) async fn exists(&self, key: &str) -> Result<bool, Error> {
        let found = if_exists(self.0.info(key).await);
        Ok(found.map_err(Error::io("read", &self.path(key)))?.is_some())
    }

    /// Returns the names of the files and directories in `dir`.
    pub(super) async fn children(&self, dir: &str) -> Result<Vec<String>, Error> {
        let names = self.0.children(dir).await;
        names.map_err(Error::io("list", &self.path(dir)))
    }

    /// Returns whether the listing of `dir` contains `name`.
    pub(super) async fn has_child(&self, dir: &str, name: &str) -> Result<bool, Error> {
        Ok(self.children(dir).await?.iter().any(|child| child == name))
    }

    /// Returns all files below `dir`, at any depth.
    pub(super) async fn list(&self, dir: &str) -> Result<Vec<Entry>, Error> {
        let files = self.0.files(dir).await;
        let files = files.map_err(Error::io("list", &self.path(dir)))?;
        let entries = files.into_iter().map(|(name, info)| {
            let modified = info.modified.duration_since(UNIX_EPOCH).unwrap_or_default();
            Entry {
                key: format!("{dir}/{name}"),
                size: info.size,
                modified: modified.as_secs().cast_signed(),
            }
        });
        Ok(entries.collect())
    }

    /// Streams the content of `key`.
    pub(super) async fn read(&self, key: &str, size: u64) -> io::Result<Chunks<'_>> {
        self.0.read_in_ranges(key, size).await
    }

    /// Reads a file of at most `limit` bytes into memory.
    pub(super) async fn read_all(&self, key: &str, limit: usize) -> Result<Vec<u8>, Error> {
        let read = async { file_tree::collect(self.0.open(key).await?, limit).await };
        read.await.map_err(Error::io("read", &self.path(key)))
    }

    /// Returns a local file with the content of `key`. An object is downloaded into `scratch`, and
    /// the download is deleted when the returned guard is dropped.
    pub(super) async fn local_file(
        &self,
        key: &str,
        scratch: &Path,
    ) -> Result<(PathBuf, Option<TempFile>), Error> {
        let path = self.path(key);
        if self.directory().is_some() {
            return Ok((path, None));
        }
        let download = async {
            let size = self.0.info(key).await?.size;
            let file = TempFile::in_dir(scratch);
            file.fill(self.read(key, size).await?).await?;
            Ok::<_, io::Error>((file.path().to_owned(), Some(file)))
        };
        download.await.map_err(Error::io("download", &path))
    }

    /// Creates or replaces `key`, unless `chunks` fails. `size_hint` determines the part size.
    pub(super) async fn write(
        &self,
        key: &str,
        size_hint: u64,
        chunks: Chunks<'_>,
    ) -> Result<(), Error> {
        let path = self.path(key);
        let written = match self.0.object(key) {
            Some((objects, object_path)) => upload(objects, &object_path, size_hint, chunks).await,
            None => directory::write(&self.path(""), &path, chunks).await,
        };
        written.map_err(Error::io("write", &path))
    }

    pub(super) async fn write_bytes(&self, key: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let size = bytes.len() as u64;
        let chunks = stream::iter([Ok(Bytes::from(bytes))]);
        self.write(key, size, chunks.boxed()).await
    }

    /// Stores a local file that no longer changes. A directory gets a hard link where possible.
    pub(super) async fn write_file(&self, key: &str, file: &Path) -> Result<(), Error> {
        let path = self.path(key);
        if self.directory().is_some() && directory::link(&self.path(""), file, &path).await.is_ok()
        {
            return Ok(());
        }
        let opened = file_tree::open_local(file).await;
        let (size, chunks) = opened.map_err(Error::io("read", file))?;
        self.write(key, size, chunks).await
    }

    /// Deletes `key` if it exists.
    pub(super) async fn delete(&self, key: &str) -> Result<(), Error> {
        let path = self.path(key);
        let deleted = match self.0.object(key) {
            Some((objects, object_path)) => request(objects.delete(&object_path)).await,
            None => directory::delete(&path).await,
        };
        let deleted = if_exists(deleted);
        deleted.map(drop).map_err(Error::io("delete", &path))
    }

    /// Removes `dir` if it is empty. Buckets have no directories.
    pub(super) async fn remove_empty_dir(&self, dir: &str) {
        if self.directory().is_some() {
            let _ = tokio::fs::remove_dir(self.path(dir)).await;
        }
    }
}

/// Uploads `chunks` in one request if they fit in a part, and as a multipart upload otherwise.
async fn upload(
    objects: &dyn ObjectStore,
    object_path: &ObjectPath,
    size_hint: u64,
    chunks: Chunks<'_>,
) -> io::Result<()> {
    let part_bytes = PART_BYTES.max(size_hint.div_ceil(MAX_PARTS));
    let part_bytes = usize::try_from(part_bytes).map_err(io::Error::other)?;
    let mut parts = Parts {
        chunks: chunks.fuse().boxed(),
        pending: Bytes::new(),
        part_bytes,
    };
    let mut part = parts.next().await?;
    if part.content_length() < part_bytes {
        return request(objects.put(object_path, part)).await.map(drop);
    }
    let mut upload = request(objects.put_multipart(object_path)).await?;
    let sent = async {
        while part.content_length() > 0 {
            request(upload.put_part(part)).await?;
            part = parts.next().await?;
        }
        request(upload.complete()).await.map(drop)
    };
    let sent: io::Result<()> = sent.await;
    if sent.is_err() {
        let _ = request(upload.abort()).await;
    }
    sent
}

/// Splits a stream into parts of equal size, which some stores require.
struct Parts<'a> {
    chunks: Chunks<'a>,
    pending: Bytes,
    part_bytes: usize,
}

impl Parts<'_> {
    /// Returns the next part. A part is short only if the stream has ended without an error.
    async fn next(&mut self) -> io::Result<PutPayload> {
        let mut part = PutPayloadMut::new().with_block_size(256 << 10);
        while part.content_length() < self.part_bytes {
            if self.pending.is_empty() {
                match self.chunks.try_next().await? {
                    Some(chunk) => self.pending = chunk,
                    None => break,
                }
            }
            let remaining = self.part_bytes - part.content_length();
            part.extend_from_slice(&self.pending.split_to(remaining.min(self.pending.len())));
        }
        Ok(part.freeze())
    }
}
