//! The [`UpstreamCache`] type, and its queries about configured upstreams and their health.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::upstream::Upstream;
use crate::net::remote::{Remote, RemoteError};
use crate::registry::admission::cache::SignatureCache;
use crate::registry::error::Error;
use crate::registry::links::table::Links;
use crate::registry::local::node::LocalNode;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::push::manifest::ManifestWriter;
use crate::registry::upstream::backlog::{Job, Journal};
use crate::registry::upstream::claims::Claims;
use crate::registry::upstream::origin::{Origin, Remotes};
use crate::registry::upstream::tag_checks::TagChecks;
use crate::registry::upstream::tag_lists::TagLists;
use crate::registry::upstream::updates::Updates;

/// The pull-through cache for upstream registries.
pub(crate) struct UpstreamCache {
    pub(super) node: Arc<LocalNode>,
    pub(super) links: Arc<Links>,
    pub(super) claims: Arc<Claims>,
    pub(super) fetcher: Arc<BlobFetcher>,
    pub(super) manifests: Arc<ManifestWriter>,
    /// Shared with pull admission.
    pub(super) signatures: Arc<SignatureCache>,
    remotes: Remotes,
    pub(super) updates: Updates,
    pub(super) tag_checks: TagChecks,
    pub(super) tag_lists: TagLists,
    /// When a name with two readings was last refused, and the reason.
    pub(super) last_ambiguity: Mutex<Option<(Instant, String)>>,
}

impl UpstreamCache {
    pub fn new(
        node: &Arc<LocalNode>,
        links: &Arc<Links>,
        claims: &Arc<Claims>,
        fetcher: &Arc<BlobFetcher>,
        manifests: &Arc<ManifestWriter>,
        signatures: Arc<SignatureCache>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            links: links.clone(),
            claims: claims.clone(),
            fetcher: fetcher.clone(),
            manifests: manifests.clone(),
            signatures,
            remotes: Remotes::default(),
            updates: Updates::default(),
            tag_checks: TagChecks::default(),
            tag_lists: TagLists::default(),
            last_ambiguity: Mutex::default(),
        })
    }

    /// Returns the upstream repository that `repository` caches, or `None` if it is not a cache.
    pub fn origin_of(&self, repository: &RepositoryName) -> Result<Option<Origin>, Error> {
        self.remotes.origin(&self.node.view(), repository)
    }

    pub(super) fn client_for(&self, upstream: &Upstream) -> Result<Arc<Remote>, RemoteError> {
        let connection = self.remotes.connection(&self.node.view(), upstream)?;
        Ok(connection.remote.clone())
    }

    /// Returns the configured upstreams.
    pub fn list(&self) -> Vec<Upstream> {
        self.node.view().upstreams().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to list upstreams");
            Vec::new()
        })
    }

    /// Checks that a client can be built with an upstream's CA, without contacting it.
    pub fn check_settings(&self, upstream: &Upstream) -> Result<(), String> {
        let remote = Remote::new(&upstream.settings.address, None, &upstream.settings.ca);
        remote.map(drop).map_err(|error| error.to_string())
    }

    /// Returns the error of this node's last request to the upstream, if that request failed.
    pub fn last_error(&self, upstream: &Upstream) -> Option<String> {
        let remote = self.client_for(upstream);
        let error = remote.map_or_else(Some, |remote| remote.last_error());
        error.map(|error| error.to_string())
    }

    /// Returns the last error of every failing upstream, by its name.
    pub fn errors_by_name(&self) -> BTreeMap<String, String> {
        let entry = |upstream: &Upstream| Some((upstream.name.clone(), self.last_error(upstream)?));
        self.list().iter().filter_map(entry).collect()
    }

    /// Returns the last error of every failing upstream, with its effect on pushes.
    pub fn last_errors(&self) -> Vec<String> {
        let describe = |upstream: &Upstream| {
            let error = self.last_error(upstream)?;
            // An open upstream's repositories accept pushes as well as caching its images.
            Some(if upstream.settings.open {
                format!(
                    "{error}; pushes fail if the client first checks for a tag or manifest that is not cached"
                )
            } else {
                error
            })
        };
        self.list().iter().filter_map(describe).collect()
    }

    /// Returns the size of a blob that is not cached yet, as declared by a cached manifest.
    ///
    /// Returns `None` if the blob may already be here for another repository. Referencing a digest
    /// grants no access to it (I2), so the upstream must then confirm that it has the blob.
    pub async fn declared_blob_size(
        &self,
        digest: &Digest,
        origin: &Origin,
    ) -> Result<Option<u64>, Error> {
        let view = self.node.view();
        let fetch = self.fetcher.in_flight(digest);
        let fetch_origin = fetch.as_ref().and_then(|fetch| fetch.origin.as_ref());
        let is_fetching_for_origin =
            fetch_origin.is_some_and(|fetch_origin| fetch_origin.repository == origin.repository);
        if !is_fetching_for_origin
            && (fetch.is_some()
                || view.blob(digest)?.is_some()
                || !matches!(self.node.blobs.stat(digest).await, Ok(None)))
        {
            return Ok(None);
        }
        let manifests = view.manifests_missing_blob(&origin.repository, digest, None, 1)?;
        let Some(manifest) = manifests.first() else {
            return Ok(None);
        };
        let (record, digest_text) = (view.manifest_record(manifest)?, digest.to_string());
        let mut blobs = record.unwrap_or_default().blobs.into_iter();
        let descriptor = blobs.find(|blob| blob.digest == digest_text);
        Ok(descriptor.map(|blob| blob.size))
    }

    pub(super) fn journal(&self) -> Journal {
        Journal(self.node.metadata.local())
    }

    /// Adds a job that survives a restart. A failure is only logged, because the pull has
    /// succeeded.
    pub(super) async fn enqueue(&self, job: Job) {
        let metadata = &self.node.metadata;
        let added = self.journal().add(&job, metadata.wall_ms());
        if let Err(error) = added.and(metadata.sync().await) {
            tracing::warn!(%job, %error, "failed to queue a cache completion job");
        }
    }
}
