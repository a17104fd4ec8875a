//! Read-only access to the files in a directory, a bucket or an uncompressed tar archive.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::io::{Read, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;

use crate::blobs::{Address, Connected, connect};
use crate::transfer::error::TransferError;
use crate::util::input_file;

pub type Bytestream = BoxStream<'static, io::Result<Bytes>>;

const CHUNK_BYTES: usize = 256 << 10;
/// The size limit for files that are read into memory: manifests, configs and indexes.
const MAX_SMALL_FILE_BYTES: u64 = 16 << 20;
/// The longest chain of links in an archive that is guaranteed to be resolved.
const MAX_LINK_DEPTH: usize = 10;

/// A tree of files, addressed by relative, slash-separated names.
pub enum Files {
    Directory(PathBuf),
    Bucket {
        /// The bucket's address, for error messages.
        name: String,
        connected: Connected,
    },
    Archive {
        path: PathBuf,
        /// The offset and size of each file in the archive.
        files: HashMap<String, (u64, u64)>,
    },
}

/// The magic bytes of each compression format, and the program that decompresses it.
const COMPRESSION_FORMATS: [(&[u8], &str); 3] = [
    (&[0x1f, 0x8b], "gunzip"),
    (&[0x28, 0xb5, 0x2f, 0xfd], "unzstd"),
    (&[0xfd, 0x37, 0x7a, 0x58, 0x5a], "unxz"),
];

/// Normalizes a path in an archive: `./a/../b` becomes `b`. Returns `None` if it is not UTF-8.
fn normalize(path: &Path) -> Option<String> {
    let mut parts = Vec::new();
    for part in path.components() {
        match part {
            std::path::Component::Normal(part) => parts.push(part.to_str()?),
            std::path::Component::ParentDir => drop(parts.pop()),
            _ => {}
        }
    }
    Some(parts.join("/"))
}

/// Joins two path segments with a slash, unless either is empty.
pub fn join(dir: &str, name: &str) -> String {
    match dir {
        "" => name.to_owned(),
        dir if name.is_empty() => dir.to_owned(),
        dir => format!("{dir}/{name}"),
    }
}

fn object_path(prefix: &ObjectPath, name: &str) -> ObjectPath {
    let parts = name.split('/').filter(|part| !part.is_empty());
    parts.fold(prefix.clone(), |path, part| path.join(part))
}

async fn read_dir(dir: &Path) -> io::Result<Vec<String>> {
    let mut entry_names = Vec::new();
    let mut entries = tokio::fs::read_dir(dir).await?;
    while let Some(entry) = entries.next_entry().await? {
        entry_names.extend(entry.file_name().to_str().map(str::to_owned));
    }
    Ok(entry_names)
}

impl Files {
    /// Opens a tar archive and indexes the positions of its files.
    pub fn archive(path: &Path) -> Result<Files, TransferError> {
        let file_error = |error: io::Error| TransferError::file(path, &error);
        let mut file = File::open(path).map_err(file_error)?;
        let mut header = [0; 6];
        let header_len = file.read(&mut header).map_err(file_error)?;
        let mut compressed = COMPRESSION_FORMATS.iter();
        if let Some((_, program)) =
            compressed.find(|(magic, _)| header[..header_len].starts_with(magic))
        {
            let name = path.display().to_string();
            let reason = format!("the archive is compressed; run `{program}` on it first");
            return Err(TransferError::File(name, reason));
        }
        let (mut files, mut links) = (HashMap::new(), Vec::new());
        let file = File::open(path).map_err(file_error)?;
        let length = file.metadata().map_err(file_error)?.len();
        let mut archive = tar::Archive::new(file);
        for entry in archive.entries_with_seek().map_err(file_error)? {
            let entry = entry.map_err(file_error)?;
            let entry_path = entry.path().map_err(file_error)?;
            let Some(name) = normalize(&entry_path) else {
                continue;
            };
            let kind = entry.header().entry_type();
            if let Some(to) = entry.link_name().map_err(file_error)? {
                // Symbolic links are relative to their directory, hard links to the archive root.
                let from = entry_path.parent().filter(|_| kind.is_symlink());
                let to = from.map_or_else(|| to.to_path_buf(), |from| from.join(&to));
                links.extend(normalize(&to).map(|to| (name, to)));
            } else if kind.is_file() {
                if entry.raw_file_position().saturating_add(entry.size()) > length {
                    return Err(file_error(io::Error::other(format!(
                        "the archive is truncated in {name}"
                    ))));
                }
                files.insert(name, (entry.raw_file_position(), entry.size()));
            }
        }
        // Links can point to other links.
        for _ in 0..MAX_LINK_DEPTH {
            for (name, to) in &links {
                if let Some(extent) = files.get(to).copied() {
                    files.insert(name.clone(), extent);
                }
            }
        }
        let path = path.to_owned();
        Ok(Files::Archive { path, files })
    }

    pub fn bucket(address: &Address) -> Result<Files, TransferError> {
        let name = address.to_string();
        let connected = connect(address);
        let file_error = |error: io::Error| TransferError::File(name.clone(), error.to_string());
        Ok(Files::Bucket {
            connected: connected.map_err(file_error)?,
            name,
        })
    }

    /// Returns whether an archive contains `name`. Always `false` for directories and buckets.
    pub fn contains(&self, name: &str) -> bool {
        matches!(self, Files::Archive { files, .. } if files.contains_key(name))
    }

    /// Returns the path of `name`. For buckets and archives, it is only meant for error messages.
    fn path_of(&self, name: &str) -> PathBuf {
        match self {
            Files::Directory(root) => root.join(name),
            Files::Bucket { name: bucket, .. } => Path::new(bucket).join(name),
            Files::Archive { path, .. } => path.join(name),
        }
    }

    /// Returns a file's absolute path, or `None` if it is in a bucket or an archive.
    pub fn absolute_path(&self, name: &str) -> Option<String> {
        let Files::Directory(root) = self else {
            return None;
        };
        let path = std::path::absolute(root.join(name)).ok()?;
        path.to_str().map(str::to_owned)
    }

    /// Returns the sorted names of the files and subdirectories in `dir`. The list is empty if
    /// `dir` does not exist, and always for an archive.
    pub async fn list_dir(&self, dir: &str) -> Result<Vec<String>, TransferError> {
        let full_path = self.path_of(dir);
        let mut entry_names = match self {
            Files::Archive { .. } => Vec::new(),
            Files::Directory(_) => match tokio::fs::metadata(&full_path).await {
                Ok(metadata) if metadata.is_dir() => {
                    let read = read_dir(&full_path).await;
                    read.map_err(|error| TransferError::file(&full_path, &error))?
                }
                _ => Vec::new(),
            },
            Files::Bucket { connected, .. } => {
                let dir = object_path(&connected.prefix, dir);
                let listed = connected.objects.list_with_delimiter(Some(&dir)).await;
                let listed = listed.map_err(|error| self.error("", error.to_string()))?;
                let files = listed.objects.into_iter().map(|object| object.location);
                let paths = listed.common_prefixes.into_iter().chain(files);
                paths
                    .filter_map(|path| path.filename().map(str::to_owned))
                    .collect()
            }
        };
        entry_names.sort();
        Ok(entry_names)
    }

    /// Returns the subdirectories of `dir` that contain `file`, ordered by that file's modification
    /// time, oldest first.
    pub async fn list_by_age(&self, dir: &str, file: &str) -> Result<Vec<String>, TransferError> {
        let mut dated = Vec::new();
        if let Files::Bucket { connected, .. } = self {
            let listed = connected
                .objects
                .list(Some(&object_path(&connected.prefix, dir)));
            let listed: Result<Vec<_>, _> = listed.try_collect().await;
            for object in listed.map_err(|error| self.error(dir, error.to_string()))? {
                let parts: Vec<_> = object.location.parts().collect();
                if let [.., name, last] = &parts[..]
                    && last.as_ref() == file
                {
                    dated.push((object.last_modified.into(), name.as_ref().to_owned()));
                }
            }
        } else {
            for name in self.list_dir(dir).await? {
                let full_path = self.path_of(&join(dir, &name)).join(file);
                if let Ok(metadata) = tokio::fs::metadata(&full_path).await {
                    let modified = metadata.modified();
                    let modified =
                        modified.map_err(|error| TransferError::file(&full_path, &error))?;
                    dated.push((modified, name));
                }
            }
        }
        dated.sort();
        Ok(dated.into_iter().map(|(_, name)| name).collect())
    }

    /// Returns the time at which a file was last written, or `None` inside an archive.
    pub async fn modified(&self, name: &str) -> Result<Option<SystemTime>, TransferError> {
        let modified = match self {
            Files::Archive { .. } => return Ok(None),
            Files::Directory(root) => tokio::fs::metadata(root.join(name))
                .await
                .and_then(|file| file.modified()),
            Files::Bucket { connected, .. } => {
                let path = object_path(&connected.prefix, name);
                let object = connected.objects.head(&path).await;
                object
                    .map(|object| SystemTime::from(object.last_modified))
                    .map_err(io::Error::from)
            }
        };
        modified
            .map(Some)
            .map_err(|error| TransferError::file(&self.path_of(name), &error))
    }

    /// Builds an error about the file `name`.
    pub fn error(&self, name: &str, reason: impl Into<String>) -> TransferError {
        TransferError::File(self.path_of(name).display().to_string(), reason.into())
    }

    async fn object(
        &self,
        connected: &Connected,
        name: &str,
    ) -> Result<(u64, Bytestream), TransferError> {
        let path = object_path(&connected.prefix, name);
        let object = connected.objects.get(&path).await;
        let object = object.map_err(|error| match error {
            object_store::Error::NotFound { .. } => {
                TransferError::NotThere(self.path_of(name).display().to_string())
            }
            error => self.error(name, error.to_string()),
        })?;
        let size = object.meta.size;
        Ok((size, object.into_stream().map_err(io::Error::other).boxed()))
    }

    /// Returns a file's size and a stream of its content.
    pub async fn open(&self, name: &str) -> Result<(u64, Bytestream), TransferError> {
        let full_path = self.path_of(name);
        let file_error = |error: io::Error| TransferError::file(&full_path, &error);
        let (size, file) = match self {
            Files::Bucket { connected, .. } => return self.object(connected, name).await,
            Files::Directory(_) => {
                let file = tokio::fs::File::open(&full_path)
                    .await
                    .map_err(file_error)?;
                let size = file.metadata().await.map_err(file_error)?.len();
                (size, file)
            }
            Files::Archive { path, files } => {
                let extent = normalize(name.as_ref()).and_then(|name| files.get(&name).copied());
                let not_found = || TransferError::NotThere(full_path.display().to_string());
                let (offset, size) = extent.ok_or_else(not_found)?;
                let mut file = tokio::fs::File::open(path).await.map_err(file_error)?;
                file.seek(SeekFrom::Start(offset))
                    .await
                    .map_err(file_error)?;
                (size, file)
            }
        };
        let chunks = ReaderStream::with_capacity(file.take(size), CHUNK_BYTES);
        Ok((size, chunks.boxed()))
    }

    pub async fn size(&self, name: &str) -> Result<u64, TransferError> {
        Ok(self.open(name).await?.0)
    }

    /// Parses a JSON file, ignoring a byte order mark.
    pub async fn json<T: DeserializeOwned>(&self, name: &str) -> Result<T, TransferError> {
        let bytes = self.read(name).await?;
        let bytes =
            &input_file::decode(&bytes).map_err(|error| self.error(name, error.to_string()))?;
        serde_json::from_slice(bytes).map_err(|error| self.error(name, error.to_string()))
    }

    /// Reads a small file into memory.
    pub async fn read(&self, name: &str) -> Result<Bytes, TransferError> {
        let (size, mut chunks) = self.open(name).await?;
        if size > MAX_SMALL_FILE_BYTES {
            return Err(self.error(name, format!("the file is too large ({size} bytes)")));
        }
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| TransferError::file(&self.path_of(name), &error))?;
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_archive_files_through_links() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.tar");
        let mut archive = tar::Builder::new(File::create(&path).unwrap());
        let mut header = tar::Header::new_gnu();
        header.set_size(5);
        archive
            .append_data(&mut header, "./one/layer.tar", &b"bytes"[..])
            .unwrap();
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        archive
            .append_link(&mut header, "two/layer.tar", "../one/layer.tar")
            .unwrap();
        archive.finish().unwrap();
        let files = Files::archive(&path).unwrap();
        for name in ["one/layer.tar", "two/layer.tar"] {
            assert_eq!(files.read(name).await.unwrap(), "bytes", "{name}");
        }
        assert!(files.read("three").await.unwrap_err().is_not_found());
    }

    #[test]
    fn compressed_archive_error_names_decompressor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.tar.gz");
        std::fs::write(&path, [0x1f, 0x8b, 8, 0, 0]).unwrap();
        let message = Files::archive(&path).err().unwrap().to_string();
        assert!(message.contains("gunzip"), "{message}");
    }
}
