//! Finds the signatures of an image at pull time, from this region's metadata.
//!
//! Invariants: a signature counts only while it is in the image's repository. A signature that
//! cannot be read is an error, never "unsigned", and does not keep another signature from counting.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use crate::model::oci::{Digest, Tag, referrers_tag, signature_tag, subject_of_tag};
use crate::model::policy::{Signers, Trust};
use crate::registry::admission::cache::{Approval, Evidence, Search};
use crate::registry::admission::keyless::{Rejection, Verified};
use crate::registry::admission::signature::MAX_BLOB_BYTES;
use crate::registry::error::Error;
use crate::registry::repository::handle::Repository;
use crate::registry::types::ManifestPut;
use crate::state::View;

const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of indexes to check that contain one image, directly or through other
/// indexes.
const MAX_ANCESTORS: usize = 4096;
const MAX_INDEX_DEPTH: usize = 8;
const REFERRERS_PER_PAGE: usize = 256;
const MAX_CONCURRENT_FETCHES: usize = 16;

/// The image itself or an index that contains it.
struct Subject {
    digest: Digest,
    /// The indexes from the image up to and including `digest`.
    indexes: Vec<Digest>,
}

/// A manifest that may hold a signature of `subject`.
struct Candidate {
    manifest: Digest,
    subject: Digest,
    evidence: Evidence,
}

impl Subject {
    fn candidate(&self, manifest: Digest, tag: Option<(Tag, Digest)>) -> Candidate {
        let mut manifests = self.indexes.clone();
        if tag.as_ref().is_none_or(|(_, target)| *target != manifest) {
            manifests.push(manifest.clone());
        }
        Candidate {
            manifest,
            subject: self.digest.clone(),
            evidence: Evidence { manifests, tag },
        }
    }
}

/// Where signature blobs may be read from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    ThisNode,
    AnyRegion,
}

impl Repository {
    /// Reads a blob of at most 1 MiB, from this region or another.
    pub async fn small_blob(&self, digest: &Digest) -> Result<Bytes, Error> {
        let mut opened = self.open_blob_for_admission(digest).await?;
        if opened.size > MAX_BLOB_BYTES {
            return Err(Error::internal("blob is too large to read into memory"));
        }
        let mut bytes = Vec::new();
        while let Some(chunk) = opened.body.next().await {
            let chunk = chunk.map_err(|error| {
                Error::Unavailable(format!("failed to read blob {digest}: {error}"))
            })?;
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }

    /// Returns whether one of `signers` has signed the manifest or an index that contains it.
    /// Always false for `Signers::Anyone`, which has no key.
    pub async fn is_signed(&self, digest: &Digest, signers: &Signers) -> Result<bool, Error> {
        Ok(*signers != Signers::Anyone
            && self
                .check_signature(digest, &signers.clone().into())
                .await?
                .is_ok())
    }

    /// Searches for a trusted signature of the manifest or of an index that contains it.
    ///
    /// For a cached image without a stored signature, checks the upstream. Fails if the answer is
    /// unknown.
    pub(super) async fn check_signature(
        &self,
        digest: &Digest,
        trust: &Trust,
    ) -> Result<Verified<()>, Error> {
        let stored = self
            .approval(digest, trust)
            .await
            .map(|found| found.map(drop));
        if let Ok(Ok(())) = stored {
            return stored;
        }
        let (cache, view) = (self.registry.upstream_cache(), self.registry.view());
        if !self.client.is_drill
            && let Some(origin) = cache.origin_of(&self.name)?
            && origin.upstream.allows(&origin.remote_name)
            && let Some(record) = view.held_manifest(&self.name, digest)?
            // `fetched` marks a manifest that was cached from the upstream rather than pushed.
            && record.fetched
        {
            let subjects = self.subjects(&view, digest)?.into_iter();
            let subjects = subjects.map(|subject| subject.digest).collect();
            let recheck = cache.recheck_upstream_signatures(origin, digest, subjects, trust);
            if Box::pin(recheck).await? {
                return Ok(Ok(()));
            }
        }
        stored
    }

    /// Returns the keys among `signers` with a stored signature of the manifest or of an index that
    /// contains it.
    pub async fn signed_by(&self, image: &Digest, signers: &Signers) -> Result<Vec<String>, Error> {
        self.signers_of(image, &signers.clone().into()).await
    }

    /// Like [`Self::signed_by`], and includes the keyless signers.
    pub(crate) async fn signers_of(
        &self,
        image: &Digest,
        trust: &Trust,
    ) -> Result<Vec<String>, Error> {
        let (single_signers, mut searches) = (trust.each(), Vec::new());
        for (_, signer) in &single_signers {
            searches.push(self.approval(image, signer));
        }
        let (mut keys, mut failure) = (Vec::new(), None);
        for ((label, _), result) in single_signers.iter().zip(join_all(searches).await) {
            match result {
                Ok(approval) => keys.extend(approval.map(|_| label.clone())),
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            Some(error) if keys.is_empty() => Err(error),
            _ => Ok(keys),
        }
    }

    /// Returns a warning if `pushed` is a signature that needs a newer trusted root. Waits for no other region.
    pub(crate) async fn check_pushed_signature(&self, pushed: &ManifestPut) -> Option<String> {
        let tagged = || {
            pushed
                .tags
                .iter()
                .find_map(|tag| subject_of_tag(tag.as_str()))
        };
        let candidate = Candidate {
            subject: pushed.subject.clone().or_else(tagged)?,
            manifest: pushed.digest.clone(),
            evidence: Evidence::default(),
        };
        let trust = self
            .registry
            .view()
            .trust(&(&self.name).into())
            .ok()
            .filter(|it| !it.keyless.is_empty())?;
        match self.verify(&candidate, &trust, Reach::ThisNode).await {
            Ok(Err(outdated @ Rejection::OutdatedRoot { .. })) => Some(outdated.to_string()),
            _ => None,
        }
    }

    /// Returns the digest and size of the blob that a region needs to verify the image.
    pub(crate) async fn signature_blob(
        &self,
        image: &Digest,
    ) -> Result<Option<(Digest, u64)>, Error> {
        let view = self.registry.view();
        let trust = view.trust(&(&self.name).into())?;
        if trust.is_empty() {
            return Ok(None);
        }
        let Ok(approval) = self.approval(image, &trust).await? else {
            return Ok(None);
        };
        let size = view.blob_size(&approval.blob)?;
        Ok(size.map(|size| (approval.blob.clone(), size)))
    }

    /// Returns a valid stored signature. Repeats the previous search only if its result may have
    /// changed.
    async fn approval(
        &self,
        image: &Digest,
        trust: &Trust,
    ) -> Result<Verified<Arc<Approval>>, Error> {
        let view = self.registry.view();
        let key = (self.name.clone(), image.clone(), trust.fingerprint());
        let searches = &self.admission_caches().signatures.searches;
        match searches.get(&key) {
            Some(Search::Signed(approval)) if self.still_exists(&view, &approval.evidence)? => {
                // The blob is needed again after a restart, so it must not be evicted before the
                // image's layers.
                self.registry.local_blobs().last_read.record(&approval.blob);
                return Ok(Ok(approval));
            }
            Some(Search::Unsigned(index, rejection)) if index == view.applied_index()? => {
                return Ok(Err(rejection));
            }
            _ => {}
        }
        let index = view.applied_index()?;
        // Boxed, because every pull would otherwise carry this large future.
        let search = Box::pin(self.search(&view, image, trust));
        let Ok(result) = tokio::time::timeout(SEARCH_TIMEOUT, search).await else {
            return Err(self.unverifiable(
                image,
                "timed out reading them; check `roadstead status` for unreachable regions, and \
                 try again",
            ));
        };
        let approval = result?.map(Arc::new);
        let search = approval.clone().map_or_else(
            |rejection| Search::Unsigned(index, rejection),
            Search::Signed,
        );
        searches.insert(key, search);
        Ok(approval)
    }

    fn still_exists(&self, view: &View, evidence: &Evidence) -> io::Result<bool> {
        for manifest in &evidence.manifests {
            if !view.has_manifest(&self.name, manifest)? {
                return Ok(false);
            }
        }
        match &evidence.tag {
            Some((tag, target)) => Ok(view.tag(&self.name, tag)?.as_ref() == Some(target)),
            None => Ok(true),
        }
    }

    /// Checks every signature whose blob is on this node before it waits for another region.
    async fn search(
        &self,
        view: &View,
        image: &Digest,
        trust: &Trust,
    ) -> Result<Verified<Approval>, Error> {
        let subjects = self.subjects(view, image)?;
        let (mut deferred, mut closest) = (Vec::new(), Rejection::Unsigned);
        for subject in &subjects {
            if !trust.keyless.is_empty()
                && let Ok(tag) = format!("{}.att", referrers_tag(&subject.digest)).parse()
                && view.tag(&self.name, &tag)?.is_some()
            {
                closest = closest.max(Rejection::AttestationTag);
            }
            let (mut candidates, mut after) = (self.tagged_candidates(view, subject)?, None);
            loop {
                let page = view.referrer_digests(
                    &self.name,
                    &subject.digest,
                    after.as_ref(),
                    REFERRERS_PER_PAGE,
                )?;
                after = page.get(REFERRERS_PER_PAGE - 1).cloned();
                for referrer in page {
                    candidates.push(subject.candidate(referrer, None));
                }
                for candidate in std::mem::take(&mut candidates) {
                    match self.verify(&candidate, trust, Reach::ThisNode).await {
                        Ok(Err(rejection)) => closest = closest.max(rejection),
                        Ok(approval) => return Ok(approval),
                        Err(_) => deferred.push(candidate),
                    }
                }
                tokio::task::yield_now().await;
                if after.is_none() {
                    break;
                }
            }
        }
        let fetch = |candidate: Candidate| async move {
            self.verify(&candidate, trust, Reach::AnyRegion).await
        };
        let mut results = stream::iter(deferred)
            .map(fetch)
            .buffer_unordered(MAX_CONCURRENT_FETCHES);
        let mut failure = (subjects.len() > MAX_ANCESTORS).then(|| {
            format!(
                "{MAX_ANCESTORS} or more indexes contain it; sign the image itself, or delete \
                 unused indexes"
            )
        });
        while let Some(result) = results.next().await {
            match result {
                Ok(Err(rejection)) => closest = closest.max(rejection),
                Ok(approval) => return Ok(approval),
                Err(error) => failure = Some(error.to_string()),
            }
        }
        failure.map_or(Ok(Err(closest)), |reason| {
            Err(self.unverifiable(image, &reason))
        })
    }

    /// Returns the image and the indexes that contain it, nearest first.
    fn subjects(&self, view: &View, image: &Digest) -> io::Result<Vec<Subject>> {
        let mut subjects = vec![Subject {
            digest: image.clone(),
            indexes: Vec::new(),
        }];
        let (mut seen, mut next) = (HashSet::new(), 0);
        while let Some(child) = subjects.get(next)
            && child.indexes.len() < MAX_INDEX_DEPTH
            && seen.len() < MAX_ANCESTORS
        {
            let below = child.indexes.clone();
            for digest in view.indexes_listing(&self.name, &child.digest, MAX_ANCESTORS)? {
                if seen.len() < MAX_ANCESTORS && seen.insert(digest.clone()) {
                    let mut indexes = below.clone();
                    indexes.push(digest.clone());
                    subjects.push(Subject { digest, indexes });
                }
            }
            next += 1;
        }
        Ok(subjects)
    }

    /// Returns the manifest under the `.sig` tag, and those that the referrers fallback tag lists.
    fn tagged_candidates(&self, view: &View, subject: &Subject) -> Result<Vec<Candidate>, Error> {
        let resolve = |tag: String| {
            let tag: Tag = tag.parse().map_err(Error::internal)?;
            Ok::<_, Error>(view.tag(&self.name, &tag)?.map(|target| (tag, target)))
        };
        let mut candidates = Vec::new();
        if let Some((tag, target)) = resolve(signature_tag(&subject.digest))? {
            candidates.push(subject.candidate(target.clone(), Some((tag, target))));
        }
        if let Some(tag) = resolve(referrers_tag(&subject.digest))? {
            let index = view.manifest_record(&tag.1)?.unwrap_or_default();
            for child in index.children {
                if let Ok(child) = child.parse::<Digest>()
                    && view.has_manifest(&self.name, &child)?
                {
                    candidates.push(subject.candidate(child, Some(tag.clone())));
                }
            }
        }
        Ok(candidates)
    }

    /// Returns the approval if `candidate` holds a valid signature that `trust` accepts.
    async fn verify(
        &self,
        candidate: &Candidate,
        trust: &Trust,
        reach: Reach,
    ) -> Result<Verified<Approval>, Error> {
        let (manifest, subject) = (&candidate.manifest, &candidate.subject);
        let cache = &self.admission_caches().signatures;
        let blob = match cache.result(manifest, subject, trust) {
            Some(blob) => blob,
            None => {
                let Some(stored) = self.registry.view().manifest(&self.name, manifest)? else {
                    return Ok(Err(Rejection::Unsigned));
                };
                let read = |blob: Digest| self.read_signature(blob, reach);
                cache
                    .verify(manifest, &stored.bytes, subject, trust, read)
                    .await?
            }
        };
        Ok(blob.map(|blob| Approval {
            evidence: candidate.evidence.clone(),
            blob,
        }))
    }

    async fn read_signature(&self, blob: Digest, reach: Reach) -> Result<Bytes, Error> {
        let view = self.registry.view();
        let is_linked = view.is_blob_linked(&self.name, &blob)?;
        // Under `sparse=allow`, a manifest can reference a blob that was never uploaded.
        if !is_linked && view.upstream_of(&self.name)?.is_none() {
            return Err(Error::BlobUnknown);
        }
        if reach == Reach::ThisNode
            && !(is_linked && self.registry.node().blobs.stat(&blob).await?.is_some())
        {
            let reason = format!("blob {blob} is not stored on this node");
            return Err(Error::Unavailable(reason));
        }
        self.small_blob(&blob).await
    }

    fn unverifiable(&self, image: &Digest, reason: &str) -> Error {
        Error::Unavailable(format!(
            "cannot verify the signatures of {}@{image}: {reason}",
            self.name
        ))
    }
}
