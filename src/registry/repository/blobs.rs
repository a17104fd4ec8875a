//! The blob operations of a [`Repository`]: upload, stat, read, delete and mount.
//!
//! A blob exists in a repository only if the repository has a link to it, which is its permission
//! to read the blob, whichever node stores it. An upload or mount creates a temporary link on one
//! node, and a manifest adds it to the replicated state. An `Origin` is the upstream repository of
//! a pull-through cache.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::stream;

use crate::blobs::ByteStream;
use crate::model::access::{Action, Rights};
use crate::model::oci::{Algorithm, Digest};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::links::lookup::Asked;
use crate::registry::pull::fetch::Scope;
use crate::registry::pull::peek::MAX_PEEK_BYTES;
use crate::registry::push::late_blobs::is_over_quota;
use crate::registry::range::{RangeSpec, resolve};
use crate::registry::repository::handle::Repository;
use crate::registry::types::{BlobBody, UploadId};
use crate::registry::uploads::service::Step;
use crate::registry::upstream::origin::Origin;
use crate::state::View;
use crate::util::budget::Budget;

/// How long a policy check waits for this region's bucket before it also asks other regions.
const ADMISSION_STORE_TIMEOUT: Duration = Duration::from_secs(1);

impl Repository {
    /// Opens an upload session. `algorithm` is a hint for the final digest, and `client` is the
    /// address whose session limit applies, if known.
    pub async fn start_upload(
        &self,
        algorithm: Option<Algorithm>,
        client: Option<IpAddr>,
    ) -> Result<UploadId, Error> {
        self.check_accepts_pushes()?;
        let (uploads, name) = (&self.registry.inner.uploads, &self.name);
        uploads
            .start(name, &self.principal, algorithm, client)
            .await
    }

    /// Uploads a blob in one request, and returns its size once it is durable and linked.
    pub(crate) async fn put_blob(&self, digest: &Digest, body: ByteStream) -> Result<u64, Error> {
        self.check_accepts_pushes()?;
        let uploads = &self.registry.inner.uploads;
        uploads
            .put_blob(&self.name, &self.principal, digest, body)
            .await
    }

    /// Adds a local file as a blob without copying it. Returns `false` if the file system cannot
    /// share its data.
    pub(crate) async fn link_file(&self, digest: &Digest, file: &Path) -> Result<bool, Error> {
        self.check_accepts_pushes()?;
        let uploads = &self.registry.inner.uploads;
        uploads.link_file(&self.name, digest, file).await
    }

    /// Runs one step of an upload on the node that owns its session, and returns the number of
    /// bytes received so far.
    pub(crate) async fn upload_step(
        &self,
        id: &str,
        step: Step,
        budget: Budget,
    ) -> Result<u64, Error> {
        let (uploads, name) = (&self.registry.inner.uploads, &self.name);
        uploads.step(name, &self.principal, id, step, budget).await
    }

    /// Like [`Self::upload_step`], but never forwards the step to another node.
    pub(crate) async fn upload_step_here(
        &self,
        id: &str,
        step: Step,
        budget: Budget,
    ) -> Result<u64, Error> {
        let (uploads, name, principal) =
            (&self.registry.inner.uploads, &self.name, &self.principal);
        uploads
            .step_locally(name, principal, id, step, budget)
            .await
    }

    /// Returns the size of a blob. On a local miss it asks the peers, and needs no leader (A19).
    pub(crate) async fn stat_blob(&self, digest: &Digest) -> Result<u64, Error> {
        let origin = self.registry.upstream_cache().origin_of(&self.name)?;
        let size = self.size(digest, origin.as_ref()).await?;
        size.ok_or(Error::BlobUnknown)
    }

    /// Returns the size of a blob that the repository links, or that `origin` has.
    async fn size(&self, digest: &Digest, origin: Option<&Origin>) -> Result<Option<u64>, Error> {
        let (links, cache) = (self.registry.links(), self.registry.upstream_cache());
        self.check_not_blocked_manifest(digest)?;
        if let Some(origin) = origin
            && let Some(size) = Box::pin(cache.declared_blob_size(digest, origin)).await?
            && self.check_may_fetch_blob(origin, digest).is_ok()
        {
            return Ok(Some(size));
        }
        match (
            links.linked_size(&self.name, digest, Asked::All).await?,
            origin,
        ) {
            (None, Some(origin)) => {
                self.check_may_fetch_blob(origin, digest)?;
                if Box::pin(self.would_bypass_policies(origin, digest)).await? {
                    return Ok(None);
                }
                let size = Box::pin(origin.blob_size(digest)).await?;
                if size.is_some() {
                    // If the file is here for another repository, this one may now read it too.
                    links.link_if_stored(&self.name, digest).await?;
                }
                Ok(size)
            }
            (size, _) => Ok(size),
        }
    }

    /// Like [`Self::check_may_fetch`], but anyone who was given the new image of a moved tag may read
    /// its layers while they are being fetched.
    fn check_may_fetch_blob(&self, origin: &Origin, digest: &Digest) -> Result<(), Error> {
        let cache = self.registry.upstream_cache();
        match self.check_may_fetch(origin) {
            Err(_) if cache.is_streaming(origin) && cache.is_image_part(&self.name, digest)? => {
                origin.check_allowed()
            }
            decision => decision,
        }
    }

    /// Fails if `digest` is a blocked manifest. Some registries serve their manifests as blobs too,
    /// and containerd looks for a manifest there.
    fn check_not_blocked_manifest(&self, digest: &Digest) -> Result<(), Error> {
        let (view, cache) = (self.registry.view(), self.registry.upstream_cache());
        match view.manifest_block(digest)? {
            Some(reason)
                if view.manifest_record(digest)?.is_some()
                    || view.upstream_of(&self.name)?.is_some()
                        && !cache.is_image_part(&self.name, digest)? =>
            {
                Err(Error::Denied(reason))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether `digest` is a manifest of the upstream, in a repository whose policies could
    /// refuse that manifest.
    async fn would_bypass_policies(&self, origin: &Origin, digest: &Digest) -> Result<bool, Error> {
        let (view, prefix) = (self.registry.view(), (&self.name).into());
        let has_policies = view.checks_pulls(&self.name)?
            || view.policy(&prefix)?.min_age_hours.value > 0
            || !view.trust(&prefix)?.is_empty();
        if !has_policies
            || self
                .registry
                .upstream_cache()
                .is_image_part(&self.name, digest)?
        {
            return Ok(false);
        }
        Ok(view.manifest_record(digest)?.is_some()
            || origin.check_reference(&digest.to_string()).await.is_ok())
    }

    /// Like [`Self::stat_blob`], for a HEAD request. A caller that may push will skip the upload if
    /// the blob exists, so for such a caller a node must also promise to retain the blob (A8).
    pub(crate) async fn head_blob(&self, digest: &Digest, budget: Budget) -> Result<u64, Error> {
        let upstream = self.registry.view().upstream_of(&self.name)?;
        // An open upstream is a pull-through cache that also accepts pushes.
        let accepts_pushes = upstream.is_none_or(|upstream| upstream.settings.open);
        let may_skip_upload = accepts_pushes && self.rights.has_any(Rights::PUSH);
        if !may_skip_upload {
            // The upload that follows is refused, with the reason.
            if !self.may_pull() {
                return Err(Error::BlobUnknown);
            }
            return self.stat_blob(digest).await;
        }
        // A blob that only the upstream has cannot be promised, so a push does not depend on the
        // upstream.
        let links = self.registry.links();
        let size = links
            .linked_size(&self.name, digest, Asked::Promising)
            .await?;
        let Some(size) = size else {
            self.registry
                .inner
                .uploads
                .known
                .expect_upload(&self.name, digest)?;
            return Err(Error::BlobUnknown);
        };
        // If this was the last replica, the promise fails and the client uploads the blob.
        self.registry.inventory().has_lost_object(digest).await;
        let is_promised = links.promise(&self.name, digest, budget).await?;
        if !is_promised {
            return Err(Error::BlobUnknown);
        }
        self.expect_in_manifest(digest)?;
        Ok(size)
    }

    /// Prepares for a manifest that references a blob whose upload the client will skip.
    pub(crate) fn expect_in_manifest(&self, digest: &Digest) -> Result<(), Error> {
        Ok(self
            .registry
            .replicator()
            .early_receipts
            .request(&self.name, digest)?)
    }

    /// Returns whether a quota prevents caching the blob, which is then passed through.
    fn exceeds_cache_quota(&self, digest: &Digest) -> Result<bool, Error> {
        let view = self.registry.view();
        if view.is_blob_linked(&self.name, digest)? {
            return Ok(false);
        }
        let manifest = view
            .manifests_missing_blob(&self.name, digest, None, 1)?
            .pop();
        manifest.map_or(Ok(false), |manifest| {
            is_over_quota(&view, &self.name, &manifest)
        })
    }

    async fn note_cache_read(&self, digest: &Digest, size: u64) -> Result<(), Error> {
        if let Some(entry) = self
            .registry
            .upstream_cache()
            .note_blob_read(&self.name, digest, size)
            .await?
        {
            self.registry
                .pull_tracker()
                .record(&self.name, &entry, self.puller());
        }
        Ok(())
    }

    /// Returns a presigned URL at which the client can read the blob from the bucket, if available.
    /// An `http` URL is returned only with `allows_http`.
    pub(crate) async fn signed_blob(
        &self,
        digest: &Digest,
        allows_http: bool,
    ) -> Result<Option<String>, Error> {
        let (node, links) = (self.registry.node(), self.registry.links());
        let url = node.blobs.presigned_url(digest).await?;
        let Some(url) = url.filter(|url| allows_http || url.scheme() == "https") else {
            return Ok(None);
        };
        if self.client.is_drill {
            return self.recorded_size(digest).map(|_| Some(url.into()));
        }
        self.check_not_blocked_manifest(digest)?;
        let size = links.linked_size(&self.name, digest, Asked::All).await?;
        if let Some(size) = size
            && self.registry.view().upstream_of(&self.name)?.is_some()
        {
            Box::pin(self.note_cache_read(digest, size)).await?;
        }
        Ok(size.map(|_| url.into()))
    }

    /// Opens a blob, or a range of it, from this node, another region or the upstream.
    pub(crate) async fn open_blob(
        &self,
        digest: &Digest,
        range: Option<RangeSpec>,
        budget: Budget,
    ) -> Result<BlobBody, Error> {
        self.open_blob_within(digest, range, budget, None).await
    }

    /// Opens a blob for a policy check, whose deadline is shorter than the timeout of the object
    /// store.
    pub(crate) async fn open_blob_for_admission(&self, digest: &Digest) -> Result<BlobBody, Error> {
        self.open_range_for_admission(digest, None).await
    }

    /// Like [`Self::open_blob_for_admission`], for a part of the blob.
    pub(crate) async fn open_range_for_admission(
        &self,
        digest: &Digest,
        range: Option<RangeSpec>,
    ) -> Result<BlobBody, Error> {
        let timeout = Some(ADMISSION_STORE_TIMEOUT);
        self.open_blob_within(digest, range, Budget::default(), timeout)
            .await
    }

    /// `store_timeout` limits how long this region's bucket is tried before other regions are asked
    /// as well.
    async fn open_blob_within(
        &self,
        digest: &Digest,
        range: Option<RangeSpec>,
        budget: Budget,
        store_timeout: Option<Duration>,
    ) -> Result<BlobBody, Error> {
        if self.client.is_drill {
            return Box::pin(self.peek_blob(digest, range)).await;
        }
        let registry = &self.registry;
        let origin = registry.upstream_cache().origin_of(&self.name)?;
        let size = match self.size(digest, origin.as_ref()).await? {
            Some(size) => size,
            None => {
                let is_linked = |view: &View| view.is_blob_linked(&self.name, digest);
                if !registry.metadata().confirm(budget, is_linked).await? {
                    return Err(Error::BlobUnknown);
                }
                let blob = registry.view().blob(digest)?;
                blob.ok_or(Error::BlobUnknown)?.size
            }
        };
        // A policy check that needs the head of a layer must not download all of it.
        let is_peek = store_timeout.is_some() && range.is_some();
        let range = resolve(range, size)?;
        let may_store = !is_peek
            && registry.node().may_store(digest, Some(&self.name))?
            && !(origin.is_some() && self.exceeds_cache_quota(digest)?);
        let scope = Scope {
            repository: Some(&self.name),
            origin: origin.as_ref(),
            account: self.actor(),
        };
        let fallback = (may_store, scope);
        // Recorded here, so that a read that starts a fetch counts too.
        registry.local_blobs().last_read.record(digest);
        let fetcher = registry.fetcher();
        let read =
            fetcher.read_replica(digest, range.clone(), size, fallback, budget, store_timeout);
        let (source, body) = read.await?;
        if origin.is_some() && store_timeout.is_none() {
            Box::pin(self.note_cache_read(digest, size)).await?;
        }
        Ok(BlobBody {
            size,
            range,
            source,
            body,
        })
    }

    /// Returns the size of a blob that the replicated state links. Unlike [`Self::stat_blob`], this
    /// renews no link and asks no other node.
    fn recorded_size(&self, digest: &Digest) -> Result<u64, Error> {
        self.check_not_blocked_manifest(digest)?;
        let view = self.registry.view();
        if !view.is_blob_linked(&self.name, digest)? {
            return Err(Error::BlobUnknown);
        }
        view.blob_size(digest)?.ok_or(Error::BlobUnknown)
    }

    /// Reads the start of a blob for a drill, up to the end of `range` or [`MAX_PEEK_BYTES`].
    async fn peek_blob(
        &self,
        digest: &Digest,
        range: Option<RangeSpec>,
    ) -> Result<BlobBody, Error> {
        let size = self.recorded_size(digest)?;
        let len = resolve(range, size)?.end.min(MAX_PEEK_BYTES);
        let (source, bytes) = self.registry.fetcher().peek(digest, len).await?;
        Ok(BlobBody {
            size,
            range: 0..len,
            source,
            body: Box::pin(stream::iter([Ok(bytes)])),
        })
    }

    /// Unlinks a blob from the repository, and returns the log index of the deletion.
    pub(crate) async fn delete_blob(&self, digest: &Digest, budget: Budget) -> Result<u64, Error> {
        let (node, links) = (self.registry.node(), self.registry.links());
        if links
            .linked_size(&self.name, digest, Asked::All)
            .await?
            .is_none()
        {
            return Err(Error::BlobUnknown);
        }
        let delete = pb::DeleteBlob {
            repository: self.name.to_string(),
            digest: digest.to_string(),
            actor: self.actor().to_owned(),
        };
        // This invalidates older local links on all nodes, but not links created afterwards.
        node.commit(Body::DeleteBlob(delete), budget).await
    }

    /// Links a blob from another repository, on this node or on a peer that has the file. Returns
    /// `false` if the client must upload it instead (G8).
    ///
    /// If `from` is `None`, any repository that the caller may pull from can be the source.
    pub(crate) async fn mount_blob(
        &self,
        digest: &Digest,
        from: Option<&Repository>,
    ) -> Result<bool, Error> {
        let inventory = self.registry.inventory();
        if self.mount_here(digest, from).await? && !inventory.has_lost_object(digest).await {
            return Ok(true);
        }
        // A peer would apply the account's full permissions instead of the token's scopes.
        if from.is_none() && self.principal.scopes.is_some() {
            return Ok(false);
        }
        let (links, from) = (self.registry.links(), from.map(|from| &from.name));
        Ok(links
            .mount_on_peers(&self.name, digest, from, &self.principal)
            .await?)
    }

    /// Like [`Self::mount_blob`], on this node only. Requires that this node has the file and may
    /// keep it, because a link promises to retain the file (A8).
    pub(crate) async fn mount_here(
        &self,
        digest: &Digest,
        from: Option<&Repository>,
    ) -> Result<bool, Error> {
        let registry = &self.registry;
        let is_here = registry.node().blobs.stat(digest).await?.is_some();
        let may_keep = registry.node().accepts_blobs_of(&self.name)?;
        if !is_here || !may_keep || !registry.links().presence.can_promise() {
            return Ok(false);
        }
        let sources = match from {
            Some(from) => vec![from.clone()],
            None => {
                let names = registry.links().mount_sources(digest)?;
                let pullable = |name| registry.authorize(&self.principal, Action::Pull, name);
                names.iter().flat_map(pullable).collect()
            }
        };
        // Read first, so that a delete after the checks below invalidates the new link.
        let index = registry.view().applied_index()?;
        for source in sources {
            let name = &source.name;
            if registry.view().is_blob_linked(name, digest)?
                || registry.links().renew(name, digest).await?.is_some()
            {
                registry.links().create(&self.name, digest, index).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}
