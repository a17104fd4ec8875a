//! Writes images to a directory, as one OCI layout per repository. skopeo, zot and `import` can
//! read the result.
//!
//! Content becomes durable in the order blobs, manifest, index entry. A manifest counts as stored
//! only once the index lists it, so that an export completes the index of an interrupted one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use tokio::fs;
use tokio::io::AsyncWriteExt;

use crate::model::fault::Fault;
use crate::model::oci::{Descriptor, Digest, Hasher, Manifest, RepositoryName};
use crate::net::remote::FetchedManifest;
use crate::transfer::error::TransferError;
use crate::transfer::files::Bytestream;
use crate::transfer::layout_index::{Completion, Indexes, sync_blob_dirs};
use crate::transfer::partial_files;
use crate::util::locks::Locked;
use crate::util::tasks::blocking;

/// A directory of OCI layouts that an export writes to.
pub struct LayoutWriter {
    root: PathBuf,
    indexes: Arc<Mutex<Indexes>>,
}

/// Returns a blob's path relative to its layout.
pub(super) fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm().as_str(), digest.hex())
}

/// Writes a file atomically and syncs its content, but not its directory. Fails if the data does not
/// have the `expected` digest.
async fn write_atomically(path: &Path, mut bytes: Bytestream, expected: &Digest) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path).to_owned();
    let (temporary, file) = blocking(move || partial_files::create(&dir)).await?;
    let write = async {
        let mut file = fs::File::from_std(file);
        let mut hasher = Hasher::new(expected.algorithm());
        while let Some(chunk) = bytes.next().await {
            let chunk = chunk?;
            hasher.update(&chunk);
            file.write_all(&chunk).await?;
        }
        if hasher.finish() != *expected {
            return Err(io::Error::other(
                "the received data does not match its digest",
            ));
        }
        // `sync_all` does not report a failure of the last write.
        file.flush().await?;
        file.sync_all().await?;
        fs::rename(&temporary, path).await
    };
    let written = write.await;
    if written.is_err() {
        // The next export removes the file if this fails.
        let _ = fs::remove_file(&temporary).await;
    }
    written
}

impl LayoutWriter {
    pub fn new(root: &Path) -> LayoutWriter {
        LayoutWriter {
            root: root.to_owned(),
            indexes: Arc::new(Mutex::new(Indexes::new(root))),
        }
    }

    fn path_of(&self, repository: &RepositoryName, name: &str) -> PathBuf {
        self.root.join(repository.as_str()).join(name)
    }

    /// Runs `work` on a blocking thread, which holds the lock even if the caller is canceled. An
    /// earlier write of an index therefore cannot replace a later one.
    async fn with_indexes<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Indexes) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<T, TransferError> {
        let indexes = self.indexes.clone();
        let result = blocking(move || Ok(work(&mut indexes.locked()))).await;
        result.map_err(|error| TransferError::file(&self.root, &error))?
    }

    /// Returns the digest that `tag` points to, if the tag exists.
    pub async fn digest(
        &self,
        repository: &RepositoryName,
        tag: &str,
    ) -> Result<Option<Digest>, TransferError> {
        let (repository, tag) = (repository.clone(), tag.to_owned());
        self.with_indexes(move |indexes| Ok(indexes.open(&repository)?.digest(&tag)))
            .await
    }

    /// Returns whether the manifest is stored and listed.
    pub async fn has_manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, TransferError> {
        let is_stored = self.has_blob(repository, digest).await;
        if !is_stored || Fault::TrustsUnlistedManifests.is_injected() {
            return Ok(is_stored);
        }
        let (repository, digest) = (repository.clone(), digest.clone());
        self.with_indexes(move |indexes| Ok(indexes.open(&repository)?.lists(&digest)))
            .await
    }

    pub async fn has_blob(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        let path = self.path_of(repository, &blob_path(digest));
        fs::metadata(path)
            .await
            .is_ok_and(|metadata| metadata.is_file())
    }

    /// Hard-links a blob from the repository `from`. Returns `false` if that repository lacks the
    /// blob or the file system cannot link it.
    pub async fn link(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        from: &str,
    ) -> Result<bool, TransferError> {
        let from = self.root.join(from).join(blob_path(digest));
        let to = self.path_of(repository, &blob_path(digest));
        let dir = to.parent().unwrap_or(&to);
        let created = fs::create_dir_all(dir).await;
        created.map_err(|error| TransferError::file(dir, &error))?;
        Ok(fs::hard_link(from, &to).await.is_ok())
    }

    pub async fn put_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        bytes: Bytestream,
    ) -> Result<(), TransferError> {
        let path = self.path_of(repository, &blob_path(digest));
        let written = write_atomically(&path, bytes, digest).await;
        written.map_err(|error| TransferError::file(&path, &error))
    }

    /// Stores a manifest. Tagged manifests, referrers, indexes and their children are also added to
    /// `index.json`, because zot serves only the manifests listed there.
    pub async fn put_manifest(
        &self,
        repository: &RepositoryName,
        tag: Option<&str>,
        manifest: &Manifest,
        fetched: &FetchedManifest,
    ) -> Result<(), TransferError> {
        let layout = self.root.join(repository.as_str());
        let dir = layout.clone();
        let synced = blocking(move || sync_blob_dirs(&dir)).await;
        synced.map_err(|error| TransferError::file(&layout, &error))?;
        let bytes: Bytestream = futures_util::stream::iter([Ok(fetched.bytes.clone())]).boxed();
        self.put_blob(repository, &fetched.digest, bytes).await?;
        if tag.is_none() && manifest.subject.is_none() && !manifest.is_index {
            return Ok(());
        }
        let mut children = Vec::new();
        for child in &manifest.children {
            if !manifest.blobs.contains(child) && self.has_blob(repository, &child.digest).await {
                children.push(child.clone());
            }
        }
        let entry = Descriptor {
            media_type: manifest.media_type.clone(),
            digest: fetched.digest.clone(),
            size: fetched.bytes.len() as u64,
            has_urls: false,
        };
        let (repository, tag) = (repository.clone(), tag.map(str::to_owned));
        self.with_indexes(move |indexes| {
            indexes.add(&repository, tag.as_deref(), &entry, &children)
        })
        .await
    }

    /// Calls `complete` once the manifests that the repository has received so far are durable.
    pub async fn when_durable(
        &self,
        repository: &RepositoryName,
        complete: Completion,
    ) -> Result<(), TransferError> {
        let repository = repository.clone();
        self.with_indexes(move |indexes| {
            indexes.when_durable(&repository, complete);
            Ok(())
        })
        .await
    }

    /// Writes the indexes that have changed.
    pub async fn flush(&self) -> Result<(), TransferError> {
        self.with_indexes(Indexes::flush).await
    }
}
