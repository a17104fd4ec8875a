//! The manifest, tag and referrer operations of a [`Repository`].
//!
//! Reads use local state (F3). The read lease proves that a tag is missing, whereas a pull by digest
//! reports a miss only after the leader has confirmed it (A19).
//!
//! A repository with an upstream is a pull-through cache, and its `Origin` is the repository that
//! it caches. Such a cache also accepts pushes if its upstream is configured as open.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Bound;
use std::time::Duration;

use crate::consensus::Read;
use crate::model::access::Who;
use crate::model::access::{Effect, Rights};
use crate::model::oci::{Digest, Reference};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::pulls::Tally;
use crate::registry::error::Error;
use crate::registry::push::manifest::Actor;
use crate::registry::push::receipts::Ack;
use crate::registry::repository::handle::Repository;
use crate::registry::types::{ManifestPut, Precondition, PutManifest};
use crate::registry::upstream::completion::Platforms;
use crate::registry::upstream::origin::{Origin, not_recorded};
use crate::registry::upstream::tags::{Checked, Lookup};
use crate::state::machine::version::VERSION_WITH_VISIBLE_EVENTS;
use crate::state::machine::{MAX_DELETE_STEPS, is_precondition_met};
use crate::state::query::{Referrer, StoredManifest};
use crate::state::{Provenance, Scope, View};
use crate::util::budget::Budget;

/// Bounds the size of a pull record.
const MAX_SUBJECT_CHARS: usize = 400;
/// Ends the subject in the pull record of a drill's read.
const DRILL_MARKER: &str = "(drill)";

/// The result of a read, and an optional warning for the client.
type WithWarning<T> = (Read<T>, Option<String>);

impl Repository {
    /// Reads a stored manifest, and counts the read as a pull.
    pub async fn manifest(
        &self,
        reference: &Reference,
        budget: Budget,
    ) -> Result<Read<StoredManifest>, Error> {
        let read = self.read_manifest(reference, budget).await?;
        self.count_for_retention(&read.value.digest)?;
        Ok(read)
    }

    /// Reads a stored manifest. A hit needs no leader, unless tag reads are linearizable. A miss
    /// does, unless the read lease suffices for it (A19).
    pub(crate) async fn read_manifest(
        &self,
        reference: &Reference,
        budget: Budget,
    ) -> Result<Read<StoredManifest>, Error> {
        let query = |view: &View| match reference {
            Reference::Tag(tag) => view.manifest_by_tag(&self.name, tag),
            Reference::Digest(digest) => view.manifest(&self.name, digest),
        };
        let metadata = self.registry.metadata();
        let (read, proves_miss) = match reference {
            Reference::Tag(_) if self.registry.view().reads_are_linearizable(&self.name)? => {
                (metadata.confirmed_read(budget, query).await?, true)
            }
            Reference::Tag(_) => {
                let read = metadata.read(query).await?;
                let proves_miss = read.value.is_none() && self.lease_proves_missing_tag()?;
                (read, proves_miss)
            }
            // A wrong 404 only makes this client push the manifest again.
            Reference::Digest(_) if self.is_push_check() && self.client.uploads_if_missing => {
                (metadata.read(query).await?, true)
            }
            // Other clients also send this request for an untagged manifest that they have pushed.
            Reference::Digest(digest)
                if self.is_push_check()
                    && !self.registry.view().has_manifest(&self.name, digest)? =>
            {
                (metadata.full_read(query).await?, true)
            }
            Reference::Digest(_) => (metadata.read(query).await?, false),
        };
        let (value, staleness) = match read.value {
            Some(value) => (Some(value), read.staleness),
            None if proves_miss && read.staleness.is_none() => (None, None),
            None => (metadata.confirm(budget, query).await?, None),
        };
        let value = value.ok_or(Error::ManifestUnknown)?;
        Ok(Read {
            value,
            staleness,
            applied_index: read.applied_index,
        })
    }

    fn lease_proves_missing_tag(&self) -> Result<bool, Error> {
        let view = self.registry.view();
        // A cache's tag may have just been fetched by another region, for this request.
        Ok(self.is_push_check()
            || view.supports(VERSION_WITH_VISIBLE_EVENTS)?
                && view.upstream_of(&self.name)?.is_none())
    }

    /// Counts a read of the manifest as a pull, for retention and eviction. The reads of probes, drills
    /// and replication rules are not use.
    pub(crate) fn count_for_retention(&self, digest: &Digest) -> Result<(), Error> {
        let is_rule = matches!(self.principal.who, Who::Rule(_));
        if !self.client.is_probe && !self.client.is_drill && !is_rule {
            let tracker = self.registry.pull_tracker();
            let has_others = !self.principal.ci_login().others.is_empty();
            let scanner = if has_others {
                self.listed_scanner()?
            } else {
                None
            };
            tracker.record(&self.name, digest, scanner.as_ref().or(self.puller()));
        }
        Ok(())
    }

    /// Records that the caller has read a manifest or only its digest, or why it was refused.
    ///
    /// A drill's read is recorded too, because any administrator can send its header at any time.
    pub(crate) fn record_pull(
        &self,
        digest: &str,
        is_download: bool,
        last_address: Option<IpAddr>,
        refusal: Option<&str>,
    ) {
        if self.client.is_probe {
            return;
        }
        let last_at_ms = self.registry.metadata().wall_ms();
        let mut subject = self
            .principal
            .ci_login()
            .subject
            .map(|it| format!("{it:.MAX_SUBJECT_CHARS$}"));
        if refusal.is_some() {
            // Each client may have fallen back to an upstream, so each gets a row.
            subject = subject.or(last_address.map(|address| address.to_string()));
        }
        if self.client.is_drill {
            subject = Some(match subject {
                Some(client) => format!("{client} {DRILL_MARKER}"),
                None => DRILL_MARKER.to_owned(),
            });
        }
        if let Some(reason) = refusal {
            let client = subject.unwrap_or_default();
            subject = Some(format!(
                "{client}\0{:.MAX_SUBJECT_CHARS$}",
                reason.replace('\0', "")
            ));
        }
        let tally = Tally {
            count: is_download.into(),
            checks: (!is_download).into(),
            last_at_ms,
            last_address,
        };
        self.registry.pull_records().record(
            [
                self.name.as_str(),
                digest,
                self.actor(),
                &subject.unwrap_or_default(),
            ],
            tally,
            refusal.is_some(),
        );
    }

    /// Pushes a manifest. Once its commit starts, it continues even if the client disconnects.
    pub async fn put_manifest(
        &self,
        put: PutManifest,
        budget: Budget,
    ) -> Result<ManifestPut, Error> {
        self.check_accepts_pushes()?;
        self.check_tags_no_blocked_image(&put)?;
        Box::pin(self.check_shadows_no_tag(&put)).await?;
        if self.copied_from.is_none() {
            Box::pin(self.fetch_references(&put, budget)).await?;
        }
        let (writer, name) = (self.registry.manifest_writer(), self.name.clone());
        let actor = Actor {
            name: self.actor().to_owned(),
            rights: self.rights,
            ack: Ack::Policy,
            is_from_upstream: false,
            is_internal: false,
            import: self.import,
            copied_from: self.copied_from.clone(),
        };
        let mut pushed = writer.push(name, actor, put, false, budget).await?;
        let checks_pulls = self.registry.view().checks_pulls(&self.name)?;
        // Some clients read the manifest back, which a policy or the permissions would refuse.
        if (checks_pulls || !self.may_pull()) && self.copied_from.is_none() && self.import.is_none()
        {
            let key = (
                self.name.clone(),
                pushed.digest.clone(),
                self.actor().to_owned(),
            );
            let pushes = &self.registry.inner.admission.pushes;
            pushes.insert(key, tokio::time::Instant::now());
        }
        if checks_pulls {
            Box::pin(self.inspect_pushed(&pushed.digest)).await;
            let warning = Box::pin(self.check_pushed_signature(&pushed)).await;
            pushed.warnings.extend(warning);
        }
        Ok(pushed)
    }

    /// Deletes a tag or, given a digest, the manifest and all of its tags. Returns the log index of
    /// the deletion.
    pub(crate) async fn delete_manifest(
        &self,
        reference: &Reference,
        condition: Precondition,
        budget: Budget,
    ) -> Result<u64, Error> {
        let (repository, actor) = (self.name.to_string(), self.actor().to_owned());
        let precondition = condition.into_proto();
        if let Reference::Digest(digest) = reference
            && precondition
                .as_ref()
                .is_none_or(|condition| is_precondition_met(condition, Some(&digest.to_string())))
        {
            self.delete_excess_tags(digest).await?;
        }
        let at_ms = self.registry.metadata().wall_ms();
        let body = match reference {
            Reference::Tag(tag) => Body::DeleteTag(pb::DeleteTag {
                repository,
                tag: tag.to_string(),
                precondition,
                actor,
                at_ms,
            }),
            Reference::Digest(digest) => Body::DeleteManifest(pb::DeleteManifest {
                repository,
                digest: digest.to_string(),
                precondition,
                actor,
                at_ms,
            }),
        };
        self.registry.node().commit(body, budget).await
    }

    /// Deletes the manifest's tags in batches if they do not fit one log entry.
    async fn delete_excess_tags(&self, digest: &Digest) -> Result<(), Error> {
        let (node, view) = (self.registry.node(), self.registry.view());
        let tags = || view.manifest_tags(&self.name, digest, MAX_DELETE_STEPS + 1);
        if tags()?.len() <= MAX_DELETE_STEPS {
            return Ok(());
        }
        let (name, scope) = (self.name.clone(), Scope::TagsOf(digest.clone()));
        let plan_delete = move || view.plan_delete(&name, &scope);
        let planned = node.tasks.spawn_blocking(plan_delete).await;
        let planned = planned.map_err(Error::internal)??;
        let plan = planned.map_err(|protection| Error::Denied(protection.to_string()))?;
        let actor = self.actor();
        node.metadata.delete(&plan, actor, |_, _| ()).await??;
        Ok(())
    }

    /// Returns up to `limit` tags after `after`, and whether more remain.
    pub async fn tags(
        &self,
        after: Option<&str>,
        limit: usize,
        budget: Budget,
    ) -> Result<Read<(Vec<String>, bool)>, Error> {
        Ok(self.list_tags(after, limit, budget).await?.0)
    }

    /// Like `tags`, and also returns a warning if the upstream's tags are outdated or missing.
    pub(crate) async fn list_tags(
        &self,
        after: Option<&str>,
        limit: usize,
        budget: Budget,
    ) -> Result<WithWarning<(Vec<String>, bool)>, Error> {
        let metadata = self.registry.metadata();
        let is_linearizable = self.registry.view().reads_are_linearizable(&self.name)?;
        let cache = self.registry.upstream_cache();
        let (upstream_tags, warning) = match self.origin_for_caller()? {
            Some(origin) => cache.list_tags(origin, after.is_none()).await?,
            None => Default::default(),
        };
        // Cleanup scripts list the tags after they have deleted the last image.
        let exists = |view: &View| {
            Ok(view.has_repository(&self.name)?
                || !view.binned_page_of(&self.name, None, 1)?.is_empty())
        };
        let known = !upstream_tags.is_empty() || metadata.read(exists).await?.value;
        if !known && !metadata.confirm(budget, exists).await? {
            return Err(Error::RepositoryUnknown);
        }
        let page = |view: &View| view.tags(&self.name, after, limit.saturating_add(1));
        let read = if is_linearizable {
            metadata.confirmed_read(budget, page).await?
        } else {
            metadata.read(page).await?
        };
        let mut tags = read.value;
        if !upstream_tags.is_empty() {
            let after = after.map_or(Bound::Unbounded, Bound::Excluded);
            let upstream_tags = upstream_tags
                .range::<str, _>((after, Bound::Unbounded))
                .take(limit.saturating_add(1))
                .cloned();
            let merged: BTreeSet<String> = tags.into_iter().chain(upstream_tags).collect();
            tags = merged.into_iter().collect();
        }
        let has_more = tags.len() > limit && limit > 0;
        tags.truncate(limit);
        let read = Read {
            value: (tags, has_more),
            staleness: read.staleness,
            applied_index: read.applied_index,
        };
        Ok((read, warning))
    }

    /// Returns a page of the referrers of `subject`, and the cursor of the next page. If
    /// `artifact_types` is not empty, only those types are listed.
    pub async fn referrers(
        &self,
        subject: &Digest,
        artifact_types: &[String],
        after: Option<&Digest>,
    ) -> Result<Read<(Vec<Referrer>, Option<Digest>)>, Error> {
        Ok(self.list_referrers(subject, artifact_types, after).await?.0)
    }

    /// Like `referrers`, and also returns a warning if some of the upstream's referrers may be
    /// missing.
    pub(crate) async fn list_referrers(
        &self,
        subject: &Digest,
        artifact_types: &[String],
        after: Option<&Digest>,
    ) -> Result<WithWarning<(Vec<Referrer>, Option<Digest>)>, Error> {
        let cache = self.registry.upstream_cache();
        let warning = if after.is_none()
            && let Some(origin) = self.origin_for_caller()?
        {
            cache.cache_referrers(origin, subject).await?
        } else {
            None
        };
        let page = |view: &View| view.referrers(&self.name, subject, artifact_types, after);
        Ok((self.registry.metadata().read(page).await?, warning))
    }

    /// Fetches or revalidates a manifest if the repository has an upstream. Returns the freshness
    /// of a cached tag, or `None` if there was no tag to revalidate.
    pub(crate) async fn freshen(
        &self,
        reference: &Reference,
        budget: Budget,
    ) -> Result<Option<Checked>, Error> {
        match self.consult_upstream(reference, budget).await? {
            Lookup::Stored(freshness) => Ok(freshness),
            Lookup::Unrecorded(origin, _) => Err(not_recorded(&origin)),
            Lookup::Moving(_) => Err(Error::Unavailable(format!(
                "{}:{reference} has moved at its upstream, and its new image is still being fetched; try again later",
                self.name
            ))),
        }
    }

    /// Reads a manifest for a client, through the upstream if the repository has one. Does not count
    /// as a pull, because a policy may still refuse the manifest.
    pub(crate) async fn pull_manifest(
        &self,
        reference: &Reference,
        budget: Budget,
    ) -> Result<(Read<StoredManifest>, Option<Checked>), Error> {
        let (value, warning) = match self.consult_upstream(reference, budget).await? {
            Lookup::Stored(freshness) => {
                return Ok((self.read_manifest(reference, budget).await?, freshness));
            }
            Lookup::Unrecorded(origin, value) => (value, Some(not_recorded(&origin).to_string())),
            Lookup::Moving(value) => (value, None),
        };
        let read = Read {
            value,
            staleness: self.registry.metadata().staleness(),
            applied_index: self.registry.view().applied_index()?,
        };
        let age = Duration::ZERO;
        Ok((read, Some(Checked { age, warning })))
    }

    /// Consults the upstream, if there is one, before a manifest is read.
    async fn consult_upstream(
        &self,
        reference: &Reference,
        budget: Budget,
    ) -> Result<Lookup, Error> {
        let (view, cache) = (self.registry.view(), self.registry.upstream_cache());
        if self.client.is_drill {
            return Ok(Lookup::Stored(None));
        }
        if self.client.is_complete_only {
            let digest = match reference {
                Reference::Digest(digest) => Some(digest.clone()),
                Reference::Tag(tag) => view.tag(&self.name, tag)?,
            };
            let digest = digest.ok_or(Error::ManifestUnknown)?;
            let is_complete = |view: &View| view.has_all_parts(&self.name, &digest);
            // An untagged push may have added the manifest, or one of its parts.
            if is_complete(&view)? || self.registry.metadata().full_read(is_complete).await?.value {
                return Ok(Lookup::Stored(None));
            }
            return Err(Error::ManifestUnknown);
        }
        let Some(origin) = cache.origin_of(&self.name)? else {
            return Ok(Lookup::Stored(None));
        };
        match reference {
            Reference::Digest(digest) if view.has_manifest(&self.name, digest)? => {
                Ok(Lookup::Stored(None))
            }
            Reference::Tag(tag) if view.tag(&self.name, tag)?.is_some() => {
                let record = view.tag_record(&self.name, tag)?;
                if record.is_some_and(|record| Provenance::of_tag(&record) == Provenance::Pushed) {
                    return Ok(Lookup::Stored(None));
                }
                Box::pin(cache.check_tag(origin, tag, budget)).await
            }
            _ => {
                self.check_may_fetch(&origin)?;
                Box::pin(cache.fetch_uncached(origin, reference, budget)).await
            }
        }
    }

    /// Returns the upstream whose tags and referrers are included in lists, if any.
    fn origin_to_list(&self) -> Result<Option<Origin>, Error> {
        let origin = self.registry.upstream_cache().origin_of(&self.name)?;
        Ok(origin.filter(|origin| {
            !self.client.is_complete_only && origin.upstream.allows(&origin.remote_name)
        }))
    }

    /// Like [`Self::origin_to_list`], unless the caller may get only what is cached.
    fn origin_for_caller(&self) -> Result<Option<Origin>, Error> {
        Ok(self
            .origin_to_list()?
            .filter(|origin| self.check_may_fetch(origin).is_ok()))
    }

    /// Fails if a transfer or copy would give a tag to a blocked image, or to an index with a blocked platform.
    fn check_tags_no_blocked_image(&self, put: &PutManifest) -> Result<(), Error> {
        let is_tagged = !put.tags.is_empty() || matches!(put.reference, Reference::Tag(_));
        if is_tagged
            && (self.client.is_transfer || self.import.is_some() || self.copied_from.is_some())
        {
            let (digest, manifest) = put.validate()?;
            if let Some(reason) = self.registry.view().image_id_block(&digest, &put.bytes)? {
                return Err(Error::Denied(reason));
            }
            for part in [digest]
                .into_iter()
                .chain(manifest.children.into_iter().map(|it| it.digest))
            {
                if let Some(reason) = self.registry.view().image_block(&part)? {
                    return Err(Error::Denied(reason));
                }
            }
        }
        Ok(())
    }

    /// Fails if a push would create a tag that it could not move, and that an open upstream has for
    /// another image. An administrator's import decides that itself, and may outlive the upstream.
    async fn check_shadows_no_tag(&self, put: &PutManifest) -> Result<(), Error> {
        let is_exempt = self.import.is_some() && self.rights.has(Rights::ADMIN);
        let Some(origin) = self.origin_to_list()?.filter(|_| !is_exempt) else {
            return Ok(());
        };
        let view = self.registry.view();
        let immutable = view.policy(&(&self.name).into())?.immutable.value;
        let named = match &put.reference {
            Reference::Tag(tag) => Some(tag),
            Reference::Digest(_) => None,
        };
        for tag in put.tags.iter().chain(named) {
            let reason = match immutable.applies_to(tag) {
                true => "the tag is immutable",
                false if Effect::MoveTag.is_allowed_by(self.rights) => continue,
                false => "moving it requires the overwrite permission",
            };
            if view.tag(&self.name, tag)?.is_some() {
                continue;
            }
            match origin.manifest(tag.as_str()).await {
                Ok(found) if found.bytes != put.bytes => {
                    let (name, host) = (&self.name, &origin.upstream.settings.host);
                    return Err(Error::Denied(format!(
                        "{name}:{tag} already exists at the upstream {host}, and {reason}"
                    )));
                }
                Ok(_) | Err(Error::ManifestUnknown) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Fetches everything that a push references from an open upstream, so that the image outlives
    /// the upstream.
    ///
    /// An import has chosen its platforms, so the other children of its index stay absent.
    async fn fetch_references(&self, put: &PutManifest, budget: Budget) -> Result<(), Error> {
        let cache = self.registry.upstream_cache();
        let may_fetch = |origin: &Origin| self.check_may_fetch(origin).is_ok();
        let Some(origin) = cache.origin_of(&self.name)?.filter(may_fetch) else {
            return Ok(());
        };
        let (digest, manifest) = put.validate()?;
        let platforms = if self.import.is_some() {
            Platforms::Present
        } else {
            Platforms::All
        };
        let fetch = cache.fetch_for_push(&origin, &digest, manifest, platforms);
        tokio::time::timeout_at(budget.deadline(), fetch)
            .await
            .unwrap_or_else(|_| {
                Err(Error::Unavailable(format!(
                    "parts of this image are still being fetched from {} and replicated; push \
                     again in a moment",
                    origin.upstream.settings.host
                )))
            })
    }
}
