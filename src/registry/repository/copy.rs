//! Copies an image between repositories, as stages of manifest pushes that use the source's blobs.
//!
//! The pushes enforce the destination's permissions and policies. This file previews those checks,
//! so that a refused copy writes nothing unless the state changes while it runs.
//!
//! Invariants: the destination tag is written last, after the image's attachments (signatures,
//! SBOMs and so on). Copying attachments never removes a signature from the destination. A repeated
//! copy skips the manifests that are already there, so a canceled one can be resumed.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};

use crate::model::access::{Action, Effect};
use crate::model::oci::image_walk::entries;
use crate::model::oci::{Digest, Reference, Tag};
use crate::model::policy::Admission;
use crate::model::policy::admission::CLI_PRODUCT;
use crate::registry::admission::check::ManifestRequest;
use crate::registry::error::Error;
use crate::registry::repository::copy_order::{Push, into_stages};
use crate::registry::repository::handle::Repository;
use crate::registry::types::{ManifestPut, PutManifest};
use crate::state::query::images::copies::{CopyPart, MAX_COPIED_MANIFESTS, MAX_COPIED_REFERENCES};
use crate::state::{Provenance, View};
use crate::util::budget::Budget;

const MAX_WARNINGS: usize = 20;
/// Lets eight platforms and their attestations share their round trips.
const MAX_CONCURRENT_PUSHES: usize = 16;
/// Lower, because each vulnerability report is held in memory.
const MAX_CONCURRENT_REPORTS: usize = 4;

/// A request to copy an image into a repository.
pub(crate) struct CopyRequest {
    pub source: Repository,
    pub reference: Reference,
    /// The tag to set in the destination.
    pub tag: Option<Tag>,
    /// Lets an administrator of the source copy manifests that its pull policies block.
    pub allows_blocked: bool,
}

/// The image that a copy selects, and the one that its tag points to now.
pub(crate) struct CopyTarget {
    pub digest: Digest,
    pub previous: Option<Digest>,
    pub warnings: Vec<String>,
}

/// The result of a copy.
pub(crate) struct Copied {
    pub digest: Digest,
    /// The digest that the destination tag pointed to before the copy.
    pub previous: Option<Digest>,
    pub manifests: usize,
    pub attachments: usize,
    /// The log index of the last push, or `None` if nothing had to be written.
    pub index: Option<u64>,
    pub warnings: Vec<String>,
}

impl Repository {
    /// Runs the checks of a copy that need only its source and its destination tag. Writes nothing
    /// to this repository.
    pub(crate) async fn plan_copy(&self, request: &CopyRequest) -> Result<CopyTarget, Error> {
        let (source, view) = (&request.source, self.registry.view());
        // A stale state could resolve the source tag to an older image, or lack its signatures. A
        // read lease rules that out (A9).
        if !self.registry.metadata().is_fresh()
            || view.reads_are_linearizable(&source.name)?
            || view.reads_are_linearizable(&self.name)?
        {
            self.confirm_state().await?;
        }
        self.check_accepts_pushes()?;
        self.check_residency(source)?;
        let (reference, mut warnings) = (&request.reference, Vec::new());
        let checked = source.freshen(reference, Budget::default()).await?;
        warnings.extend(checked.and_then(|checked| checked.warning));
        let image = source.manifest(reference, Budget::default()).await?.value;
        if let Some(reason) = view.image_block(&image.digest)? {
            return Err(Error::Denied(format!(
                "{reason}. It can be copied only after `roadstead image unblock`"
            )));
        }
        let mut previous = None;
        if let Some(tag) = &request.tag {
            previous = view.tag(&self.name, tag)?;
            self.check_tag(tag, previous.as_ref(), &image.digest)?;
        }
        Ok(CopyTarget {
            digest: image.digest,
            previous,
            warnings,
        })
    }

    /// Copies an image into this repository, with its platforms and attachments.
    pub(crate) async fn copy_image(&self, request: &CopyRequest) -> Result<Copied, Error> {
        let (source, view) = (&request.source, self.registry.view());
        let CopyTarget {
            digest,
            previous,
            mut warnings,
        } = Box::pin(self.plan_copy(request)).await?;
        let mut parts = self.complete_parts(source, &digest, &mut warnings).await?;
        if source.name != self.name {
            parts = request.admit(parts, &mut warnings).await?;
        }
        let stages = self.plan_pushes(request, &digest, &parts, &mut warnings)?;
        self.check_quota(&parts, &stages).await?;
        let (count, mut index) = (stages.len(), None);
        for (position, stage) in stages.into_iter().enumerate() {
            if position + 1 == count {
                self.check_still_stored(&parts)?;
            }
            let mut results = stream::iter(stage)
                .map(|push| Box::pin(self.push_from(source, push)))
                .buffered(MAX_CONCURRENT_PUSHES);
            while let Some(result) = results.next().await {
                let pushed = result?;
                warnings.extend(pushed.warnings);
                index = index.max(Some(pushed.index));
            }
        }
        if let Err(error) = self.copy_all_reports(source, &parts).await {
            warnings.push(format!("a vulnerability report was not copied: {error}"));
        }
        if let Ok(Some(reason)) = self.denial_in(&view, &digest).await {
            warnings.insert(0, format!("pulls of the copy are blocked: {reason}"));
        }
        let mut seen = BTreeSet::new();
        warnings.retain(|warning| seen.insert(warning.clone()));
        warnings.truncate(MAX_WARNINGS);
        let attachments = parts.iter().filter(|part| part.is_attachment).count();
        Ok(Copied {
            digest,
            previous,
            manifests: parts.len() - attachments,
            attachments,
            index,
            warnings,
        })
    }

    /// Waits until the leader has confirmed that this node's state is current.
    async fn confirm_state(&self) -> Result<(), Error> {
        let metadata = self.registry.metadata();
        Ok(metadata.confirm(Budget::default(), |_| Ok(())).await?)
    }

    /// Copies the vulnerability reports of an image and its platforms. Stops at the first failure.
    async fn copy_all_reports(&self, source: &Repository, parts: &[CopyPart]) -> Result<(), Error> {
        let mut images = Vec::new();
        for part in parts {
            if !part.is_attachment {
                images.push(part.digest.clone());
            }
        }
        let mut results = stream::iter(images)
            .map(|image| async move {
                Box::pin(self.registry.copy_reports(source, &self.name, &image)).await
            })
            .buffered(MAX_CONCURRENT_REPORTS);
        while let Some(result) = results.next().await {
            result?;
        }
        Ok(())
    }

    /// Fails if this repository may store blobs in a region that the source's policy excludes.
    fn check_residency(&self, source: &Repository) -> Result<(), Error> {
        let view = self.registry.view();
        let (allowed, own) = (view.regions(&source.name)?, view.regions(&self.name)?);
        match (allowed.named(), own.named()) {
            (None, _) => Ok(()),
            (Some(allowed), Some(own)) if own.is_subset(allowed) => Ok(()),
            _ => Err(Error::Denied(format!(
                "{from} may be stored only in {allowed}, but {to} allows other regions; ask an \
                 admin to run: roadstead policy set {to} regions={allowed}",
                from = source.name,
                to = self.name
            ))),
        }
    }

    /// Fails unless the caller may point `tag`, which is at `current`, to `digest`.
    fn check_tag(&self, tag: &Tag, current: Option<&Digest>, digest: &Digest) -> Result<(), Error> {
        let effect = match current {
            None => Effect::CreateTag,
            Some(current) if current == digest => return Ok(()),
            Some(_) => Effect::MoveTag,
        };
        if !effect.is_allowed_by(self.rights) {
            return Err(Error::NotAllowed {
                action: Action::Push,
                repository: self.name.clone(),
            });
        }
        let view = self.registry.view();
        if let Some(current) = current
            && let Some(reason) = view.immutable_tag_error(&self.name, tag, current)?
        {
            return Err(Error::Denied(reason));
        }
        Ok(())
    }

    /// Runs a query that reads many keys on a blocking thread.
    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&View) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (tasks, view) = (&self.registry.node().tasks, self.registry.view());
        let result = tasks.spawn_blocking(move || query(&view)).await;
        Ok(result.map_err(Error::internal)??)
    }

    async fn parts(&self, source: &Repository, image: &Digest) -> Result<Vec<CopyPart>, Error> {
        let (from, digest, to) = (source.name.clone(), image.clone(), self.name.clone());
        let parts = self.query(move |view| view.plan_copy(&from, &digest, &to));
        parts.await?.ok_or_else(|| {
            Error::Denied(format!(
                "{}@{image} has more than {MAX_COPIED_MANIFESTS} manifests or \
                 {MAX_COPIED_REFERENCES} references, including its attachments; copy its \
                 platforms by digest, or delete attachments",
                source.name
            ))
        })
    }

    /// Returns the parts of an image, after fetching those that a pull-through cache lacks. Fails
    /// if the image is incomplete.
    async fn complete_parts(
        &self,
        source: &Repository,
        image: &Digest,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<CopyPart>, Error> {
        let (view, cache) = (self.registry.view(), self.registry.upstream_cache());
        let held = view.held_manifest(&source.name, image)?;
        if held.ok_or(Error::ManifestUnknown)?.fetched
            && let Some(origin) = cache.origin_of(&source.name)?
            && source.check_may_fetch(&origin).is_ok()
        {
            warnings.extend(cache.fetch_for_copy(&origin, image).await?);
            for part in self.parts(source, image).await? {
                if part.lacks_blobs {
                    cache.complete_image(&source.name, &part.digest).await?;
                }
            }
        }
        let mut parts = self.parts(source, image).await?;
        // As for a pull by digest, only the leader can confirm that a part is missing.
        if parts
            .iter()
            .any(|part| part.lacks_blobs || part.lacks_children)
        {
            self.confirm_state().await?;
            parts = self.parts(source, image).await?;
        }
        let name = format!("{}@{image}", source.name);
        let allows_sparse = view.policy(&(&self.name).into())?.sparse.value;
        let (from, digest) = (source.name.clone(), image.clone());
        let is_complete = self.query(move |view| view.is_complete(&from, &digest));
        if !is_complete.await? || !allows_sparse && parts.iter().any(|part| part.lacks_blobs) {
            return Err(Error::Denied(format!(
                "{name} is incomplete: some of its layers, platforms or attachments are missing; \
                 push or import them, then copy it again"
            )));
        }
        if parts.iter().any(|part| part.lacks_children) {
            warnings.push(format!(
                "{name} lists manifests that its repository does not have, so the copy lacks them too"
            ));
        }
        Ok(parts)
    }

    /// Returns the pushes that the destination needs, in stages.
    fn plan_pushes(
        &self,
        request: &CopyRequest,
        image: &Digest,
        parts: &[CopyPart],
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Vec<Push>>, Error> {
        let mut pushes = Vec::new();
        for part in parts {
            let count = pushes.len();
            for tag in &part.tags {
                if request.tag.as_ref() != Some(tag) {
                    pushes.extend(self.attach(&request.source, part, tag, warnings)?);
                }
            }
            // Without its tag, such a manifest would be attached to nothing.
            let needs_tag = part.is_attachment && !part.has_subject && !part.tags.is_empty();
            if pushes.len() == count && !part.is_stored && !needs_tag {
                pushes.push(Push::new(part, None));
            }
        }
        let root = parts.iter().find(|part| part.digest == *image);
        let root = root.ok_or(Error::ManifestUnknown)?;
        let tagging = match &request.tag {
            Some(tag) if !self.has_kept_tag(tag, image)? => Some(Push::new(root, Some(tag))),
            _ => None,
        };
        Ok(into_stages(pushes, tagging))
    }

    /// Returns whether `tag` points to `digest`, and is not a cached tag that could be evicted.
    fn has_kept_tag(&self, tag: &Tag, digest: &Digest) -> Result<bool, Error> {
        let record = self.registry.view().tag_record(&self.name, tag)?;
        Ok(record.is_some_and(|record| {
            record.digest == digest.to_string() && Provenance::of_tag(&record) != Provenance::Cached
        }))
    }

    /// Returns the push that sets a tag such as `sha256-….sig`, if it is needed. Such a tag holds
    /// all signatures of an image, so it moves only if none of them is lost.
    fn attach(
        &self,
        source: &Repository,
        part: &CopyPart,
        tag: &Tag,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Push>, Error> {
        if part.is_stored && self.has_kept_tag(tag, &part.digest)? {
            return Ok(None);
        }
        let (view, mut push) = (self.registry.view(), Push::new(part, Some(tag)));
        let Some(current) = view.manifest_by_tag(&self.name, tag)? else {
            self.check_tag(tag, None, &part.digest)?;
            push.precondition.if_none_match = vec!["*".to_owned()];
            return Ok(Some(push));
        };
        push.precondition.if_match = vec![current.digest.to_string()];
        if current.digest == part.digest {
            return Ok(Some(push));
        }
        let new = view.manifest(&source.name, &part.digest)?;
        let new = entries(&new.ok_or(Error::ManifestUnknown)?.bytes);
        let old = entries(&current.bytes);
        if new.is_subset(&old) {
            return Ok(None);
        }
        let reason = match self.check_tag(tag, Some(&current.digest), &part.digest) {
            _ if !old.is_subset(&new) => "it has signatures or attachments that the source lacks",
            Ok(()) => return Ok(Some(push)),
            Err(Error::NotAllowed { .. }) => "moving it requires the overwrite permission",
            Err(Error::Denied(_)) => "it is immutable",
            Err(error) => return Err(error),
        };
        warnings.push(format!(
            "{}:{tag} differs from the source and was not replaced, because {reason}",
            self.name
        ));
        Ok(None)
    }

    /// Fails if the pushes together would exceed a quota.
    async fn check_quota(&self, parts: &[CopyPart], stages: &[Vec<Push>]) -> Result<(), Error> {
        let pushes: Vec<&Push> = stages.iter().flatten().collect();
        let pushed: BTreeSet<&Digest> = pushes.iter().map(|push| &push.digest).collect();
        let mut blobs = BTreeSet::new();
        for part in parts {
            if pushed.contains(&part.digest) {
                blobs.extend(part.blobs.iter().cloned());
            }
        }
        let tags: Vec<Tag> = pushes.iter().filter_map(|push| push.tag.clone()).collect();
        let name = self.name.clone();
        let error = self.query(move |view| view.copy_quota_error(&name, blobs, &tags));
        match error.await? {
            Some(reason) => Err(Error::Denied(reason)),
            None => Ok(()),
        }
    }

    /// Fails if a manifest that the copy skipped has been deleted since.
    fn check_still_stored(&self, parts: &[CopyPart]) -> Result<(), Error> {
        let view = self.registry.view();
        for part in parts {
            if part.is_stored && !view.has_manifest(&self.name, &part.digest)? {
                return Err(Error::Unavailable(format!(
                    "{}@{} was deleted during the copy",
                    self.name, part.digest
                )));
            }
        }
        Ok(())
    }

    async fn push_from(&self, source: &Repository, push: Push) -> Result<ManifestPut, Error> {
        let stored = self.registry.view().manifest(&source.name, &push.digest)?;
        let stored = stored.ok_or(Error::ManifestUnknown)?;
        let put = PutManifest {
            // A push by tag would identify the manifest by SHA-256, whatever the source uses.
            reference: Reference::Digest(push.digest),
            tags: Vec::from_iter(push.tag),
            content_type: Some(stored.media_type),
            bytes: stored.bytes,
            precondition: push.precondition,
        };
        let mut destination = self.clone();
        destination.copied_from = Some(source.name.clone());
        if push.is_import {
            destination = destination.importing(self.registry.metadata().wall_ms());
        }
        destination.put_manifest(put, Budget::default()).await
    }
}

impl CopyRequest {
    /// Applies the source's pull policies to every part. Fails if they block the image or one of
    /// its platforms, and leaves out the attachments that they block.
    async fn admit(
        &self,
        parts: Vec<CopyPart>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<CopyPart>, Error> {
        let (source, mut admitted) = (&self.source, Vec::new());
        let view = source.registry.view();
        // The exemption that lets an administrator export a blocked image.
        let export = ManifestRequest {
            user_agent: CLI_PRODUCT,
            ..ManifestRequest::default()
        };
        for part in parts {
            let manifest = view.manifest(&source.name, &part.digest)?;
            let manifest = manifest.ok_or(Error::ManifestUnknown)?;
            let decision = if self.allows_blocked {
                match source.admit(&manifest, export).await {
                    Ok(warning) => warning.map_or(Admission::Allow, Admission::Warn),
                    Err(Error::Denied(reason)) => Admission::Deny(reason),
                    Err(error) => return Err(error),
                }
            } else {
                source.check_pull(&manifest).await?
            };
            match decision {
                Admission::Allow => {}
                Admission::Warn(warning) => warnings.push(warning),
                Admission::Deny(reason) if part.is_attachment => {
                    warnings.push(format!("an attachment was not copied: {reason}"));
                    continue;
                }
                Admission::Deny(reason) => {
                    return Err(Error::Denied(format!(
                        "{reason}. Only an administrator of {} can copy a blocked image, with \
                         `--allow-blocked`",
                        source.name
                    )));
                }
            }
            admitted.push(part);
        }
        Ok(admitted)
    }
}
