//! Links blobs that arrive after their manifest. That happens in the pull-through cache, and under
//! the policy `sparse=allow`, which accepts a manifest whose blobs are absent.
//!
//! A link is a repository's permission to read a blob. A late blob has only a temporary link on
//! this node. Committing the manifest again adds the link to the replicated state, so that the blob
//! is retained and replicated like any other.
//!
//! Invariants: only blobs that this node has a valid link for are added, and a deleted manifest is
//! never restored.

use std::time::Duration;

use crate::model::oci::{Descriptor, Digest, Manifest, Reference, RepositoryName};
use crate::registry::error::Error;
use crate::registry::push::manifest::{Actor, ManifestWriter};
use crate::registry::push::receipts::Ack;
use crate::registry::types::{Precondition, PutManifest};
use crate::state::View;
use crate::util::budget::Budget;

const PAGE_SIZE: usize = 500;
/// The budget for one manifest. After a timeout, the next round tries again.
const RECOMMIT_TIMEOUT: Duration = Duration::from_secs(10);

impl ManifestWriter {
    /// Recommits each manifest that lacks a blob for which this node has a local link.
    pub async fn link_late_blobs(&self) -> Result<(), Error> {
        if !self.node.view().has_absent_blobs()? {
            return Ok(());
        }
        let mut after = None;
        loop {
            let (links, next) = self.links.page(after.as_deref())?;
            for (repository, digest) in &links {
                self.link_late_blob(repository, digest).await?;
            }
            match next {
                Some(key) => after = Some(key),
                None => return Ok(()),
            }
        }
    }

    async fn link_late_blob(
        &self,
        repository: &RepositoryName,
        blob: &Digest,
    ) -> Result<(), Error> {
        let mut after: Option<Digest> = None;
        loop {
            let view = self.node.view();
            let page = view.manifests_missing_blob(repository, blob, after.as_ref(), PAGE_SIZE)?;
            if page.is_empty() {
                return Ok(());
            }
            let is_cache = view.upstream_of(repository)?.is_some();
            for manifest in &page {
                // Renewing the link would keep files on disk that the quota does not count.
                if is_cache && is_over_quota(&self.node.view(), repository, manifest)? {
                    continue;
                }
                if self.links.renew(repository, blob).await?.is_none() {
                    return Ok(());
                }
                match self.recommit(repository, manifest, Ack::OneRegion).await {
                    Ok(()) => {
                        tracing::info!(%repository, %manifest, "linked blobs that arrived after their manifest")
                    }
                    // No quorum, or no other region: the next round tries again.
                    Err(error) if error.is_unavailable() => return Err(error),
                    Err(error) => {
                        tracing::debug!(%repository, %manifest, %error, "failed to link blobs that arrived after their manifest")
                    }
                }
            }
            after = page.last().cloned();
        }
    }

    /// Records a manifest again, which links the blobs that have arrived since.
    pub async fn recommit(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
        ack: Ack,
    ) -> Result<(), Error> {
        let Some(stored) = self.node.view().manifest(repository, manifest)? else {
            return Ok(());
        };
        let put = PutManifest {
            reference: Reference::Digest(manifest.clone()),
            tags: Vec::new(),
            content_type: Some(stored.media_type),
            bytes: stored.bytes,
            precondition: Precondition::default(),
        };
        let record = self.node.view().held_manifest(repository, manifest)?;
        let (name, budget) = (repository.clone(), Budget::new(RECOMMIT_TIMEOUT));
        // No client is involved. The manifest already exists and gets no new tag.
        let is_cached = record.is_some_and(|record| record.fetched);
        let actor = Actor::system("anonymous", ack, is_cached);
        self.push(name, actor, put, true, budget).await?;
        Ok(())
    }
}

/// Returns the parsed manifest, or `None` if the repository does not have it.
pub(crate) fn parsed_manifest(
    view: &View,
    name: &RepositoryName,
    digest: &Digest,
) -> Result<Option<Manifest>, Error> {
    let stored = view.manifest(name, digest)?;
    let parsed = stored.map(|stored| Manifest::parse(Some(&stored.media_type), &stored.bytes));
    parsed.transpose().map_err(Error::internal)
}

/// Returns the blobs that a manifest references but does not link in the replicated state.
pub(crate) fn unlinked_blobs(
    view: &View,
    name: &RepositoryName,
    digest: &Digest,
) -> Result<Vec<Descriptor>, Error> {
    let absent = view.held_manifest(name, digest)?.unwrap_or_default().absent;
    let manifest = parsed_manifest(view, name, digest)?;
    let mut unlinked = Vec::new();
    for blob in manifest.into_iter().flat_map(|manifest| manifest.blobs) {
        if absent.contains(&blob.digest.to_string()) && !view.has_manifest(name, &blob.digest)? {
            unlinked.push(blob);
        }
    }
    Ok(unlinked)
}

/// Returns whether linking the absent blobs of a manifest is certain to exceed a quota.
pub(crate) fn is_over_quota(
    view: &View,
    name: &RepositoryName,
    manifest: &Digest,
) -> Result<bool, Error> {
    Ok(quota_refusal(view, name, &unlinked_blobs(view, name, manifest)?)?.is_some())
}

/// Returns the reason why `blobs` exceed a quota, if they do. Counts only blobs that no repository
/// references, because the quota may already include the others.
pub(crate) fn quota_refusal(
    view: &View,
    name: &RepositoryName,
    blobs: &[Descriptor],
) -> Result<Option<String>, Error> {
    let mut bytes = 0u64;
    for blob in blobs {
        if view
            .blob(&blob.digest)?
            .is_none_or(|record| record.refs == 0)
        {
            bytes = bytes.saturating_add(blob.size);
        }
    }
    Ok(view.quota_error(name, bytes)?.filter(|_| bytes > 0))
}
