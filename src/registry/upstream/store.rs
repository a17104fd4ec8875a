//! Stores upstream content: commits fetched manifests, and fetches and links their blobs.
//!
//! Linking a blob permits a repository to read it. An `Origin` is the upstream repository that a
//! local repository caches.
//!
//! Invariants: a blob is linked to a repository only after the upstream has confirmed that the
//! repository contains it (I2), and it is stored only in a region that the `regions` policy allows
//! (A20).

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::model::oci::{Descriptor, Digest, Manifest, Reference};
use crate::model::proto::peer::v1::AskForRequest;
use crate::net::remote::FetchedManifest;
use crate::registry::error::Error;
use crate::registry::push::late_blobs::{parsed_manifest, quota_refusal, unlinked_blobs};
use crate::registry::push::manifest::Actor;
use crate::registry::push::receipts::Ack;
use crate::registry::types::{Precondition, PutManifest};
use crate::registry::upstream::backlog::Job;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, parse, unsupported_format};
use crate::util::budget::Budget;

/// The maximum number of manifests in one image, including those of nested indexes.
pub(super) const MAX_MANIFESTS: usize = 4096;
pub(super) const MAX_CONCURRENT_FETCHES: usize = 3;
const DELEGATE_TIMEOUT: Duration = Duration::from_secs(600);

/// How a manifest that an index lists, but the upstream lacks, is treated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    Fails,
    /// It is skipped if the upstream has another one. An index may list platforms that its registry
    /// never had.
    IsTolerated,
}

impl UpstreamCache {
    /// Commits a fetched manifest. For a tag, `previous` is its expected current digest. If the tag
    /// has changed meanwhile, for example by a push, it is left as it is.
    pub(super) async fn commit_manifest(
        &self,
        origin: &Origin,
        reference: &Reference,
        previous: Option<Digest>,
        fetched: FetchedManifest,
    ) -> Result<(), Error> {
        let mut precondition = Precondition::default();
        match (reference, previous) {
            (Reference::Digest(_), _) => {}
            (Reference::Tag(_), Some(previous)) => {
                precondition.if_match = vec![previous.to_string()]
            }
            (Reference::Tag(_), None) => precondition.if_none_match = vec!["*".to_owned()],
        }
        let put = PutManifest {
            reference: reference.clone(),
            tags: Vec::new(),
            // Some registries send a content type that contradicts the manifest.
            content_type: None,
            bytes: fetched.bytes,
            precondition,
        };
        let actor = Actor::system(&origin.upstream.settings.host, Ack::OneRegion, true);
        let (name, budget) = (origin.repository.clone(), Budget::default());
        let pushed = self.manifests.push(name, actor, put, false, budget);
        match origin.activity.during(Box::pin(pushed)).await {
            Ok(_) | Err(Error::PreconditionFailed(_)) => Ok(()),
            Err(Error::ManifestInvalid(reason)) => Err(unsupported_format(origin, reason)),
            Err(error) => Err(error),
        }
    }

    /// Caches the given manifests of an admitted image, and the children of those that are indexes.
    /// Returns the manifests that have layers, whose blobs are not fetched yet.
    pub(super) async fn cache_manifests(
        &self,
        origin: &Origin,
        roots: Vec<Digest>,
        absence: Absence,
    ) -> Result<Vec<Digest>, Error> {
        let mut pending = Vec::from_iter(roots.into_iter().rev().map(|it| (it, absence)));
        let (needs_image, mut seen, mut images) =
            (!pending.is_empty(), BTreeSet::new(), Vec::new());
        while let Some((digest, absence)) = pending.pop() {
            if !seen.insert(digest.clone()) {
                continue;
            }
            if seen.len() > MAX_MANIFESTS {
                return Err(unsupported_format(
                    origin,
                    format!("more than {MAX_MANIFESTS} manifests"),
                ));
            }
            let manifest = match self.cache_child(origin, &digest).await {
                Err(Error::ManifestUnknown) if absence == Absence::IsTolerated => continue,
                manifest => manifest?,
            };
            let children = child_manifests(&manifest);
            if children.is_empty() {
                images.push(digest);
            }
            pending.extend(children.into_iter().map(|it| (it, Absence::IsTolerated)));
        }
        if needs_image && images.is_empty() {
            return Err(Error::ManifestUnknown);
        }
        Ok(images)
    }

    async fn cache_child(&self, origin: &Origin, digest: &Digest) -> Result<Manifest, Error> {
        if let Some(manifest) = parsed_manifest(&self.node.view(), &origin.repository, digest)? {
            return Ok(manifest);
        }
        let fetched = origin.manifest(&digest.to_string()).await?;
        let (manifest, reference) = (parse(origin, &fetched)?, Reference::Digest(digest.clone()));
        self.commit_manifest(origin, &reference, None, fetched)
            .await?;
        let artifacts = Job::Artifacts(origin.repository.clone(), digest.clone());
        origin.activity.during(self.enqueue(artifacts)).await;
        Ok(manifest)
    }

    /// Fetches the absent blobs of one manifest and links them in the replicated state.
    pub(super) async fn complete_manifest(
        &self,
        origin: &Origin,
        digest: &Digest,
    ) -> Result<(), Error> {
        let name = &origin.repository;
        let blobs = unlinked_blobs(&self.node.view(), name, digest)?;
        if blobs.is_empty() {
            return Ok(());
        }
        if self.node.accepts_blobs_of(name)? {
            self.fetch_blobs(origin, blobs).await?;
            let recommit = self.manifests.recommit(name, digest, Ack::OneRegion);
            origin.activity.during(Box::pin(recommit)).await?;
        } else {
            self.delegate(origin, &Reference::Digest(digest.clone()))
                .await?;
        }
        match unlinked_blobs(&self.node.view(), name, digest)?.first() {
            None => Ok(()),
            Some(blob) => Err(Error::Unavailable(format!(
                "blob {} of {name} is not cached yet; try again",
                blob.digest
            ))),
        }
    }

    /// Has the nearest region that may store the repository's blobs update a tag or complete a
    /// manifest.
    pub(super) async fn delegate(
        &self,
        origin: &Origin,
        reference: &Reference,
    ) -> Result<(), Error> {
        let name = &origin.repository;
        let mut reason = format!("no region that may store blobs of {name} is reachable");
        let (peers, eligible) = (&self.node.peers, self.node.eligible_nodes(name)?);
        for node in self.node.replication_targets(&BTreeSet::new(), &eligible) {
            // Asks the peer to do the fetch. The response's `obstacle` is empty on success.
            let request = AskForRequest {
                repository: name.to_string(),
                reference: reference.to_string(),
            };
            match origin
                .activity
                .during(peers.ask_for(node, request, DELEGATE_TIMEOUT))
                .await
            {
                Ok(response) if response.obstacle.is_empty() => {
                    let applied = self.node.metadata.confirm(Budget::default(), |_| Ok(()));
                    return Ok(applied.await?);
                }
                Ok(response) if response.denied => return Err(Error::Denied(response.obstacle)),
                Ok(response) => reason = response.obstacle,
                Err(error) => {
                    tracing::debug!(%node, %error, "failed to delegate an upstream fetch")
                }
            }
        }
        Err(Error::Unavailable(reason))
    }

    /// Makes the blobs readable in the repository. `ReferencesUnknown` lists those that the
    /// upstream lacks.
    pub(super) async fn fetch_blobs(
        &self,
        origin: &Origin,
        mut blobs: Vec<Descriptor>,
    ) -> Result<(), Error> {
        blobs.retain(|blob| !blob.is_foreign());
        if let Some(reason) = quota_refusal(&self.node.view(), &origin.repository, &blobs)? {
            return Err(Error::Denied(reason));
        }
        let digests: Vec<Digest> = blobs.into_iter().map(|blob| blob.digest).collect();
        let linked = self.links.linked_sizes(&origin.repository, &digests);
        let mut sizes = origin
            .activity
            .during(Box::pin(linked))
            .await?
            .sizes
            .into_iter();
        let mut absent = digests;
        absent.retain(|_| sizes.next().flatten().is_none());
        let fetch = |digest: Digest| async move {
            let exists = self.fetcher.fetch_from_upstream(origin, &digest).await?;
            Ok::<_, Error>((!exists).then_some(digest))
        };
        let fetched = stream::iter(absent)
            .map(fetch)
            .buffer_unordered(MAX_CONCURRENT_FETCHES);
        let unknown: Vec<Option<Digest>> = fetched.try_collect().await?;
        let unknown: Vec<Digest> = unknown.into_iter().flatten().collect();
        if unknown.is_empty() {
            Ok(())
        } else {
            Err(Error::ReferencesUnknown(unknown))
        }
    }
}

/// Returns the digests of the children of an index that are manifests.
pub(super) fn child_manifests(manifest: &Manifest) -> Vec<Digest> {
    let children = manifest.children.iter().filter(|child| child.is_manifest());
    children.map(|child| child.digest.clone()).collect()
}
