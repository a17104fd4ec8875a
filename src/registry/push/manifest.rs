//! Commits a pushed or cached manifest to the log, once enough regions have issued receipts for
//! every blob that it references (D3). `retag.rs` has the exception for a stored manifest.
//!
//! A link is a repository's permission to read a blob. The policy `sparse=allow` accepts a manifest
//! whose blobs are absent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::consensus::WriteError;
use crate::model::access::{Effect, Rights};
use crate::model::oci::{Algorithm, Descriptor, Digest, Manifest, Reference, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::outcome::Result as Outcome;
use crate::model::topology::{NodeId, RegionName};
use crate::registry::error::Error;
use crate::registry::links::lookup::LOOKUP_RETRY_INTERVAL;
use crate::registry::links::table::Links;
use crate::registry::local::node::LocalNode;
use crate::registry::push::receipts::{Ack, PushReceipts, UnderReplicated, Wait};
use crate::registry::push::replicator::Replicator;
use crate::registry::types::{ManifestPut, PutManifest};
use crate::util::budget::Budget;

/// A pull waits this long for receipts. After that, its manifest is cached without blobs, which are
/// linked later.
const CACHE_RECEIPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The author of a manifest push, with its permissions and the kind of push.
pub(crate) struct Actor {
    pub name: String,
    pub rights: Rights,
    pub ack: Ack,
    /// Set when the manifest comes from the upstream, so its blobs may be fetched later.
    pub is_from_upstream: bool,
    /// Set when the push is part of an import.
    pub import: Option<pb::Import>,
    /// Set when the registry attaches its own scan report.
    pub is_internal: bool,
    /// Set when the manifest is copied from a repository that the author may pull from. That
    /// repository's links then stand in for uploads.
    pub copied_from: Option<RepositoryName>,
}

impl Actor {
    /// Returns an actor with all permissions, for a push that no client requested.
    pub fn system(name: &str, ack: Ack, is_from_upstream: bool) -> Actor {
        Actor {
            name: name.to_owned(),
            rights: Rights::ADMIN,
            ack,
            is_from_upstream,
            import: None,
            is_internal: false,
            copied_from: None,
        }
    }
}

impl PutManifest {
    /// Parses the manifest and verifies its digest.
    pub(crate) fn validate(&self) -> Result<(Digest, Manifest), Error> {
        let manifest = Manifest::parse(self.content_type.as_deref(), &self.bytes)
            .map_err(|error| Error::ManifestInvalid(error.to_string()))?;
        let Reference::Digest(expected) = &self.reference else {
            return Ok((Digest::of(Algorithm::Sha256, &self.bytes), manifest));
        };
        let actual = Digest::of(expected.algorithm(), &self.bytes);
        if actual != *expected {
            return Err(Error::DigestMismatch(format!(
                "manifest digest mismatch: expected {expected}, got {actual}"
            )));
        }
        Ok((actual, manifest))
    }
}

/// A validated push that still lacks its receipts.
pub(super) struct PreparedPush {
    pub name: RepositoryName,
    pub digest: Digest,
    /// The blobs that need receipts.
    pub present: Vec<Descriptor>,
    /// The log index at which the repository was allowed to read the blobs.
    pub index: u64,
    pub command: pb::PutManifest,
}

/// A push that may be acknowledged.
pub(super) struct Committed {
    pub index: u64,
    /// Set if too few regions can store the blobs and the policy accepts the push anyway.
    pub under_replicated: Option<UnderReplicated>,
}

/// Commits manifests to the replicated state.
pub(crate) struct ManifestWriter {
    pub(in crate::registry) node: Arc<LocalNode>,
    pub(in crate::registry) links: Arc<Links>,
    pub(in crate::registry) replicator: Arc<Replicator>,
}

impl ManifestWriter {
    /// Splits a manifest's blobs into those that the repository links and those that are absent.
    /// Referencing a digest grants no access to it. Absent foreign layers are in neither list.
    ///
    /// Fails if a blob is absent without permission, unless the manifest comes from an upstream.
    /// While an unresponsive region may have promised an absent blob to this push (A8), retries within
    /// the budget and then fails with `WaitedForPeer`, even under `sparse=allow`.
    async fn readable_blobs(
        &self,
        repository: &RepositoryName,
        manifest: &Manifest,
        (actor, is_recommit): (&Actor, bool),
        budget: Budget,
    ) -> Result<(Vec<Descriptor>, Vec<Descriptor>), Error> {
        let linked_in = actor.copied_from.as_ref().unwrap_or(repository);
        let digests = manifest.blobs.iter().map(|blob| blob.digest.clone());
        let digests: Vec<Digest> = digests.collect();
        let mut waiting = None;
        loop {
            let linked = self.links.linked_sizes(linked_in, &digests).await?;
            let (mut present, mut absent) = (Vec::new(), Vec::new());
            for (blob, size) in manifest.blobs.iter().cloned().zip(linked.sizes) {
                match size {
                    None if blob.is_foreign() => {}
                    None => absent.push(blob),
                    Some(size) if size != blob.size => {
                        return Err(Error::ManifestInvalid(format!(
                            "blob {} is {size} bytes, but the manifest specifies {}",
                            blob.digest, blob.size
                        )));
                    }
                    Some(_) => present.push(blob),
                }
            }
            if absent.is_empty() || actor.is_from_upstream {
                return Ok((present, absent));
            }
            let is_sparse = self.node.view().policy(&repository.into())?.sparse.value;
            let unknown = self.unknown_blobs(repository, manifest, &absent)?;
            // A recommit acknowledges nothing, and only links the blobs that have arrived.
            if unknown.is_empty() || is_sparse && is_recommit {
                return Ok((present, absent));
            }
            // `sparse=allow` excuses a blob that was never sent, but not one that a region has accepted.
            let unresponsive =
                self.undecided_regions(repository, &unknown, &linked.unresponsive)?;
            if unresponsive.is_empty() {
                return match is_sparse {
                    true => Ok((present, absent)),
                    false => Err(Error::ReferencesUnknown(unknown)),
                };
            }
            if budget.is_spent() {
                let regions: Vec<String> = unresponsive.iter().map(ToString::to_string).collect();
                return Err(Error::WaitedForPeer(format!(
                    "no reachable region has {} in {repository}, but an unreachable region ({}) \
                     may have it; push again when `roadstead status` shows that region is up, or \
                     upload the missing content",
                    unknown[0],
                    regions.join(", ")
                )));
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            tokio::time::sleep(LOOKUP_RETRY_INTERVAL.min(budget.remaining())).await;
        }
    }

    /// Returns the regions that may have promised one of the `unknown` blobs, and have not denied it.
    ///
    /// A node keeps its local links when a failover or a drain ends its duty, and confirms none of
    /// them until it has handed them over. Its silence therefore counts, like that of a data node.
    fn undecided_regions(
        &self,
        repository: &RepositoryName,
        unknown: &[Digest],
        unresponsive: &[NodeId],
    ) -> Result<BTreeSet<RegionName>, Error> {
        let view = self.node.view();
        let (nodes, now_ms) = (view.nodes()?, view.log_time_ms()?);
        let allowed = view.regions(repository)?;
        let grace_ms = self.node.metadata.tuning().gc_grace_ms;
        let had_failover = |region: &RegionName| {
            nodes.iter().any(|node| {
                let is_recent = now_ms.saturating_sub(node.took_over_ms) < grace_ms;
                node.region == *region && node.took_over_ms > 0 && is_recent
            })
        };
        let mut regions = BTreeSet::new();
        for node in nodes.iter().filter(|node| unresponsive.contains(&node.id)) {
            let may_have_link = if node.draining {
                self.node.peers.is_reachable(node.id)
            } else {
                node.keeps_blobs() || had_failover(&node.region)
            };
            if may_have_link && node.boot > 0 && allowed.has(&node.region) {
                regions.insert(node.region.clone());
            }
        }
        for digest in unknown {
            if self.links.awaits_handover(repository, digest)? {
                regions.insert(self.node.region().clone());
            }
        }
        Ok(regions)
    }

    /// Returns the digests of the `absent` blobs, except that of a stored manifest that an index
    /// lists with a non-manifest media type.
    fn unknown_blobs(
        &self,
        repository: &RepositoryName,
        manifest: &Manifest,
        absent: &[Descriptor],
    ) -> Result<Vec<Digest>, Error> {
        let view = self.node.view();
        let mut unknown = Vec::new();
        for Descriptor { digest, .. } in absent {
            if !(manifest.is_index && view.has_manifest(repository, digest)?) {
                unknown.push(digest.clone());
            }
        }
        Ok(unknown)
    }

    /// Makes `present` name the same foreign layers as the stored manifest, if there is one. Every
    /// repository links and releases that manifest's blobs, so any other list would be miscounted.
    fn match_stored_foreign_layers(
        &self,
        digest: &Digest,
        manifest: &Manifest,
        present: &mut Vec<Descriptor>,
    ) -> Result<(), Error> {
        let view = self.node.view();
        let foreign = Vec::from_iter(manifest.blobs.iter().filter(|blob| blob.is_foreign()));
        if foreign.is_empty() {
            return Ok(());
        }
        let Some(stored) = view.manifest_record(digest)? else {
            return Ok(());
        };
        let listed = stored.blob_digests()?;
        for layer in foreign {
            if listed.iter().all(|(blob, _)| *blob != layer.digest) {
                present.retain(|blob| blob != layer);
            } else if !present.contains(layer)
                && view.blob(&layer.digest)?.is_some_and(|blob| blob.refs > 0)
            {
                present.push(layer.clone());
            }
        }
        Ok(())
    }

    /// Validates a manifest, collects receipts for its blobs, and commits it. Once the commit
    /// starts, it continues even if the caller is canceled.
    ///
    /// With `is_recommit`, only links late blobs, and only if the repository still has the
    /// manifest.
    pub async fn push(
        &self,
        name: RepositoryName,
        actor: Actor,
        put: PutManifest,
        is_recommit: bool,
        mut budget: Budget,
    ) -> Result<ManifestPut, Error> {
        let (digest, manifest) = put.validate()?;
        let mut tags = match &put.reference {
            Reference::Digest(_) => Vec::new(),
            Reference::Tag(tag) => vec![tag.clone()],
        };
        tags.extend(put.tags.iter().cloned());
        let index = self.node.view().applied_index()?;
        let is_fetched = actor.is_from_upstream;
        let readable = self.readable_blobs(&name, &manifest, (&actor, is_recommit), budget);
        let (mut present, absent) = readable.await?;
        // An untagged push in another region may have just stored the manifest.
        if manifest.blobs.iter().any(Descriptor::is_foreign) {
            self.node.metadata.full_refresh().await;
        }
        self.match_stored_foreign_layers(&digest, &manifest, &mut present)?;
        // Under `sparse=allow`, a source that was just deleted would be copied without its blobs.
        if let Some(source) = &actor.copied_from
            && !self.node.view().has_manifest(source, &digest)?
        {
            return Err(Error::ManifestUnknown);
        }
        let annotations_json = if manifest.annotations.is_empty() {
            String::new()
        } else {
            serde_json::to_string(&manifest.annotations).map_err(Error::internal)?
        };
        let subject = manifest.subject.map(|subject| subject.digest);
        let mut referenced: Vec<&Descriptor> = present.iter().chain(&absent).collect();
        referenced.sort_by_key(|blob| &blob.digest);
        let blob_ref = |blob: &Descriptor| pb::BlobRef {
            digest: blob.digest.to_string(),
            size: blob.size,
        };
        let digest_of = |blob: &Descriptor| blob.digest.to_string();
        let command = pb::PutManifest {
            repository: name.to_string(),
            digest: digest.to_string(),
            media_type: manifest.media_type.clone(),
            bytes: put.bytes,
            tags: tags.iter().map(ToString::to_string).collect(),
            blobs: referenced.into_iter().map(blob_ref).collect(),
            children: manifest.children.iter().map(digest_of).collect(),
            subject: subject.as_ref().map_or(String::new(), Digest::to_string),
            artifact_type: manifest.artifact_type.clone().unwrap_or_default(),
            annotations_json,
            receipts: Vec::new(),
            precondition: put.precondition.into_proto(),
            may_not_create: !Effect::CreateTag.is_allowed_by(actor.rights),
            may_not_overwrite: !Effect::MoveTag.is_allowed_by(actor.rights),
            actor: actor.name,
            pushed_at_ms: self.node.metadata.wall_ms(),
            absent: absent.iter().map(digest_of).collect(),
            again: is_recommit,
            // Set later if the push is accepted with fewer replicas than the policy requires.
            unmet: false,
            fetched: is_fetched,
            import: actor.import,
            internal: actor.is_internal,
            retag: false,
        };
        let ack = if is_fetched { actor.ack } else { Ack::Policy };
        self.links.unfinished.record_activity(&name);
        let mut push = PreparedPush {
            name,
            digest,
            present,
            index,
            command,
        };
        let mut retagged = None;
        if !is_fetched && !is_recommit {
            if push.present.is_empty() {
                self.wait_for_regions(&push.name, budget).await?;
            }
            retagged = Box::pin(self.retag(&push, &mut budget)).await?;
        }
        let committed = match retagged {
            Some(committed) => committed,
            None => self.gather_and_commit(&mut push, ack, budget).await?,
        };
        for blob in &push.present {
            self.links.unfinished.remove(&blob.digest);
        }
        let under_replicated = committed.under_replicated.as_ref();
        let warning = under_replicated.map(UnderReplicated::warning);
        let nearly_full = self.node.view().quota_warning(&push.name)?;
        Ok(ManifestPut {
            digest: push.digest,
            subject,
            tags,
            index: committed.index,
            warnings: warning.into_iter().chain(nearly_full).collect(),
        })
    }

    /// Collects the receipts of a push, and then commits it with them.
    async fn gather_and_commit(
        &self,
        push: &mut PreparedPush,
        ack: Ack,
        mut budget: Budget,
    ) -> Result<Committed, Error> {
        let is_recommit = push.command.again;
        let is_pull = push.command.fetched && !is_recommit;
        let mut initial = PushReceipts::default();
        loop {
            let wait = if is_pull {
                Wait::Within(Budget::new(CACHE_RECEIPT_TIMEOUT))
            } else if is_recommit {
                Wait::Within(budget)
            } else {
                Wait::WhileProgressing(&mut budget)
            };
            let (known, blobs) = (initial.clone(), &push.present);
            let gather = self
                .replicator
                .gather_receipts(known, &push.name, blobs, push.index, ack, wait);
            let gathered = gather.await;
            let mut gathered = match gathered {
                Err(error) if error.is_unavailable() && is_pull && !push.present.is_empty() => {
                    let absent = push.present.drain(..).map(|blob| blob.digest.to_string());
                    push.command.absent.extend(absent);
                    continue;
                }
                gathered => gathered?,
            };
            let under_replicated = gathered.under_replicated.take();
            let command = pb::PutManifest {
                unmet: under_replicated.is_some(),
                receipts: gathered.into_receipts(),
                ..push.command.clone()
            };
            if let Some(index) = self.commit(&push.name, command, budget).await? {
                return Ok(Committed {
                    index,
                    under_replicated,
                });
            }
            initial = PushReceipts::for_renewal();
        }
    }

    /// Commits a push and returns its log index. Returns `None` if it needs new receipts, and the
    /// budget allows another attempt. The commit continues even if the caller is canceled.
    pub(super) async fn commit(
        &self,
        name: &RepositoryName,
        command: pb::PutManifest,
        budget: Budget,
    ) -> Result<Option<u64>, Error> {
        let (digest, absent) = (command.digest.clone(), command.absent.clone());
        let is_fetched = command.fetched;
        let (node, put) = (self.node.clone(), Body::PutManifest(command));
        let commit = async move { node.metadata.commit(put, budget).await };
        match self.node.tasks.run_to_completion(commit).await {
            Ok(index) => Ok(Some(index)),
            // The `sparse` policy has changed since the blobs were checked.
            Err(WriteError::Refused(refusal, _)) if refusal.reason() == pb::Reason::BlobsAbsent => {
                let absent = absent.iter().filter_map(|digest| digest.parse().ok());
                Err(Error::ReferencesUnknown(absent.collect()))
            }
            Err(WriteError::Refused(refusal, _))
                if refusal.reason() == pb::Reason::Quota && !is_fetched =>
            {
                Err(Error::Denied(
                    refusal.message + &self.node.view().untagged_hint(name)?,
                ))
            }
            Err(WriteError::Refused(refusal, _)) => Err(refusal.into()),
            Err(WriteError::Failed(error)) => Err(error.into()),
            Err(WriteError::NotApplied(Some(Outcome::NeedReceipts(_)))) if !budget.is_spent() => {
                tracing::info!(%digest, "replica receipts expired before the push was committed; renewing them");
                Ok(None)
            }
            Err(WriteError::NotApplied(_)) => Err(Error::WaitedForPeer(
                "outcome unknown: the push may still take effect".to_owned(),
            )),
        }
    }
}
