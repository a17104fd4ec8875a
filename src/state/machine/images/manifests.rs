//! Applies a push: stores its manifest, tags, referrers, blob references and links atomically.
//!
//! A push carries *receipts*: each is a node's promise that it has stored a blob durably. Every
//! blob needs receipts from enough regions, and their issuers are recorded as its *holders*. A
//! *retag*, which pushes a stored manifest again, needs only one (see `placement/retags.rs`).
//! *Provenance*, recorded from cluster version 13 on, says whether an item was pushed, imported or
//! cached. `PutManifest::fetched` marks a manifest that the cache fetched from an upstream
//! registry.
//!
//! Invariants:
//! - A tag points to a manifest in its own repository (I5).
//! - A repository can read a blob only if it has a *link* to it, which a push creates (I6).
//! - An immutable tag cannot move until the policy changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::policy::Effective;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, Decision};
use crate::state::machine::images::links::{RepositoryManifest, set_demand};
use crate::state::machine::images::provenance::Provenance;
use crate::state::machine::images::tags::{immutable_tag_refusal, is_precondition_met};
use crate::state::machine::images::usage::NewContent;
use crate::state::machine::placement::retags::Retag;
use crate::state::machine::refusal::{self, Refusal, invalid};
use crate::state::machine::version::{VERSION_WITH_FROZEN_CACHED_TAGS, VERSION_WITH_PROVENANCE};

/// The maximum size of a manifest.
const MAX_MANIFEST_BYTES: usize = 4 << 20;
/// The maximum number of blobs, of children and of tags in one push. It bounds the keys that one
/// entry changes.
const MAX_ITEMS_PER_PUSH: usize = 4096;

/// A push whose names and digests have been parsed and validated.
struct Push {
    repository: RepositoryName,
    digest: Digest,
    tags: Vec<Tag>,
    blobs: Vec<(Digest, u64)>,
    /// The subset of `blobs` that the push did not provide.
    absent: BTreeSet<Digest>,
    children: BTreeSet<Digest>,
    subject: Option<Digest>,
}

impl Push {
    fn parse(put: &pb::PutManifest) -> Result<Push, Refusal> {
        let mut blobs = Vec::new();
        for blob in &put.blobs {
            blobs.push((blob.digest.parse().map_err(invalid)?, blob.size));
        }
        let digest: Digest = put.digest.parse().map_err(invalid)?;
        // Do not trust the proposer's check: a digest must never resolve to other bytes.
        if Digest::of(digest.algorithm(), &put.bytes) != digest {
            return Err(refusal::wrong_digest());
        }
        if put.bytes.len() > MAX_MANIFEST_BYTES
            || blobs.len() > MAX_ITEMS_PER_PUSH
            || put.tags.len() > MAX_ITEMS_PER_PUSH
        {
            return Err(refusal::manifest_too_large());
        }
        let distinct: BTreeSet<&Digest> = blobs.iter().map(|(digest, _)| digest).collect();
        if distinct.len() != blobs.len() {
            return Err(refusal::duplicate_blob());
        }
        let mut absent = BTreeSet::new();
        for digest in &put.absent {
            let digest: Digest = digest.parse().map_err(invalid)?;
            if !distinct.contains(&digest) {
                return Err(refusal::unreferenced_absent_blob());
            }
            absent.insert(digest);
        }
        let mut children = BTreeSet::new();
        for child in &put.children {
            children.insert(child.parse().map_err(invalid)?);
        }
        Ok(Push {
            repository: put.repository.parse().map_err(invalid)?,
            digest,
            tags: put
                .tags
                .iter()
                .map(|tag| tag.parse().map_err(invalid))
                .collect::<Result<_, _>>()?,
            blobs,
            absent,
            children,
            subject: match put.subject.as_str() {
                "" => None,
                subject => Some(subject.parse().map_err(invalid)?),
            },
        })
    }

    fn new_content(&self) -> NewContent<'_> {
        let linked = |(digest, _): &&(Digest, u64)| !self.absent.contains(digest);
        NewContent {
            repository: self.repository.as_str(),
            blobs: self.blobs.iter().filter(linked).cloned().collect(),
            tags: self.tags.iter().map(Tag::as_str).collect(),
        }
    }
}

/// Returns a refusal if the caller may not create or overwrite the tag. Which of the two a push
/// does is known only when it is applied.
fn tag_permission_refusal(
    put: &pb::PutManifest,
    tag: &Tag,
    current: Option<&pb::TagRecord>,
) -> Option<Refusal> {
    let (repository, actor) = (&put.repository, &put.actor);
    match current {
        None if put.may_not_create => Some(refusal::may_not_create_tag(repository, tag, actor)),
        Some(current) if put.may_not_overwrite && current.digest != put.digest => {
            Some(refusal::may_not_overwrite_tag(repository, tag, actor))
        }
        _ => None,
    }
}

impl Apply<'_> {
    /// Validates and commits a push. Returns `NeedReceipts` without changing anything if some blobs
    /// have too few valid receipts.
    pub fn put_manifest(&mut self, put: &pb::PutManifest) -> Decision {
        let push = Push::parse(put)?;
        if !(put.fetched || put.again || put.internal) {
            self.check_not_frozen(push.repository.as_str())?;
        }
        if self.tracks_parent_indexes() && push.children.len() > MAX_ITEMS_PER_PUSH {
            return Err(refusal::manifest_too_large().into());
        }
        let repo_manifest = keys::repository_manifest(push.repository.as_str(), &push.digest);
        // `again` repeats a push only to link late blobs, or to record the replicas of a retag.
        if put.again && !self.tx.has(&repo_manifest)? {
            return Err(refusal::deleted_manifest(&push.digest).into());
        }
        if let (Some(precondition), Some(tag)) = (&put.precondition, push.tags.first()) {
            let current = self
                .tag_record(push.repository.as_str(), tag.as_str())?
                .map(|t| t.digest);
            // A repeated `If-Match` write succeeds if its result is already in place (A25).
            let is_already_applied =
                current.as_ref() == Some(&put.digest) && !precondition.if_match.is_empty();
            if !is_already_applied && !is_precondition_met(precondition, current.as_deref()) {
                let refusal = match current {
                    Some(current) => refusal::tag_differs(tag, current),
                    None => refusal::tag_absent(tag),
                };
                return Err(refusal.into());
            }
        }
        let policy = self.policy(&(&push.repository).into())?;
        let has_provenance = self.supports(VERSION_WITH_PROVENANCE)?;
        for tag in &push.tags {
            let current = self.tag_record(push.repository.as_str(), tag.as_str())?;
            if has_provenance
                && put.fetched
                && current.as_ref().map(Provenance::of_tag) == Some(Provenance::Pushed)
            {
                return Err(refusal::tag_was_pushed(tag).into());
            }
            if put.fetched
                && current.as_ref().is_some_and(|it| it.digest != put.digest)
                && self.supports(VERSION_WITH_FROZEN_CACHED_TAGS)?
            {
                self.check_not_frozen(push.repository.as_str())?;
            }
            if let Some(refusal) = tag_permission_refusal(put, tag, current.as_ref()) {
                return Err(refusal.into());
            }
            if let Some(current) = current.filter(|current| current.digest != put.digest)
                && let Some(refusal) = immutable_tag_refusal(&policy, tag, &current.digest)
            {
                return Err(refusal.into());
            }
        }
        if let Some(refusal) = self.absent_blob_refusal(&push, &policy, put.fetched)? {
            return Err(refusal.into());
        }
        if let Some(refusal) = self.check_quota(&push.new_content())? {
            return Err(refusal.into());
        }
        let validator = self.receipt_validator(&policy)?;
        // `unmet` says that the proposer could not reach enough regions. Even a policy that accepts
        // such under-replicated pushes requires one replica.
        let min_regions = if put.unmet && policy.accept_unmet.value || has_provenance && put.fetched
        {
            1
        } else {
            validator.required_regions()
        };
        let is_retag = put.retag
            && self.may_apply_retag(&Retag {
                repository: &push.repository,
                manifest: &push.digest,
                blobs: &push.blobs,
                receipts: &put.receipts,
            })?;
        let mut is_under_replicated = false;
        let mut holders = BTreeMap::new();
        let mut need_receipts = Vec::new();
        for (digest, size) in &push.blobs {
            if push.absent.contains(digest) {
                continue;
            }
            let text = digest.to_string();
            let (nodes, regions) = validator.holders(&text, *size, &put.receipts);
            if !is_retag && regions < min_regions {
                need_receipts.push(text);
            }
            is_under_replicated |= !is_retag && regions < validator.required_regions();
            holders.insert(digest.clone(), nodes);
        }
        if !need_receipts.is_empty() {
            let need = pb::NeedReceipts {
                digests: need_receipts,
            };
            return Ok(pb::outcome::Result::NeedReceipts(need));
        }
        let created = self.store_manifest(put, &push)?;
        if created && !push.children.is_empty() {
            self.extend_blocks(&push.digest)?;
        }
        let mut record = pb::RepositoryManifestRecord {
            pushed_at_ms: put.pushed_at_ms,
            actor: put.actor.clone(),
            index: self.index,
            fetched: put.fetched,
            ..Default::default()
        };
        let existed = self.tx.has(&repo_manifest)?;
        if has_provenance {
            record.set_provenance(Provenance::of_put(put).into());
            record.internal = put.internal;
        }
        set_demand(&mut record, &policy.demand());
        let repo_manifest = RepositoryManifest {
            repository: push.repository.as_str(),
            digest: &push.digest,
        };
        self.set_under_replicated(&repo_manifest, is_under_replicated);
        let new_links = self.link_manifest(&repo_manifest, record, &push.absent)?;
        self.add_parent_records(&repo_manifest, &push.children);
        if has_provenance && !put.fetched && !put.again && !put.internal {
            if existed {
                self.clear_internal(repo_manifest.repository, repo_manifest.digest)?;
                self.promote(
                    repo_manifest.repository,
                    repo_manifest.digest,
                    Provenance::of_put(put),
                )?;
            }
            self.adopt(
                repo_manifest.repository,
                push.children.iter().cloned().collect(),
            )?;
        }
        for (digest, size) in &push.blobs {
            if !new_links.is_linked(digest) {
                continue;
            }
            self.change_placement(digest, |apply| {
                apply.add_reference(digest, *size, &push.digest, created)?;
                apply.count_demand(digest, &new_links)?;
                for node in holders.remove(digest).unwrap_or_default() {
                    apply.set_holder(digest, node, true)?;
                }
                Ok(())
            })?;
        }
        if let Some(subject) = &push.subject {
            let key = keys::referrer(repo_manifest.repository, subject, &push.digest);
            self.tx.mark(key);
        }
        for tag in &push.tags {
            let tag_record = self.new_tag_record(put, tag)?;
            self.move_tag(push.repository.as_str(), tag, tag_record)?;
        }
        self.record_push(put)?;
        Ok(pb::outcome::Result::Done(pb::Done { created }))
    }

    fn new_tag_record(&self, put: &pb::PutManifest, tag: &Tag) -> io::Result<pb::TagRecord> {
        let provenance = Provenance::of_put(put);
        let mut record = pb::TagRecord {
            digest: put.digest.clone(),
            moved_at_ms: put.pushed_at_ms,
            actor: put.actor.clone(),
            ..Default::default()
        };
        if provenance != Provenance::Pushed {
            record.checked_at_ms = put.pushed_at_ms;
        }
        if !self.supports(VERSION_WITH_PROVENANCE)? {
            return Ok(record);
        }
        record.set_provenance(provenance.into());
        record.tagged_at_ms = put
            .import
            .map(|import| import.tagged_at_ms.min(put.pushed_at_ms));
        if provenance == Provenance::Cached && !self.is_cache(&put.repository)? {
            // During a migration, the time of a pull says nothing about the age of the image.
            record.tagged_at_ms = Some(0);
            // An imported tag stays imported when it follows the upstream.
            if let Some(current) = self.tag_record(&put.repository, tag.as_str())? {
                record.provenance = self.migrated_tag(&put.repository, current)?.provenance;
            }
        }
        Ok(record)
    }

    /// Returns a refusal if blobs are absent, unless the policy allows sparse pushes or the
    /// manifest was fetched from an upstream. An index may list one of the repository's manifests
    /// under a non-manifest media type, and that does not count as absent.
    fn absent_blob_refusal(
        &self,
        push: &Push,
        policy: &Effective,
        is_fetched: bool,
    ) -> io::Result<Option<Refusal>> {
        if policy.sparse.value || is_fetched {
            return Ok(None);
        }
        for digest in &push.absent {
            let key = keys::repository_manifest(push.repository.as_str(), digest);
            if !self.tx.has(&key)? {
                return Ok(Some(refusal::absent_blob(digest, &push.repository)));
            }
        }
        Ok(None)
    }

    /// Stores the manifest's record and bytes once for all repositories. Returns whether it is new.
    fn store_manifest(&mut self, put: &pb::PutManifest, push: &Push) -> io::Result<bool> {
        let key = keys::manifest(&push.digest);
        if self.tx.has(&key)? {
            return Ok(false);
        }
        let record = pb::ManifestRecord {
            media_type: put.media_type.clone(),
            size: put.bytes.len() as u64,
            blobs: put.blobs.clone(),
            children: put.children.clone(),
            subject: put.subject.clone(),
            artifact_type: put.artifact_type.clone(),
            annotations_json: put.annotations_json.clone(),
            repositories: 0,
            absent: Vec::new(),
        };
        self.tx.put(key, &record);
        self.tx
            .put_new(keys::manifest_bytes(&push.digest), &put.bytes);
        Ok(true)
    }
}
