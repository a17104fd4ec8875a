//! The garbage collector. Each node periodically examines its own blob files and deletes the
//! unreferenced ones, without coordinating with other nodes.
//!
//! A pin is the in-memory record of a receipt. A local link lets a repository use a blob that none
//! of its manifests references yet. Both keep a file.
//!
//! Invariants:
//! - Nothing is deleted while collection is paused, or until this node has recorded its start
//!   (boot) in the log, checked its files against the metadata (the inventory), caught up with the
//!   log and outlived the receipts from before its start (G6).
//! - A file is evaluated at a single log index (G4). The digest's lock, which receipts, links and
//!   new files also take, is held from the evaluation to the unlink (A7).
//! - A file's local links are removed with it (A8), and its audit record is written first.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::audit::{Audit, Event, Outcome};
use crate::blobs::{BlobStore, SHARD_COUNT};
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::peer::v1 as peer;
use crate::model::space::{EarlyCount, EarlyPlan};
use crate::registry::error::Error;
use crate::registry::gc::decision::{FileFacts, Periods, Reason, reason_to_keep};
use crate::registry::gc::passes::Passes;
use crate::registry::links::table::Links;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::push::replicator::Replicator;
use crate::util::worklist::Worklist;

pub(in crate::registry) const LOOP_NAME: &str = "garbage-collection";
const STOPPED_REASON: &str = "garbage collection stopped after a panic; restart the node";
/// The delay after each deletion, which limits the deletion rate.
const DELETE_INTERVAL: Duration = Duration::from_millis(5);
/// The delay after each nonempty directory, and after every `PAGE_SIZE` files.
const PAGE_DELAY: Duration = Duration::from_millis(1);
const PAGE_SIZE: u64 = 500;
/// How often a file is reevaluated while the log advances, before it is left for the next pass.
const MAX_EVALUATIONS: usize = 20;
const AUDIT_ACTOR: &str = "roadstead";
const MAX_PLAN_ENTRIES: usize = 1000;

/// The decision about one file at one log index.
struct Evaluation {
    /// The reason to keep the file and the log time until which it applies, or `None` for garbage.
    keep: Option<(Reason, u64)>,
    facts: FileFacts,
    index: u64,
    /// The repository with the longest-lived local link to the blob.
    repository: Option<RepositoryName>,
}

/// Deletes this node's unreferenced blob files.
pub(crate) struct GarbageCollector {
    node: Arc<LocalNode>,
    local: Arc<LocalBlobs>,
    links: Arc<Links>,
    fetcher: Arc<BlobFetcher>,
    replicator: Arc<Replicator>,
    audit: Audit,
    grace_ms: u64,
    passes: Passes,
    candidates: Worklist<Digest>,
}

impl GarbageCollector {
    pub fn new(
        node: &Arc<LocalNode>,
        local: &Arc<LocalBlobs>,
        links: &Arc<Links>,
        fetcher: &Arc<BlobFetcher>,
        replicator: &Arc<Replicator>,
        audit: Audit,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            local: local.clone(),
            links: links.clone(),
            fetcher: fetcher.clone(),
            replicator: replicator.clone(),
            audit,
            grace_ms: node.metadata.tuning().gc_grace_ms,
            passes: Passes::default(),
            candidates: node.file_worklist(),
        })
    }

    /// Returns the log time until which receipts from earlier boots may be valid, so that no
    /// file may be deleted.
    pub fn pinned_until_ms(&self) -> u64 {
        self.passes.pinned_until_ms()
    }

    /// Runs a pass whenever one is due or requested. Must start after this boot is announced.
    pub async fn run(self: Arc<Self>) {
        let (passes, interval) = (&self.passes, self.node.metadata.tuning().gc_interval());
        // Pins are not persistent, so keep every file until all receipts of earlier boots expire.
        loop {
            match self.node.view().log_time_ms() {
                Ok(now) => {
                    passes.pin_until_ms(now + self.node.blobs.pins().ttl_ms());
                    break;
                }
                Err(error) => tracing::warn!(%error, "failed to read the log time; will retry"),
            }
            tokio::time::sleep(interval).await;
        }
        loop {
            passes.wait_until_due(interval).await;
            let is_requested = passes.begin();
            if let Err(error) = self.run_pass(is_requested).await {
                tracing::warn!(%error, "garbage collection failed");
                passes.update(|pass| pass.obstacle = Some(error.to_string()));
            }
            let pass = passes.end();
            if pass.blobs > 0 {
                let (blobs, bytes) = (pass.blobs, pass.bytes);
                tracing::info!(blobs, bytes, "garbage collection finished");
            }
        }
    }

    /// Examines the files that may be garbage, or all if an operator `is_waiting`. Stops early if an
    /// obstacle appears. A periodic pass continues during a pause, without deleting, because it
    /// starts the grace period of files that have no arrival time.
    async fn run_pass(&self, is_waiting: bool) -> Result<(), Error> {
        let passes = &self.passes;
        let is_stopped = || {
            let obstacle = self.obstacle()?;
            passes.update(|pass| pass.obstacle.clone_from(&obstacle));
            io::Result::Ok(obstacle.is_some() && (is_waiting || self.node_obstacle()?.is_some()))
        };
        if is_stopped()? {
            return Ok(());
        }
        let periods = if passes.is_early() {
            Periods::Never
        } else {
            Periods::Always
        };
        let mut candidates = self.candidates.begin().filter(|_| !is_waiting);
        for shard in 0..SHARD_COUNT {
            let digests = self.node.take_shard(&mut candidates, shard).await?;
            for digest in &digests {
                passes.update(|pass| pass.scanned += 1);
                if self.node.view().blob_references(digest)?.refs == 0
                    && let Some(size) = self.collect(digest, periods).await?
                {
                    passes.update(|pass| {
                        pass.blobs += 1;
                        pass.bytes += size;
                    });
                    tokio::time::sleep(DELETE_INTERVAL).await;
                }
                if passes.last().scanned.is_multiple_of(PAGE_SIZE) {
                    tokio::time::sleep(PAGE_DELAY).await;
                }
            }
            passes.update(|pass| pass.shards = shard + 1);
            if !digests.is_empty() {
                if is_stopped()? {
                    return Ok(());
                }
                tokio::time::sleep(PAGE_DELAY).await;
            }
        }
        self.candidates.finish();
        Ok(())
    }

    /// Returns the reason why this node may not delete garbage now, if any.
    pub fn obstacle(&self) -> io::Result<Option<String>> {
        if let Some(pause) = self.node.view().collection_pause()? {
            let reason = format!("garbage collection was paused by {}", pause.actor);
            return Ok(Some(reason));
        }
        self.node_obstacle()
    }

    fn is_stopped(&self) -> bool {
        self.node.tasks.loop_panics().is_stopped(LOOP_NAME)
    }

    /// Returns any such reason other than a pause.
    fn node_obstacle(&self) -> io::Result<Option<String>> {
        if self.is_stopped() {
            return Ok(Some(STOPPED_REASON.to_owned()));
        }
        if let Some(reason) = self.node.deletion_blocker()? {
            return Ok(Some(reason));
        }
        if !self.node.is_inventory_registered()? {
            let reason =
                "the node is checking its blob inventory after starting or installing a snapshot";
            return Ok(Some(reason.to_owned()));
        }
        if !self.node.metadata.is_current() {
            let reason =
                "the node's metadata is stale: it is catching up or cannot reach the leader";
            return Ok(Some(reason.to_owned()));
        }
        let view = self.node.view();
        // The previous active node may have promised blobs based on links that only it has.
        let took_over_ms = self.node.record()?.map_or(0, |own| own.took_over_ms);
        let keep_until_ms = took_over_ms + self.grace_ms;
        if took_over_ms > 0 && view.log_time_ms()? < keep_until_ms {
            let reason = "the node keeps all blobs for one day after a failover, because pushes that \
                 started on the previous node may still reference them";
            return Ok(Some(reason.to_owned()));
        }
        let until = self.passes.pinned_until_ms();
        let remaining_ms = until.saturating_sub(view.log_time_ms()?);
        Ok((remaining_ms > 0).then(|| {
            let seconds = remaining_ms.div_ceil(1000);
            format!(
                "the node started recently and keeps all blobs for another {seconds} s; try again \
                 then"
            )
        }))
    }

    /// Gathers the facts about a file, and the repository with its longest-lived local link.
    /// Without `has_periods`, omits the links that an early deletion may end.
    fn gather_facts(
        &self,
        digest: &Digest,
        has_periods: bool,
    ) -> io::Result<(FileFacts, Option<RepositoryName>)> {
        let view = self.node.view();
        let now_ms = view.log_time_ms()?;
        // A push that has lost a layer is refused and repeated, except under `sparse=allow`. The link
        // of such a repository therefore always has its full period.
        let is_counted =
            |name: &RepositoryName| Ok(has_periods || view.policy(&name.into())?.sparse.value);
        let link = self.links.longest_lived(digest, is_counted)?;
        let references = view.blob_references(digest)?;
        let is_linked_by_manifest = !view.repositories_with(digest, 1)?.is_empty();
        let pin = self.node.blobs.pins().pinned_until_ms(digest);
        let startup_pin_ms = self.passes.pinned_until_ms();
        let facts = FileFacts {
            now_ms,
            grace_ms: self.grace_ms,
            is_named: references.refs > 0 || is_linked_by_manifest,
            is_in_use: self.fetcher.in_flight(digest).is_some()
                || self.replicator.is_sending(digest),
            zero_since_ms: references.zero_since_ms,
            stored_ms: self.local.stored_ms(digest)?,
            pinned_until_ms: pin.unwrap_or(0).max(startup_pin_ms),
            linked_until_ms: link.as_ref().map_or(0, |(until, _)| *until),
        };
        Ok((facts, link.map(|(_, repository)| repository)))
    }

    /// Decides whether a file is garbage. Retries if the log advanced while the facts were read.
    fn evaluate(&self, digest: &Digest, periods: Periods) -> io::Result<Evaluation> {
        let mut attempts = 0;
        loop {
            let index = self.node.view().applied_index()?;
            let has_periods = match periods {
                Periods::Always => true,
                // A blob's record outlasts its last reference by the grace period.
                Periods::IfOnceReferenced => self.node.view().blob_size(digest)?.is_some(),
                Periods::Never => false,
            };
            let (facts, repository) = self.gather_facts(digest, has_periods)?;
            let mut keep = reason_to_keep(&if has_periods {
                facts
            } else {
                facts.without_grace()
            });
            if keep.is_none() && self.node.view().applied_index()? != index {
                attempts += 1;
                if attempts < MAX_EVALUATIONS {
                    continue;
                }
                keep = Some((Reason::InUse, facts.now_ms));
            }
            return Ok(Evaluation {
                keep,
                facts,
                index,
                repository,
            });
        }
    }

    /// Deletes a file if it is garbage, and returns its size, or `None` if it was not deleted.
    pub async fn collect(&self, digest: &Digest, periods: Periods) -> Result<Option<u64>, Error> {
        let _lock = self.node.blobs.lock(digest).await;
        let Some(size) = self.node.blobs.stat(digest).await? else {
            return Ok(None);
        };
        let evaluation = self.evaluate(digest, periods)?;
        let (facts, index) = (evaluation.facts, evaluation.index);
        if facts.stored_ms.is_none() && !facts.is_named {
            self.local.set_stored_ms(digest, facts.now_ms)?;
        }
        if evaluation.keep.is_some() || self.obstacle()?.is_some() {
            self.candidates.revisit(digest.clone());
            return Ok(None);
        }
        let event =
            |outcome| Event::new(AUDIT_ACTOR, "collect-garbage", digest, outcome).at_index(index);
        let stored_ms = facts.stored_ms.unwrap_or_default();
        let cause = match periods {
            Periods::Always => "",
            Periods::IfOnceReferenced => "; reclaimed from an abandoned push",
            Periods::Never => "; gc run --now",
        };
        let detail = format!(
            "{size} bytes; at log time {} ms: unreferenced since {} ms, stored since {stored_ms} ms{cause}",
            facts.now_ms, facts.zero_since_ms
        );
        self.audit.write(event(Outcome::Done).with_detail(detail));
        self.links.remove_all(digest)?;
        if let Err(error) = self.node.blobs.delete(digest).await {
            self.audit.write(event(Outcome::Failed).with_detail(&error));
            return Err(error.into());
        }
        self.local.last_read.forget(digest);
        self.node.metrics.garbage_collected_blobs.inc();
        self.node.metrics.garbage_collected_bytes.inc_by(size);
        tracing::debug!(%digest, size, index, "deleted an unreferenced blob");
        Ok(Some(size))
    }

    /// Returns the progress of the current or last pass. With `start`, first requests a new pass.
    pub fn progress(&self, start: bool) -> peer::CollectionResponse {
        let passes = &self.passes;
        if start {
            passes.request();
        }
        let mut progress = passes.progress(self.node.metadata.identity().boot());
        if self.is_stopped() {
            // No pass will end, so `gc run` must not wait for one.
            progress.ended = progress.awaited;
            progress.obstacle = STOPPED_REASON.to_owned();
        }
        progress
    }

    /// Lists up to `limit` unreferenced files after `after`, each with the reason to keep it, if
    /// any. The first page also has totals for all files.
    ///
    /// This is a dry run that does not lock files, so the result may be outdated at once.
    pub async fn plan(
        &self,
        after: Option<&Digest>,
        limit: usize,
    ) -> Result<peer::PlanCollectionResponse, Error> {
        self.plan_with(after, limit, Periods::Always).await
    }

    /// Requests one pass without the grace and link periods. If an obstacle stops it, it is not repeated.
    pub fn start_early(&self) {
        self.passes.request_early();
    }

    pub async fn plan_early(&self) -> Result<EarlyPlan, Error> {
        let plan = self.plan_with(None, 0, Periods::Never).await?;
        let counts = plan.counts.into_iter().map(|it| EarlyCount {
            stays: it.stays,
            blobs: it.blobs,
            bytes: it.bytes,
        });
        Ok(EarlyPlan {
            obstacle: plan.obstacle,
            counts: counts.collect(),
        })
    }

    async fn plan_with(
        &self,
        after: Option<&Digest>,
        limit: usize,
        periods: Periods,
    ) -> Result<peer::PlanCollectionResponse, Error> {
        let _lock = self.local.scan_lock.lock().await;
        let mut plan = peer::PlanCollectionResponse {
            obstacle: self.obstacle()?.unwrap_or_default(),
            grace_ms: self.grace_ms,
            ..peer::PlanCollectionResponse::default()
        };
        let mut counts: BTreeMap<Option<Reason>, (u64, u64)> = BTreeMap::new();
        let mut scanned = 0;
        'all: for shard in after.map_or(0, BlobStore::shard_of)..SHARD_COUNT {
            for digest in self.node.blobs.list_shard(shard).await? {
                if after.is_some_and(|after| digest <= *after) {
                    continue;
                }
                scanned += 1;
                if scanned % PAGE_SIZE == 0 {
                    tokio::task::yield_now().await;
                }
                let Some((entry, keep)) = self.plan_entry(&digest, periods).await? else {
                    continue;
                };
                let (blobs, bytes) = counts.entry(keep).or_default();
                *blobs += 1;
                *bytes += entry.size;
                // `things` is the list of files, and `stays` is the reason to keep one.
                if plan.things.len() < limit.min(MAX_PLAN_ENTRIES) {
                    plan.things.push(entry);
                    continue;
                }
                plan.more = true;
                if after.is_some() {
                    break 'all;
                }
            }
        }
        if after.is_none() {
            let count = |(keep, (blobs, bytes)): (Option<Reason>, _)| peer::GarbageCount {
                stays: keep.map(Reason::as_str).unwrap_or_default().to_owned(),
                blobs,
                bytes,
            };
            plan.counts = counts.into_iter().map(count).collect();
        }
        Ok(plan)
    }

    /// Describes one file for a plan. Returns `None` if it is referenced or no longer exists.
    async fn plan_entry(
        &self,
        digest: &Digest,
        periods: Periods,
    ) -> Result<Option<(peer::GarbageThing, Option<Reason>)>, Error> {
        if self.node.view().blob_references(digest)?.refs > 0 {
            return Ok(None);
        }
        let Some(size) = self.node.blobs.stat(digest).await? else {
            return Ok(None);
        };
        let evaluation = self.evaluate(digest, periods)?;
        let (facts, repository) = (evaluation.facts, evaluation.repository);
        let (reason, until_ms) = evaluation.keep.unzip();
        if reason == Some(Reason::Named) {
            return Ok(None);
        }
        let repository = repository.filter(|_| reason == Some(Reason::Linked));
        let entry = peer::GarbageThing {
            digest: digest.to_string(),
            size,
            stays: reason.map(Reason::as_str).unwrap_or_default().to_owned(),
            left_ms: until_ms.map_or(0, |until| until.saturating_sub(facts.now_ms)),
            repository: repository.map(|name| name.to_string()).unwrap_or_default(),
        };
        Ok(Some((entry, reason)))
    }
}
