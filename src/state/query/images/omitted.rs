//! Finds the parts that a manifest may list although its repository does not store them: platforms
//! and foreign layers. An image without them still counts as complete.

use std::io;

use crate::model::oci::{Digest, Manifest, RepositoryName, platform_children};
use crate::state::query::view::View;

impl View {
    /// Returns the names of the platforms that an index lists and the repository lacks.
    pub(crate) fn absent_platforms(
        &self,
        repository: &RepositoryName,
        index: &Digest,
    ) -> io::Result<Vec<String>> {
        let Some(index) = self.manifest(repository, index)? else {
            return Ok(Vec::new());
        };
        let mut absent = Vec::new();
        for (child, platform) in platform_children(&index.bytes) {
            if !self.has_manifest(repository, &child)? {
                absent.push(platform);
            }
        }
        Ok(absent)
    }

    /// Returns the foreign layers that a manifest was stored without. Uploading one later does not
    /// add it, because all repositories share the manifest's list of blobs.
    pub(super) fn omitted_layers(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Vec<String>> {
        let stored = self.manifest(repository, digest)?;
        let Some(manifest) = stored.and_then(|stored| Manifest::parse(None, &stored.bytes).ok())
        else {
            return Ok(Vec::new());
        };
        let kept = self.manifest_record(digest)?.unwrap_or_default().blobs;
        let foreign = manifest.layers.iter().filter(|layer| layer.is_foreign());
        let foreign = foreign.map(|layer| layer.digest.to_string());
        Ok(foreign
            .filter(|layer| kept.iter().all(|blob| blob.digest != *layer))
            .collect())
    }
}
