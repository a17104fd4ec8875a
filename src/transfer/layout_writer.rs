//! Writes images to a directory, as one OCI layout per repository. skopeo, zot and `import` can
//! read the result.

use std::io;
use std::path::{Path, PathBuf};

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::fs;
use tokio::io::AsyncWriteExt;
use tokio::sync::Mutex;

use crate::model::oci::{Digest, Hasher, Manifest, RepositoryName};
use crate::net::remote::FetchedManifest;
use crate::transfer::error::TransferError;
use crate::transfer::files::Bytestream;
use crate::transfer::layouts::TAG_ANNOTATION;
use crate::util::durability;
use crate::util::tasks::blocking;

/// A directory of OCI layouts that an export writes to.
pub struct LayoutWriter {
    root: PathBuf,
    /// Serializes updates of the `index.json` files.
    index_lock: Mutex<()>,
}

/// Returns a blob's path relative to its layout.
pub(super) fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm().as_str(), digest.hex())
}

fn tag_of(entry: &Value) -> Option<&str> {
    entry["annotations"][TAG_ANNOTATION].as_str()
}

/// Writes a file atomically and durably. Fails if the data does not have the `expected` digest.
async fn write_atomically(
    path: &Path,
    mut bytes: Bytestream,
    expected: Option<&Digest>,
) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir).await?;
    let temporary = dir.join(format!(".{}", rand::random::<u64>()));
    let write = async {
        let mut file = fs::File::create(&temporary).await?;
        let mut hasher = expected.map(|digest| Hasher::new(digest.algorithm()));
        while let Some(chunk) = bytes.next().await {
            let chunk = chunk?;
            if let Some(hasher) = &mut hasher {
                hasher.update(&chunk);
            }
            file.write_all(&chunk).await?;
        }
        if hasher.map(Hasher::finish).as_ref() != expected {
            return Err(io::Error::other(
                "the received data does not match its digest",
            ));
        }
        file.sync_all().await?;
        fs::rename(&temporary, path).await?;
        let dir = dir.to_owned();
        blocking(move || durability::sync_dir(&dir)).await
    };
    let written = write.await;
    if written.is_err() {
        // Ignore errors, because the file may not have been created.
        let _ = fs::remove_file(&temporary).await;
    }
    written
}

fn stream_of(bytes: Vec<u8>) -> Bytestream {
    futures_util::stream::iter([Ok(bytes.into())]).boxed()
}

impl LayoutWriter {
    pub fn new(root: &Path) -> LayoutWriter {
        LayoutWriter {
            root: root.to_owned(),
            index_lock: Mutex::default(),
        }
    }

    fn path_of(&self, repository: &RepositoryName, name: &str) -> PathBuf {
        self.root.join(repository.as_str()).join(name)
    }

    async fn write(
        &self,
        path: &Path,
        bytes: Bytestream,
        expected: Option<&Digest>,
    ) -> Result<(), TransferError> {
        let written = write_atomically(path, bytes, expected).await;
        written.map_err(|error| TransferError::file(path, &error))
    }

    async fn index(&self, repository: &RepositoryName) -> Result<Vec<Value>, TransferError> {
        let path = self.path_of(repository, "index.json");
        let text = match fs::read(&path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            text => text.map_err(|error| TransferError::file(&path, &error))?,
        };
        let index: Value = serde_json::from_slice(&text)
            .map_err(|error| TransferError::File(path.display().to_string(), error.to_string()))?;
        Ok(index["manifests"].as_array().cloned().unwrap_or_default())
    }

    /// Returns the digest that `tag` points to, if the tag exists.
    pub async fn digest(
        &self,
        repository: &RepositoryName,
        tag: &str,
    ) -> Result<Option<Digest>, TransferError> {
        let index = self.index(repository).await?;
        let entry = index.iter().find(|entry| tag_of(entry) == Some(tag));
        Ok(entry.and_then(|entry| entry["digest"].as_str()?.parse().ok()))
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
        self.write(&path, bytes, Some(digest)).await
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
        let bytes = stream_of(fetched.bytes.to_vec());
        self.put_blob(repository, &fetched.digest, bytes).await?;
        if tag.is_none() && manifest.subject.is_none() && !manifest.is_index {
            return Ok(());
        }
        let digest = fetched.digest.to_string();
        let mut entry = json!({
            "mediaType": manifest.media_type,
            "digest": digest,
            "size": fetched.bytes.len(),
        });
        if let Some(tag) = tag {
            entry["annotations"] = json!({TAG_ANNOTATION: tag});
        }
        let _guard = self.index_lock.lock().await;
        let mut manifests = self.index(repository).await?;
        manifests.retain(|other| match tag {
            Some(tag) => tag_of(other) != Some(tag),
            None => tag_of(other).is_some() || other["digest"] != digest.as_str(),
        });
        manifests.push(entry);
        for child in &manifest.children {
            let digest = child.digest.to_string();
            if !manifest.blobs.contains(child)
                && manifests.iter().all(|entry| entry["digest"] != digest)
                && self.has_blob(repository, &child.digest).await
            {
                manifests.push(
                    json!({"mediaType": child.media_type, "digest": digest, "size": child.size}),
                );
            }
        }
        let version = json!({"imageLayoutVersion": "1.0.0"}).to_string();
        let path = self.path_of(repository, "oci-layout");
        self.write(&path, stream_of(version.into()), None).await?;
        let index = json!({"schemaVersion": 2, "manifests": manifests}).to_string();
        let path = self.path_of(repository, "index.json");
        self.write(&path, stream_of(index.into()), None).await
    }
}
