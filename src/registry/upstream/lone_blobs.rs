//! Keeps a blob that a client reads without its manifest, by caching a manifest that references only it.

use crate::model::oci::{Algorithm, Digest, Reference, RepositoryName};
use crate::net::remote::FetchedManifest;
use crate::registry::error::Error;
use crate::registry::upstream::backlog::Job;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::Origin;

/// Returns the blob's own manifest. Its bytes must never change, because pulls find it by its digest.
fn entry(blob: &Digest, size: u64) -> FetchedManifest {
    let text = format!(
        r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{{"mediaType":"application/vnd.roadstead.cached-blob","digest":"{blob}","size":{size}}},"layers":[]}}"#
    );
    FetchedManifest {
        digest: Digest::of(Algorithm::Sha256, text.as_bytes()),
        bytes: text.into(),
    }
}

impl UpstreamCache {
    /// Returns whether no manifest of the repository references the blob.
    pub(super) fn is_lone(&self, name: &RepositoryName, blob: &Digest) -> Result<bool, Error> {
        let view = self.node.view();
        Ok(view.manifests_missing_blob(name, blob, None, 1)?.is_empty()
            && !view.is_blob_linked(name, blob)?)
    }

    /// Returns whether `blob` is a part of a real image in the repository.
    pub fn is_image_part(&self, name: &RepositoryName, blob: &Digest) -> Result<bool, Error> {
        let view = self.node.view();
        let own_entry = view.blob_size(blob)?.map(|size| entry(blob, size).digest);
        let has_own_entry = own_entry
            .map(|it| view.has_manifest(name, &it))
            .transpose()?;
        Ok(has_own_entry != Some(true) && !self.is_lone(name, blob)?)
    }

    /// Notes that a client has read a blob. Returns the entry for which that counts as a pull.
    pub async fn note_blob_read(
        &self,
        name: &RepositoryName,
        blob: &Digest,
        size: u64,
    ) -> Result<Option<Digest>, Error> {
        if self.is_lone(name, blob)? {
            self.enqueue(Job::LoneBlob(name.clone(), blob.clone(), size))
                .await;
        }
        let entry = entry(blob, size).digest;
        Ok(self
            .node
            .view()
            .has_manifest(name, &entry)?
            .then_some(entry))
    }

    pub(super) async fn keep_lone_blob(
        &self,
        origin: &Origin,
        blob: &Digest,
        size: u64,
    ) -> Result<(), Error> {
        if !self.is_lone(&origin.repository, blob)? {
            return Ok(());
        }
        let entry = entry(blob, size);
        self.commit_manifest(
            origin,
            &Reference::Digest(entry.digest.clone()),
            None,
            entry,
        )
        .await
    }
}
