//! Reads the files of a directory or a bucket prefix, for backups and imports. Keys are relative,
//! slash-separated paths.
//!
//! Every request to a bucket passes through [`request`], which gives it a deadline and keeps
//! credentials out of its error. Memory use does not depend on file sizes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path as ObjectPath;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt};
use tokio_util::io::ReaderStream;

use crate::blobs::object_storage::backend::Address;
use crate::blobs::object_storage::connect::{Connected, connect, invalid};
use crate::blobs::object_storage::store_error::classify;
use crate::util::proxy;
use crate::util::system_entries::{self, is_system_entry};
use crate::util::tasks::blocking;

/// The deadline of one request to a bucket, including its retries.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// The bytes per request of a [`RangeReader`].
const RANGE_BYTES: u64 = 8 << 20;
/// A response that delivers no data for this long is replaced by a new request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// A read fails after this many consecutive responses without any data.
const MAX_EMPTY_RESPONSES: usize = 3;
/// The bytes per read of a local file.
const CHUNK_BYTES: usize = 256 << 10;

/// The content of a file. An error aborts the write that consumes it.
pub(crate) type Chunks<'a> = BoxStream<'a, io::Result<Bytes>>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct FileInfo {
    pub size: u64,
    /// The modification time, by the store's clock.
    pub modified: SystemTime,
}

impl FileInfo {
    fn of_file(metadata: &fs::Metadata) -> io::Result<FileInfo> {
        Ok(FileInfo {
            size: metadata.len(),
            modified: metadata.modified()?,
        })
    }

    fn of_object(object: &object_store::ObjectMeta) -> FileInfo {
        FileInfo {
            size: object.size,
            modified: object.last_modified.into(),
        }
    }
}

/// A directory or a bucket prefix.
pub(crate) struct FileTree {
    /// The directory, or the URL of the bucket and prefix.
    root: PathBuf,
    bucket: Option<(Arc<dyn ObjectStore>, ObjectPath)>,
}

impl FileTree {
    pub fn in_directory(dir: &Path) -> FileTree {
        FileTree {
            root: dir.to_owned(),
            bucket: None,
        }
    }

    /// Opens a bucket prefix without making a request.
    pub fn connect(address: &Address) -> io::Result<FileTree> {
        // The bucket's client would ignore an invalid variable, and connect directly.
        proxy::check_environment().map_err(invalid)?;
        let Connected {
            objects, prefix, ..
        } = connect(address)?;
        Ok(FileTree::in_bucket(&address.to_string(), objects, prefix))
    }

    pub fn in_bucket(url: &str, objects: Arc<dyn ObjectStore>, prefix: ObjectPath) -> FileTree {
        FileTree {
            root: url.into(),
            bucket: Some((objects, prefix)),
        }
    }

    /// Returns the directory, or `None` for a bucket.
    pub fn directory(&self) -> Option<&Path> {
        self.bucket.is_none().then_some(self.root.as_path())
    }

    /// Returns the path or URL of `key`.
    pub fn path(&self, key: &str) -> PathBuf {
        match key {
            "" => self.root.clone(),
            key => self.root.join(key),
        }
    }

    /// Returns the enclosing prefix of the same bucket.
    pub fn parent(&self) -> Option<FileTree> {
        let (objects, prefix) = self.bucket.as_ref()?;
        let mut parts: Vec<_> = prefix.parts().collect();
        parts.pop()?;
        let url = self.root.parent()?.to_string_lossy();
        let prefix = parts.into_iter().collect();
        Some(FileTree::in_bucket(&url, objects.clone(), prefix))
    }

    /// Returns the bucket client and object path for `key`, or `None` for a directory. Pass each call
    /// of the client to [`request`].
    pub fn object(&self, key: &str) -> Option<(&dyn ObjectStore, ObjectPath)> {
        let (objects, prefix) = self.bucket.as_ref()?;
        let parts = key.split('/').filter(|part| !part.is_empty());
        let path = parts.fold(prefix.clone(), |path, part| path.join(part));
        Some((objects.as_ref(), path))
    }

    pub async fn info(&self, key: &str) -> io::Result<FileInfo> {
        match self.object(key) {
            Some((objects, path)) => Ok(FileInfo::of_object(&request(objects.head(&path)).await?)),
            None => FileInfo::of_file(&tokio::fs::metadata(self.path(key)).await?),
        }
    }

    /// Returns the names of the files and directories in `dir`, or none if it is missing.
    pub async fn children(&self, dir: &str) -> io::Result<Vec<String>> {
        let Some((objects, path)) = self.object(dir) else {
            let local = self.path(dir);
            return blocking(move || local_children(&local)).await;
        };
        let listed = request(objects.list_with_delimiter(Some(&path))).await?;
        let files = listed.objects.into_iter().map(|object| object.location);
        let entries = files.chain(listed.common_prefixes);
        // Cloud consoles represent a folder by an empty object with the folder's own name.
        let names = entries.filter(|child| *child != path);
        Ok(names
            .filter_map(|child| child.filename().map(str::to_owned))
            .filter(|name| !is_system_entry(name))
            .collect())
    }

    /// Returns all files below `dir`, at any depth, with their paths relative to it.
    pub async fn files(&self, dir: &str) -> io::Result<Vec<(String, FileInfo)>> {
        let Some((objects, path)) = self.object(dir) else {
            let local = self.path(dir);
            return blocking(move || local_files(&local)).await;
        };
        let (mut listing, mut files) = (objects.list(Some(&path)), Vec::new());
        let prefix = format!("{path}/");
        while let Some(object) = request(listing.try_next()).await? {
            if let Some(name) = object.location.as_ref().strip_prefix(&prefix)
                && !name.split('/').any(is_system_entry)
            {
                files.push((name.to_owned(), FileInfo::of_object(&object)));
            }
        }
        Ok(files)
    }

    /// Returns the size and the content of `key`. A small object takes one request.
    pub async fn open(&self, key: &str) -> io::Result<(u64, Chunks<'static>)> {
        let Some(mut reader) = self.range_reader(key, 0) else {
            return open_local(&self.path(key)).await;
        };
        // A store refuses any range of an empty object, so the first request has none.
        let object = request(reader.objects.get(&reader.path)).await?;
        (reader.size, reader.e_tag) = (object.meta.size, object.meta.e_tag.clone());
        reader.body = (reader.size <= RANGE_BYTES).then(|| object.into_stream());
        Ok((reader.size, reader.into_chunks()))
    }

    /// Streams the `size` bytes of `key`.
    pub async fn read_in_ranges(&self, key: &str, size: u64) -> io::Result<Chunks<'static>> {
        match self.range_reader(key, size) {
            Some(reader) => Ok(reader.into_chunks()),
            None => Ok(open_local(&self.path(key)).await?.1),
        }
    }

    /// Returns `None` for a directory.
    fn range_reader(&self, key: &str, size: u64) -> Option<RangeReader> {
        Some(RangeReader {
            objects: self.bucket.as_ref()?.0.clone(),
            path: self.object(key)?.1,
            size,
            offset: 0,
            e_tag: None,
            body: None,
        })
    }
}

/// Reads an object in ranges, and resumes a response that breaks off. The client's deadline for a
/// request therefore limits neither the object's size nor how slowly it may arrive or be consumed.
struct RangeReader {
    objects: Arc<dyn ObjectStore>,
    path: ObjectPath,
    size: u64,
    /// The number of bytes that were delivered.
    offset: u64,
    e_tag: Option<String>,
    /// The rest of the current response.
    body: Option<BoxStream<'static, object_store::Result<Bytes>>>,
}

impl RangeReader {
    fn into_chunks(self) -> Chunks<'static> {
        let chunks = stream::try_unfold(self, |mut reader| async move {
            Ok(reader.next_chunk().await?.map(|chunk| (chunk, reader)))
        });
        chunks.boxed()
    }

    async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let mut empty_responses = 0;
        while self.offset < self.size {
            let mut body = match self.body.take() {
                Some(body) => body,
                None => {
                    empty_responses += 1;
                    self.request_range().await?
                }
            };
            let error = match tokio::time::timeout(IDLE_TIMEOUT, body.try_next()).await {
                Ok(Ok(Some(chunk))) => {
                    self.offset += chunk.len() as u64;
                    self.body = Some(body);
                    return Ok(Some(chunk));
                }
                Ok(Ok(None)) => io::ErrorKind::UnexpectedEof.into(),
                Ok(Err(error)) => classify(&error),
                Err(elapsed) => elapsed.into(),
            };
            if empty_responses == MAX_EMPTY_RESPONSES {
                return Err(error);
            }
        }
        Ok(None)
    }

    async fn request_range(
        &mut self,
    ) -> io::Result<BoxStream<'static, object_store::Result<Bytes>>> {
        let range = self.offset..self.size.min(self.offset + RANGE_BYTES);
        let options = GetOptions::new().with_range(Some(range));
        let object = request(self.objects.get_opts(&self.path, options)).await?;
        if let (Some(first), Some(current)) = (&self.e_tag, &object.meta.e_tag)
            && first != current
        {
            return Err(io::Error::other("the object changed while it was read"));
        }
        self.e_tag = self.e_tag.take().or(object.meta.e_tag.clone());
        // A truncated object ends early, like a file, and fails the caller's digest check.
        self.size = self.size.min(object.meta.size);
        Ok(object.into_stream())
    }
}

/// Runs a bucket request with a deadline.
pub(crate) async fn request<T>(
    call: impl Future<Output = object_store::Result<T>>,
) -> io::Result<T> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, call).await?;
    // An error response can echo access keys and session tokens, which `classify` removes.
    response.map_err(|error| classify(&error))
}

/// Reads a file of at most `limit` bytes into memory, given its size and content.
pub(crate) async fn collect(
    (size, mut chunks): (u64, Chunks<'_>),
    limit: usize,
) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other(format!("the file is too large (over {limit} bytes)"));
    if size > limit as u64 {
        return Err(too_large());
    }
    let mut content = Vec::new();
    while let Some(chunk) = chunks.try_next().await? {
        content.extend_from_slice(&chunk);
        // A local file can grow, and a device or a pipe has no size.
        if content.len() > limit {
            return Err(too_large());
        }
    }
    Ok(content)
}

/// Returns the size and the content of a local file.
pub(crate) async fn open_local(path: &Path) -> io::Result<(u64, Chunks<'static>)> {
    let file = tokio::fs::File::open(path).await?;
    let size = file.metadata().await?.len();
    Ok((size, ReaderStream::with_capacity(file, CHUNK_BYTES).boxed()))
}

/// Maps a `NotFound` error to `None`.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the names in `dir`, or none if it is missing or not a directory.
pub(crate) fn local_children(dir: &Path) -> io::Result<Vec<String>> {
    if if_exists(fs::metadata(dir))?.is_none_or(|metadata| !metadata.is_dir()) {
        return Ok(Vec::new());
    }
    let entries = if_exists(system_entries::read_dir(dir))?
        .into_iter()
        .flatten();
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

fn local_files(dir: &Path) -> io::Result<Vec<(String, FileInfo)>> {
    let mut files = Vec::new();
    for name in local_children(dir)? {
        let path = dir.join(&name);
        match if_exists(fs::metadata(&path))? {
            Some(metadata) if metadata.is_file() => {
                files.push((name, FileInfo::of_file(&metadata)?))
            }
            // Pruning must not follow a link out of a backup.
            Some(_) if !path.is_symlink() => {
                for (below, info) in local_files(&path)? {
                    files.push((format!("{name}/{below}"), info));
                }
            }
            _ => {}
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn directory_and_bucket_give_the_same_results() {
        let (dir, objects) = (tempfile::tempdir().unwrap(), Arc::new(InMemory::new()));
        for (key, content) in [
            ("a/b/file", "12345"),
            ("a/empty", ""),
            ("a/.snapshot/daily/empty", ""),
            ("a/b/.DS_Store", ""),
        ] {
            let (local, object) = (dir.path().join(key), format!("root/{key}").into());
            fs::create_dir_all(local.parent().unwrap()).unwrap();
            fs::write(local, content).unwrap();
            objects.put(&object, content.into()).await.unwrap();
        }
        let bucket = FileTree::in_bucket("s3://bucket/root", objects, "root".into());
        for tree in [FileTree::in_directory(dir.path()), bucket] {
            let mut children = tree.children("a").await.unwrap();
            children.sort();
            assert_eq!(children, ["b", "empty"]);
            assert!(tree.children("missing").await.unwrap().is_empty());
            let files = tree.files("a").await.unwrap().into_iter();
            let mut files = Vec::from_iter(files.map(|(name, info)| (name, info.size)));
            files.sort();
            assert_eq!(files, [("b/file".to_owned(), 5), ("empty".to_owned(), 0)]);

            let read = async |key, limit| collect(tree.open(key).await?, limit).await;
            assert_eq!(read("a/b/file", 5).await.unwrap(), b"12345");
            assert_eq!(read("a/empty", 5).await.unwrap(), b"");
            assert!(
                read("a/b/file", 4)
                    .await
                    .unwrap_err()
                    .to_string()
                    .contains("too large")
            );
            assert!(if_exists(read("missing", 5).await).unwrap().is_none());
            assert!(if_exists(tree.info("missing").await).unwrap().is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_broken_or_silent_response_is_resumed_unless_the_object_has_changed() {
        let (objects, key) = (Arc::new(InMemory::new()), ObjectPath::from("file"));
        let content = Bytes::from_iter((0..RANGE_BYTES + 9).map(|n| (n % 251) as u8));
        objects.put(&key, content.clone().into()).await.unwrap();
        let tree = FileTree::in_bucket("s3://bucket", objects.clone(), "".into());
        let broken = stream::iter([Err(object_store::Error::Generic {
            store: "S3",
            source: "operation timed out".into(),
        })]);
        for rest in [broken.boxed(), stream::pending().boxed()] {
            let mut reader = tree.range_reader("file", content.len() as u64).unwrap();
            reader.body = Some(stream::iter([Ok(content.slice(..5))]).chain(rest).boxed());
            let read = collect((0, reader.into_chunks()), usize::MAX).await;
            assert!(read.unwrap() == content);
        }

        let (_, mut chunks) = tree.open("file").await.unwrap();
        let first = chunks.try_next().await.unwrap().unwrap();
        assert_eq!(first.len() as u64, RANGE_BYTES);
        objects.put(&key, content.into()).await.unwrap();
        let error = chunks.try_next().await.unwrap_err().to_string();
        assert!(error.contains("changed"), "{error}");
    }

    #[tokio::test]
    async fn errors_do_not_repeat_credentials_from_the_response() {
        let body = "<Error><Code>ExpiredToken</Code><Token-0>secret</Token-0></Error>";
        let failed: object_store::Result<()> = Err(object_store::Error::Generic {
            store: "S3",
            source: body.into(),
        });
        let error = request(async { failed }).await.unwrap_err().to_string();
        assert!(error.contains("ExpiredToken"), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}
