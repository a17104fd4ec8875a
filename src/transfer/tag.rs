//! Syncs one tag: reads both sides, decides, copies, and records the result in the sync ledger.
//!
//! The local side is the Roadstead cluster: the target of an import or the source of an export. Its
//! sync ledger stores the digest that both sides last agreed on, which shows whether someone else
//! has since moved the tag at the target. That is a conflict, and the tag is then left alone unless
//! `overwrite` is set.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use crate::model::oci::image_walk::entries;
use crate::model::oci::{Digest, Tag, referrers_tag, subject_of_tag};
use crate::model::sync::{Action, Comparison, Direction, Origin, SyncState};
use crate::transfer::age::tagged_at_ms;
use crate::transfer::copy::{Copier, ImageMapping};
use crate::transfer::counts::Difference;
use crate::transfer::error::TransferError;
use crate::transfer::target::TagMove;

/// The settings of a transfer that affect how each tag is handled.
#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    /// Copy nothing and report all differences.
    pub compare_only: bool,
    /// Resolve conflicts in favor of the source, and import deleted tags again.
    pub overwrite: bool,
    /// Ignore tags that point to another image at the target.
    pub add_only: bool,
    /// The number of a tag's earlier images to copy.
    pub history: usize,
}

/// The state of one tag on both sides, from which the action for it is decided.
pub(super) struct TagSync<'a> {
    copier: &'a Copier,
    mapping: &'a ImageMapping,
    options: Options,
    direction: Direction,
    /// The cluster's view of the tag, including its ledger entry.
    local: SyncState,
    /// The tag's digest at the source.
    pub source: Digest,
    /// The tag's digest at the target, if it exists there.
    target: Option<Digest>,
}

impl<'a> TagSync<'a> {
    /// Reads both sides. Returns `None`, after counting the tag, if the cluster has no complete
    /// image to export.
    pub async fn read(
        copier: &'a Copier,
        mapping: &'a ImageMapping,
        options: Options,
    ) -> Result<Option<TagSync<'a>>, TransferError> {
        let (ledger, counts) = (copier.ledger(mapping), &copier.counts);
        let (target_repo, reference) = (&mapping.target_repo, &mapping.reference);
        let (direction, state) = (ledger.direction, ledger.state(reference).await?);
        let digest = |state: &SyncState| state.digest.as_ref()?.parse::<Digest>().ok();
        let source = match (&state, direction) {
            (Some(state), Direction::Export) => digest(state),
            _ => match copier.source.digest(&mapping.source_repo, reference).await {
                Err(error) if error.is_not_found() && copier.source.may_list_uncached_tags() => {
                    counts.record_skip(mapping.image(), "missing or incomplete here");
                    return Ok(None);
                }
                source => Some(source?),
            },
        };
        let Some(source) = source else {
            counts.found.fetch_sub(1, Ordering::Relaxed);
            return Ok(None);
        };
        // The registry refuses the tag anyway, but only after the layers have been copied.
        ledger.check_not_blocked(&source).await?;
        let target = match (&state, direction) {
            (Some(state), Direction::Import) => digest(state),
            _ => copier.target.digest(target_repo, reference).await?,
        };
        let mut local = state.unwrap_or_default();
        local.digest = match direction {
            Direction::Import => target.as_ref().map(Digest::to_string),
            Direction::Export => Some(source.to_string()),
        };
        // A pull-through cache may hold only some of the image's platforms or layers.
        let needs_upstream = local.is_partial || local.has_upstream && !local.missing.is_empty();
        let sync = TagSync {
            copier,
            mapping,
            options,
            direction,
            local,
            source,
            target,
        };
        if direction == Direction::Import || !needs_upstream {
            return Ok(Some(sync));
        }
        if sync.is_same() {
            sync.count_same().await?;
        } else if sync.local.origin == Origin::Cached {
            counts.record_skip(mapping.image(), "only partly cached");
        } else {
            sync.record_difference("incomplete here; pull all its platforms, then export again");
        }
        Ok(None)
    }

    fn is_same(&self) -> bool {
        self.target.as_ref() == Some(&self.source)
    }

    async fn count_same(&self) -> Result<(), TransferError> {
        let counts = self.copier.counts.clone();
        let (image, digest) = (self.mapping.image(), self.source.clone());
        let count = move || counts.record_same(image, digest);
        let target = &self.copier.target;
        target.when_durable(&self.mapping.target_repo, count).await
    }

    async fn count_copied(&self) -> Result<(), TransferError> {
        let counts = self.copier.counts.clone();
        let count = move || {
            counts.copied.fetch_add(1, Ordering::Relaxed);
        };
        let target = &self.copier.target;
        target.when_durable(&self.mapping.target_repo, count).await
    }

    fn record_difference(&self, reason: &str) {
        self.copier.counts.record_difference(Difference {
            image: self.mapping.image(),
            source: Some(self.source.to_string()),
            target: self.target.as_ref().map(Digest::to_string),
            why: reason.to_owned(),
        });
    }

    /// Decides whether to copy the tag, leave it alone, or report a conflict.
    pub async fn decide(&self) -> Result<Action, TransferError> {
        let (copier, mapping, repo) = (self.copier, self.mapping, &self.mapping.source_repo);
        if self.target.is_some() && !self.is_same() && self.target_lists_all_referrers().await? {
            return Ok(Action::Same);
        }
        let remote = match self.direction {
            Direction::Import => Some(self.source.to_string()),
            Direction::Export => self.target.as_ref().map(Digest::to_string),
        };
        let entries = self.attachment_entries().await?;
        // Such a tag holds all signatures of an image, and those added at the target must remain.
        let would_drop_entry = entries
            .as_ref()
            .is_some_and(|(source, target)| !target.is_subset(source));
        let comparison = Comparison {
            direction: self.direction,
            local: &self.local,
            remote: remote.as_deref(),
            overwrite: self.options.overwrite && !would_drop_entry,
        };
        // Without a ledger entry, the direction of the change is inferred from whether the other
        // side has certain manifests that the local tag points or pointed to (the probes).
        let mut peer_has_probe = false;
        for probe in comparison.probes().iter().flat_map(|probe| probe.parse()) {
            peer_has_probe = peer_has_probe
                || match self.direction {
                    Direction::Import => copier.source.has_manifest(repo, &probe).await?,
                    Direction::Export => copier.target_registry_had(mapping, &probe).await?,
                };
        }
        Ok(match comparison.decide(peer_has_probe) {
            Action::Same
                if self.direction == Direction::Import
                    && copier.needs_source(mapping, &self.local).await? =>
            {
                Action::Copy
            }
            Action::Conflict
                if entries.is_some_and(|(source, target)| source.is_subset(&target)) =>
            {
                Action::Same
            }
            action => action,
        })
    }

    /// Returns the entries at the source and at the target, if this is a tag such as `sha256-….sig`
    /// that differs between two registries.
    async fn attachment_entries(
        &self,
    ) -> Result<Option<(BTreeSet<String>, BTreeSet<String>)>, TransferError> {
        let (copier, mapping) = (self.copier, self.mapping);
        let tag = mapping.tag().map_or("", Tag::as_str);
        let is_attachment =
            subject_of_tag(tag).is_some() && self.target.is_some() && !self.is_same();
        let Some(target) = copier.target.addresses().filter(|_| is_attachment) else {
            return Ok(None);
        };
        let at_target = target
            .current()
            .manifest(mapping.target_repo.as_str(), tag)
            .await?;
        let at_source = copier
            .source
            .manifest(&mapping.source_repo, &self.source)
            .await?;
        Ok(Some((entries(&at_source.bytes), entries(&at_target.bytes))))
    }

    /// Returns whether this is a referrers tag whose index at the target has all of the source's
    /// entries. Such a tag counts as matching.
    async fn target_lists_all_referrers(&self) -> Result<bool, TransferError> {
        let tag = self.mapping.tag().map_or("", Tag::as_str);
        let subject = subject_of_tag(tag)
            .filter(|subject| tag == referrers_tag(subject) && !self.local.is_partial);
        match subject.zip(self.copier.referrers_index(self.mapping)) {
            Some((subject, index)) => index.is_complete(&subject).await,
            None => Ok(false),
        }
    }

    /// Carries out the action and counts the result.
    pub async fn apply(&self, action: Action) -> Result<(), TransferError> {
        let (counts, image) = (&self.copier.counts, self.mapping.image());
        let may_write = !self.options.compare_only;
        let would_move_tag = self.target.is_some() && !self.is_same();
        match action {
            Action::Same => {
                if may_write {
                    self.update_matching_tag().await?;
                }
                let (image_digest, overwrite) = (&self.source, self.options.overwrite);
                let copy = self.copier.copy_new_referrers(
                    self.mapping,
                    image_digest,
                    overwrite,
                    may_write,
                );
                if copy.await? && !may_write {
                    self.record_difference("signatures or other attachments are missing");
                    return Ok(());
                }
                if self.check_omitted_parts(&self.local).await? {
                    self.count_same().await?;
                }
            }
            // The tag was deleted in the cluster, so the import does not bring it back.
            Action::KeepDeleted => {
                // Record the digest, because the tag's history is lost when the recycle bin is
                // emptied, but a ledger entry is not.
                if may_write && self.local.history.contains(&self.source.to_string()) {
                    self.record(&self.source).await?;
                }
                counts.record_skip(image, "deleted here; --overwrite imports it again");
            }
            _ if would_move_tag && self.options.add_only => {
                counts.found.fetch_sub(1, Ordering::Relaxed);
            }
            Action::Conflict => {
                counts.conflicts.fetch_add(1, Ordering::Relaxed);
                let is_attachment = self
                    .mapping
                    .tag()
                    .is_some_and(|tag| subject_of_tag(tag.as_str()).is_some());
                self.record_difference(match is_attachment && self.options.overwrite {
                    true => {
                        "each side has signatures that the other lacks; delete the tag at the \
                         target, transfer it, then sign again"
                    }
                    false => "changed at the target",
                });
            }
            Action::Copy if may_write => {
                let state = self.copy().await?;
                if self.check_omitted_parts(&state).await? {
                    self.count_copied().await?;
                }
            }
            Action::Copy => {
                self.record_difference(if would_move_tag { "older" } else { "missing" })
            }
        }
        Ok(())
    }

    /// Reports the platforms and foreign layers that the cluster's image lacks. Returns false after
    /// recording a difference. `earlier` may predate the last writes.
    async fn check_omitted_parts(&self, earlier: &SyncState) -> Result<bool, TransferError> {
        if earlier.absent_platforms.is_empty() && earlier.omitted_layers.is_empty() {
            return Ok(true);
        }
        let (copier, mapping) = (self.copier, self.mapping);
        let current = copier.ledger(mapping).state(&mapping.reference).await?;
        let state = current.as_ref().unwrap_or(earlier);
        if self.direction == Direction::Import
            && copier.source_has_omitted_layer(mapping, state).await?
        {
            self.record_difference(
                "stored here without a foreign layer that the source has; delete the image \
                 everywhere here, empty the recycle bin, and import it with --overwrite",
            );
            return Ok(false);
        }
        if !state.absent_platforms.is_empty() {
            let platforms = state.absent_platforms.clone();
            copier.counts.record_absent(mapping.image(), platforms);
        }
        Ok(true)
    }

    /// Records in the sync ledger that both sides have `digest`.
    async fn record(&self, digest: &Digest) -> Result<(), TransferError> {
        self.copier
            .ledger(self.mapping)
            .record(&self.mapping.reference, &self.local, digest)
            .await
    }

    /// Handles a tag that already matches: imports the parts that the cluster has only
    /// cached, so that they can no longer be evicted.
    async fn update_matching_tag(&self) -> Result<(), TransferError> {
        let (copier, mapping) = (self.copier, self.mapping);
        if self.is_same() {
            if self.direction == Direction::Import && self.local.needs_import {
                return self.copy().await.map(drop);
            }
            if self.local.can_record && !self.local.is_recorded {
                // Lets the next image start while the record is committed.
                mapping.reserve(0).await;
            }
            self.record(&self.source).await?;
        }
        if self.direction == Direction::Import {
            copier.complete(mapping, &self.local).await?;
        }
        Ok(())
    }

    /// Returns whether a move of the target's tag away from `from` would contradict a ledger entry
    /// until it is recorded. A new tag has no entry.
    fn needs_announcement(&self, from: Option<&Digest>) -> bool {
        let may_have_entry = self.local.synced.is_some() || from.is_some();
        self.local.can_record && may_have_entry && !self.is_same()
    }

    /// Copies the image, and returns the cluster's state from just after the tag was written.
    async fn copy(&self) -> Result<SyncState, TransferError> {
        let (copier, mapping, repo) = (self.copier, self.mapping, &self.mapping.source_repo);
        let fetched = copier.source.manifest(repo, &self.source).await?;
        let (mut from, mut at_ms) = (self.target.clone(), None);
        // The next announcement replaces that of the interrupted run.
        if let Some(target) = &self.target
            && !self.is_same()
            && self
                .local
                .is_unrecorded(self.direction, &target.to_string())
        {
            self.record(target).await?;
        }
        if self.direction == Direction::Export {
            // Cache whether the target had this image before the upload, for its other tags.
            copier.target_registry_had(mapping, &self.source).await?;
        }
        if let Some(tag) = mapping.tag() {
            if self.direction == Direction::Import {
                at_ms = tagged_at_ms(&copier.source, repo, tag, &fetched.bytes).await?;
            }
            if self.options.history > 0 {
                from = self.copy_history(tag).await?;
            }
        }
        let tag = mapping.tag().map(|tag| TagMove {
            tag,
            from: from.as_ref(),
            at_ms,
            needs_announcement: self.needs_announcement(from.as_ref()),
        });
        copier.copy(mapping, fetched, tag, 0).await?;
        // Read the state again: the first read may have come during an election, and the move must
        // still be recorded.
        let (ledger, reference) = (copier.ledger(mapping), &mapping.reference);
        let state = ledger.state(reference).await?.unwrap_or_default();
        ledger.record(reference, &state, &self.source).await?;
        if self.direction == Direction::Import {
            copier.complete(mapping, &state).await?;
        }
        Ok(state)
    }

    /// Moves the tag through its earlier images, resuming after the target's digest. Returns the
    /// tag's digest afterwards.
    async fn copy_history(&self, tag: &Tag) -> Result<Option<Digest>, TransferError> {
        let (copier, source_repo, mut current) =
            (self.copier, &self.mapping.source_repo, self.target.clone());
        let mut earlier = copier.source.history(source_repo, tag.as_str()).await?;
        earlier.retain(|digest| *digest != self.source);
        let mut begin = earlier.len().saturating_sub(self.options.history);
        if let Some(current) = &current {
            let position = earlier.iter().position(|digest| digest == current);
            begin = begin.max(position.map_or(earlier.len(), |position| position + 1));
        }
        for digest in earlier.drain(begin..) {
            let copied = async {
                let fetched = copier.source.manifest(source_repo, &digest).await?;
                let tag_move = TagMove {
                    tag,
                    from: current.as_ref(),
                    at_ms: None,
                    needs_announcement: self.needs_announcement(current.as_ref()),
                };
                copier.copy(self.mapping, fetched, Some(tag_move), 0).await
            };
            match copied.await {
                Ok(()) => {
                    self.record(&digest).await?;
                    current = Some(digest);
                }
                Err(error) if error.is_outage() => return Err(error),
                // The source's garbage collection may have deleted parts of it.
                Err(error) => {
                    tracing::debug!(%digest, %error, "failed to copy an earlier image of a tag")
                }
            }
        }
        Ok(current)
    }
}
