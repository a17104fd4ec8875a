//! Classifies stored manifests as images, indexes, artifacts or attachments, which determines the
//! pull policies that apply to them.
//!
//! An attachment is a signature, attestation, SBOM or report that describes another manifest.

use crate::model::oci::{Inspection, Kind, Manifest};
use crate::registry::error::Error;
use crate::registry::repository::handle::Repository;
use crate::state::query::StoredManifest;

fn parse(stored: &StoredManifest) -> Option<Manifest> {
    Manifest::parse(Some(&stored.media_type), &stored.bytes).ok()
}

impl Repository {
    /// Classifies a manifest. The result is cached by digest, unless content that it depends on is
    /// missing.
    pub(super) async fn kind(&self, stored: &StoredManifest) -> Result<Kind, Error> {
        let cache = &self.admission_caches().manifest_kinds;
        if let Some(kind) = cache.get(&stored.digest) {
            return Ok(kind);
        }
        let Some(manifest) = parse(stored) else {
            return Ok(Kind::Invalid);
        };
        let kind = match self.inspected_kind(&manifest, stored).await {
            Ok(Kind::Index) => self.index_kind(&manifest).await,
            kind => kind,
        };
        match kind {
            Ok(kind) => {
                cache.insert(stored.digest.clone(), kind);
                Ok(kind)
            }
            Err(Error::BlobUnknown | Error::ManifestUnknown) => {
                let worst_case = Inspection {
                    config_has_rootfs: manifest.config_to_inspect().is_some(),
                    has_archive_layer: true,
                };
                Ok(manifest.kind(&stored.bytes, worst_case))
            }
            Err(error) => Err(error),
        }
    }

    async fn inspected_kind(
        &self,
        manifest: &Manifest,
        stored: &StoredManifest,
    ) -> Result<Kind, Error> {
        Ok(manifest.kind(
            &stored.bytes,
            self.inspection(manifest, &stored.digest).await?,
        ))
    }

    /// Classifies an index by its children, to recognize the index that clients push as a fallback
    /// for the referrers API.
    async fn index_kind(&self, index: &Manifest) -> Result<Kind, Error> {
        for child in &index.children {
            let stored = self.registry.view().manifest(&self.name, &child.digest)?;
            let stored = stored.ok_or(Error::ManifestUnknown)?;
            let Some(referrer) = parse(&stored).filter(|child| child.subject.is_some()) else {
                return Ok(Kind::Index);
            };
            let kind = self.inspected_kind(&referrer, &stored).await?;
            if !matches!(kind, Kind::Attachment | Kind::Artifact) {
                return Ok(Kind::Index);
            }
        }
        Ok(Kind::Attachment)
    }
}
