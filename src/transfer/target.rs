//! The target of a transfer: a registry or a directory of OCI layouts.

use std::path::Path;

use crate::model::oci::{Digest, Manifest, Reference, RepositoryName, Tag};
use crate::net::remote::{FetchedManifest, ManifestPush, Mount, Remote, RemoteError, Upload};
use crate::transfer::addresses::Addresses;
use crate::transfer::error::TransferError;
use crate::transfer::files::Bytestream;
use crate::transfer::layout_writer::LayoutWriter;

/// A conditional tag update, which must not overwrite a concurrent change by another client.
#[derive(Clone, Copy)]
pub(super) struct TagMove<'a> {
    pub tag: &'a Tag,
    /// The digest that the tag is expected to point to, or `None` if it should not exist yet.
    pub from: Option<&'a Digest>,
    /// The time to record for an imported tag, by which retention policies determine its age.
    pub at_ms: Option<u64>,
    /// Whether the sync ledger must know of the move before it is made.
    pub needs_announcement: bool,
}

enum Kind {
    Registry(Addresses),
    Directory(LayoutWriter),
}

/// Writes blobs, manifests and tags to any kind of target.
pub struct Target {
    kind: Kind,
}

impl Target {
    /// Writes to a registry, failing over between `addresses`, which must not be empty.
    pub fn registry(addresses: Vec<Remote>) -> Target {
        let kind = Kind::Registry(Addresses::new(addresses));
        Target { kind }
    }

    /// Writes one OCI layout per repository below `path`.
    pub fn directory(path: &Path) -> Target {
        let kind = Kind::Directory(LayoutWriter::new(path));
        Target { kind }
    }

    /// Returns the registry's addresses, or `None` if the target is a directory.
    pub(super) fn addresses(&self) -> Option<&Addresses> {
        match &self.kind {
            Kind::Registry(addresses) => Some(addresses),
            Kind::Directory(_) => None,
        }
    }

    /// Resolves `reference` to a manifest digest, or returns `None` if it does not exist.
    pub(super) async fn digest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Option<Digest>, TransferError> {
        let tag = match reference {
            Reference::Digest(digest) => {
                let exists = self.has_manifest(repository, digest).await?;
                return Ok(exists.then(|| digest.clone()));
            }
            Reference::Tag(tag) => tag.as_str(),
        };
        let remote = match &self.kind {
            Kind::Directory(writer) => return writer.digest(repository, tag).await,
            Kind::Registry(addresses) => addresses.current(),
        };
        let repository = repository.as_str();
        match remote.digest(repository, tag).await {
            Ok(Some(digest)) => Ok(Some(digest)),
            Ok(None) => Ok(Some(remote.manifest(repository, tag).await?.digest)),
            Err(RemoteError::NotThere(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the digest that `tag` currently points to, even if that image is incomplete.
    pub(super) async fn current_digest(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<Option<Digest>, TransferError> {
        let remote = match &self.kind {
            Kind::Directory(writer) => return writer.digest(repository, tag.as_str()).await,
            Kind::Registry(addresses) => addresses.current(),
        };
        // Only Roadstead itself (`is_own`) needs a special request to resolve an incomplete image.
        if !remote.is_own() {
            return self.digest(repository, &Reference::Tag(tag.clone())).await;
        }
        match remote
            .resolve_tag(repository.as_str(), tag.as_str(), true)
            .await
        {
            Err(RemoteError::NotThere(_)) => Ok(None),
            result => Ok(result?),
        }
    }

    pub(super) async fn has_manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, TransferError> {
        let remote = match &self.kind {
            Kind::Directory(writer) => return writer.has_manifest(repository, digest).await,
            Kind::Registry(addresses) => addresses.current(),
        };
        let digest = digest.to_string();
        match remote.digest(repository.as_str(), &digest).await {
            Ok(_) => Ok(true),
            Err(RemoteError::NotThere(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn has_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, TransferError> {
        match &self.kind {
            Kind::Directory(writer) => Ok(writer.has_blob(repository, digest).await),
            Kind::Registry(addresses) => Ok(addresses
                .current()
                .has_blob(repository.as_str(), digest)
                .await?),
        }
    }

    /// Starts a blob upload. Returns `None` if the blob was mounted and no data is needed.
    pub(super) async fn begin_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        mount: Option<Mount<'_>>,
    ) -> Result<Option<Upload>, TransferError> {
        let remote = match (&self.kind, mount) {
            (Kind::Directory(writer), Some(Mount::Repository(from))) => {
                let is_linked = writer.link(repository, digest, from).await?;
                return Ok((!is_linked).then(Upload::default));
            }
            (Kind::Directory(_), _) => return Ok(Some(Upload::default())),
            (Kind::Registry(addresses), _) => addresses.current(),
        };
        let upload = remote.begin_upload(repository.as_str(), digest, mount);
        Ok(Some(upload.await?).filter(Upload::is_needed))
    }

    pub(super) async fn put_blob(
        &self,
        repository: &RepositoryName,
        (digest, size): (&Digest, u64),
        upload: Upload,
        bytes: Bytestream,
    ) -> Result<(), TransferError> {
        match &self.kind {
            Kind::Directory(writer) => writer.put_blob(repository, digest, bytes).await,
            Kind::Registry(addresses) => {
                let remote = addresses.current();
                let sent = remote.upload(repository.as_str(), upload, size, bytes);
                Ok(sent.await?)
            }
        }
    }

    pub(super) async fn put_manifest(
        &self,
        repository: &RepositoryName,
        tag: Option<TagMove<'_>>,
        manifest: &Manifest,
        fetched: &FetchedManifest,
    ) -> Result<(), TransferError> {
        let addresses = match &self.kind {
            Kind::Directory(writer) => {
                let tag = tag.map(|tag| tag.tag.as_str());
                return writer
                    .put_manifest(repository, tag, manifest, fetched)
                    .await;
            }
            Kind::Registry(addresses) => addresses,
        };
        let put = ManifestPush {
            media_type: &manifest.media_type,
            found: fetched,
            tag: tag.map(|tag| (tag.tag.as_str(), tag.from)),
        };
        let remote = addresses.current();
        // Tell Roadstead that this is an import, and how old the tag is (0 if unknown).
        let import_ms = remote
            .is_own()
            .then(|| tag.and_then(|tag| tag.at_ms).unwrap_or(0));
        Ok(remote
            .put_manifest_as(repository.as_str(), put, import_ms)
            .await?)
    }

    /// Calls `complete` once the earlier writes to the repository are durable. For a directory, that
    /// can take until [`Self::flush`].
    pub(super) async fn when_durable(
        &self,
        repository: &RepositoryName,
        complete: impl FnOnce() + Send + 'static,
    ) -> Result<(), TransferError> {
        match &self.kind {
            Kind::Directory(writer) => writer.when_durable(repository, Box::new(complete)).await,
            Kind::Registry(_) => {
                complete();
                Ok(())
            }
        }
    }

    /// Makes all earlier writes durable.
    pub(super) async fn flush(&self) -> Result<(), TransferError> {
        match &self.kind {
            Kind::Directory(writer) => writer.flush().await,
            Kind::Registry(_) => Ok(()),
        }
    }
}
