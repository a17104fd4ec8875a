//! Read-only access to the files in a directory, a bucket or an uncompressed tar archive.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::io::{Read, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;

use crate::blobs::Address;
use crate::blobs::file_tree::{self, Chunks, FileTree};
use crate::transfer::error::TransferError;
use crate::util::input_file;

pub type Bytestream = Chunks<'static>;

const CHUNK_BYTES: usize = 256 << 10;
/// The size limit for files that are read into memory: manifests, configs and indexes.
const MAX_SMALL_FILE_BYTES: usize = 16 << 20;
/// The longest chain of links in an archive that is guaranteed to be resolved.
const MAX_LINK_DEPTH: usize = 10;

/// A tree of files, addressed by relative, slash-separated names.
pub enum Files {
    /// A directory or a bucket prefix.
    Tree(FileTree),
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

    pub fn directory(dir: &Path) -> Files {
        Files::Tree(FileTree::in_directory(dir))
    }

    pub fn bucket(address: &Address) -> Result<Files, TransferError> {
        let tree = FileTree::connect(address).map(Files::Tree);
        tree.map_err(|error| TransferError::File(address.to_string(), error.to_string()))
    }

    /// Returns whether an archive contains `name`. Always `false` for directories and buckets.
    pub fn contains(&self, name: &str) -> bool {
        matches!(self, Files::Archive { files, .. } if files.contains_key(name))
    }

    /// Returns the path of `name`. For buckets and archives, it is only meant for error messages.
    fn path_of(&self, name: &str) -> PathBuf {
        match self {
            Files::Tree(tree) => tree.path(name),
            Files::Archive { path, .. } => path.join(name),
        }
    }

    /// Returns a file's absolute path, or `None` if it is in a bucket or an archive.
    pub fn absolute_path(&self, name: &str) -> Option<String> {
        let Files::Tree(tree) = self else {
            return None;
        };
        let path = std::path::absolute(tree.directory()?.join(name)).ok()?;
        path.to_str().map(str::to_owned)
    }

    /// Returns the sorted names of the files and subdirectories in `dir`. The list is empty if
    /// `dir` does not exist, and always for an archive.
    pub async fn list_dir(&self, dir: &str) -> Result<Vec<String>, TransferError> {
        let Files::Tree(tree) = self else {
            return Ok(Vec::new());
        };
        let mut names = match tree.children(dir).await {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => Vec::new(),
            names => names.map_err(|error| self.io_error(dir, &error))?,
        };
        names.sort();
        Ok(names)
    }

    /// Returns the subdirectories of `dir` that contain `file`, ordered by that file's modification
    /// time, oldest first.
    pub async fn list_by_age(&self, dir: &str, file: &str) -> Result<Vec<String>, TransferError> {
        let Files::Tree(tree) = self else {
            return Ok(Vec::new());
        };
        let files = tree.files(dir).await;
        let files = files.map_err(|error| self.io_error(dir, &error))?;
        let mut dated = Vec::from_iter(files.iter().filter_map(|(path, info)| {
            let (subdirectory, name) = path.split_once('/')?;
            (name == file).then_some((info.modified, subdirectory))
        }));
        dated.sort();
        Ok(dated.into_iter().map(|(_, name)| name.to_owned()).collect())
    }

    /// Returns the time at which a file was last written, or `None` inside an archive.
    pub async fn modified(&self, name: &str) -> Result<Option<SystemTime>, TransferError> {
        let Files::Tree(tree) = self else {
            return Ok(None);
        };
        let info = tree.info(name).await;
        Ok(Some(
            info.map_err(|error| self.io_error(name, &error))?.modified,
        ))
    }

    fn io_error(&self, name: &str, error: &io::Error) -> TransferError {
        TransferError::file(&self.path_of(name), error)
    }

    /// Builds an error about the file `name`.
    pub fn error(&self, name: &str, reason: impl Into<String>) -> TransferError {
        TransferError::File(self.path_of(name).display().to_string(), reason.into())
    }

    /// Returns a file's size and a stream of its content.
    pub async fn open(&self, name: &str) -> Result<(u64, Bytestream), TransferError> {
        let open = async {
            let (path, files) = match self {
                Files::Tree(tree) => return tree.open(name).await,
                Files::Archive { path, files } => (path, files),
            };
            let extent = normalize(name.as_ref()).and_then(|name| files.get(&name).copied());
            let (offset, size) = extent.ok_or(io::ErrorKind::NotFound)?;
            let mut file = tokio::fs::File::open(path).await?;
            file.seek(SeekFrom::Start(offset)).await?;
            Ok((
                size,
                ReaderStream::with_capacity(file.take(size), CHUNK_BYTES).boxed(),
            ))
        };
        open.await.map_err(|error| self.io_error(name, &error))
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
        let content = file_tree::collect(self.open(name).await?, MAX_SMALL_FILE_BYTES).await;
        Ok(content.map_err(|error| self.io_error(name, &error))?.into())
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
