//! Executes retention plans: lists of the tags that a repository's `keep` policy does not retain.
//! The leader does so hourly, except for plans that need confirmation, because they delete
//! too much or their rule matches no tag.
//!
//! The state machine deletes a tag only if it has not changed since the plan was made.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::audit::{Audit, Event, Outcome};
use crate::cluster::scheduler::{Failures, Job, JobError, Jobs, LONG_RUN_TIME, MAX_RETRY_DELAY};
use crate::consensus;
use crate::consensus::{Metadata, WriteError};
use crate::jobs::retention::delay::RuleDelay;
use crate::jobs::retention::plan::{Plan, Planner, Totals, to_due_tag};
use crate::jobs::retention::protection_delay::ProtectionDelay;
use crate::jobs::retention::traffic::{self, Conditions};
use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::Immutable;
use crate::model::policy::{Keep, PullCoverage, is_under};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::state::View;
use crate::state::machine::MAX_EXPIRED_PER_ENTRY;
use crate::util::backoff::Backoff;
use crate::util::budget::Budget;
use crate::util::bulk::run_steps;
use crate::util::locks::Locked;
use crate::util::tasks::Tasks;

/// The interval for repositories whose quota is nearly full.
const URGENT_INTERVAL: Duration = Duration::from_secs(30);
/// The delay before a failed full pass is repeated.
const FULL_PASS_BACKOFF: Backoff = Backoff::new(URGENT_INTERVAL, MAX_RETRY_DELAY);
/// After each write, retention pauses this many times as long, to leave the log to pushes.
const PAUSE_FACTOR: u32 = 19;
/// Caps the pause, because a write between distant regions is slow but does not delay other writes.
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// A plan of this many tags counts like one deletion toward the limit of concurrent work, so that a
/// large plan is the only one in memory.
const PLANNED_TAGS_PER_ITEM: usize = 100;
/// The actor of automatic runs in the audit log.
const ACTOR: &str = "roadstead";

/// The reason why a run stopped. Earlier batches may have been deleted.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("{}", .0.message)]
    Refused(pb::Refused),
    #[error(transparent)]
    Metadata(#[from] consensus::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Drops the tags that became protected, or whose platforms were pulled, after the plan was made.
pub(super) fn still_due(
    view: &View,
    repository: &RepositoryName,
    tags: &[pb::DueTag],
) -> io::Result<Vec<pb::DueTag>> {
    let keep = view.policy(&repository.into())?.keep.value;
    let mut remaining = Vec::new();
    for due in tags {
        let tag = due.tag.parse().map_err(io::Error::other)?;
        let Some(digest) = view.tag(repository, &tag)? else {
            continue;
        };
        let was_pulled = keep.depends_on_pulls(&tag)
            && view.last_pull_ms(repository, &digest)? > due.pulled_at_ms;
        if !was_pulled && view.check_expiry(repository, &tag, None)?.is_ok() {
            remaining.push(due.clone());
        }
    }
    Ok(remaining)
}

/// Deletes planned tags, the manifests that only they referenced, and the `leftovers` of an
/// interrupted run. Returns the number of manifests deleted.
pub async fn delete_tags(
    metadata: &Metadata,
    repository: &RepositoryName,
    keep: &str,
    tags: Vec<pb::DueTag>,
    leftovers: Vec<Digest>,
    actor: &str,
) -> Result<usize, RunError> {
    let expire = async |tags: Vec<pb::DueTag>, manifests: &[Digest]| {
        let (now_ms, started_at) = (metadata.wall_ms(), Instant::now());
        let command = expire_command(repository.as_str(), keep, tags, manifests, actor, now_ms);
        let written = metadata.commit(Body::ExpireTags(command), Budget::default());
        match written.await {
            Ok(_) => {}
            Err(WriteError::Failed(error)) => return Err(error.into()),
            Err(WriteError::Refused(refused, _)) => return Err(RunError::Refused(refused)),
            Err(WriteError::NotApplied(_)) => return Err(consensus::Error::OutcomeUnknown.into()),
        }
        tokio::time::sleep((started_at.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE)).await;
        Ok(())
    };
    let mut queue = DeletionQueue::new(&metadata.view(), repository, &tags, leftovers)?;
    for batch in tags.chunks(MAX_EXPIRED_PER_ENTRY) {
        expire(still_due(&metadata.view(), repository, batch)?, &[]).await?;
    }
    let mut deleted = HashSet::new();
    while let Some(manifests) = queue.next_batch(&metadata.view(), MAX_EXPIRED_PER_ENTRY)? {
        expire(Vec::new(), &manifests).await?;
        let view = metadata.view();
        for digest in manifests {
            if !view.has_manifest(repository, &digest)? {
                deleted.insert(digest);
            }
        }
    }
    Ok(deleted.len())
}

/// Yields the manifests that may be deleted with a set of tags, each after the manifests that
/// reference it. The state machine decides whether each one is actually deleted.
pub(super) struct DeletionQueue<'a> {
    repository: &'a RepositoryName,
    pending: VecDeque<Digest>,
    /// The manifests whose children and referrers have already been queued.
    expanded: HashSet<Digest>,
}

impl<'a> DeletionQueue<'a> {
    /// Starts from the `pending` manifests and the targets of `tags`. Call this before deleting the
    /// tags.
    pub fn new(
        view: &View,
        repository: &'a RepositoryName,
        tags: &[pb::DueTag],
        pending: Vec<Digest>,
    ) -> io::Result<DeletionQueue<'a>> {
        let mut pending = VecDeque::from(pending);
        for due in tags {
            let tag = due.tag.parse().map_err(io::Error::other)?;
            pending.extend(view.tag(repository, &tag)?);
        }
        Ok(DeletionQueue {
            repository,
            pending,
            expanded: HashSet::new(),
        })
    }

    /// Returns the next batch of at most `limit` manifests, or `None` when there are no more.
    pub fn next_batch(&mut self, view: &View, limit: usize) -> io::Result<Option<Vec<Digest>>> {
        let mut batch = Vec::new();
        while let Some(digest) = self.pending.pop_front() {
            if view.has_manifest(self.repository, &digest)? {
                if self.expanded.insert(digest.clone()) {
                    self.pending
                        .extend(view.dependents(self.repository, &digest)?);
                }
                batch.push(digest);
            }
            if batch.len() == limit {
                break;
            }
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }
}

/// Builds the command that deletes `tags` and `manifests` under the rules `keep`.
pub(super) fn expire_command(
    repository: &str,
    keep: &str,
    tags: Vec<pb::DueTag>,
    manifests: &[Digest],
    actor: &str,
    at_ms: u64,
) -> pb::ExpireTags {
    pb::ExpireTags {
        repository: repository.to_owned(),
        keep: keep.to_owned(),
        tags,
        manifests: manifests.iter().map(Digest::to_string).collect(),
        actor: actor.to_owned(),
        at_ms,
    }
}

/// Returns the manifests that an interrupted run marked as expired but did not delete.
pub(super) fn leftover_manifests(
    view: &View,
    repository: &RepositoryName,
) -> io::Result<Vec<Digest>> {
    let manifests = view.held_manifests(repository)?.into_iter();
    let leftovers = manifests.filter(|(_, manifests)| manifests.expired);
    Ok(leftovers.map(|(digest, _)| digest).collect())
}

/// Starts the `retention` job.
pub fn start(metadata: &Metadata, audit: &Audit, tasks: &Tasks) {
    let job = Retention {
        delay: RuleDelay::start(metadata, tasks, |settings| settings.keep),
        immutable_delay: RuleDelay::start(metadata, tasks, |settings| settings.immutable),
        protection_delay: ProtectionDelay::start(
            metadata,
            tasks,
            metadata.tuning().retention_interval,
        ),
        metadata: metadata.clone(),
        audit: audit.clone(),
        tasks: tasks.clone(),
        last_full_pass: None,
        examined: HashMap::new(),
    };
    Jobs::new(metadata, tasks).spawn(move || job.clone());
}

/// The repositories that one automatic pass covers.
pub(super) enum Pass {
    All,
    /// Only those under these prefixes, given with their quota usage in percent.
    NearlyFull(Vec<(String, u64)>),
}

impl Pass {
    fn any_prefix(&self, test: impl Fn(&str) -> bool) -> bool {
        match self {
            Pass::All => true,
            Pass::NearlyFull(prefixes) => prefixes.iter().any(|(prefix, _)| test(prefix)),
        }
    }

    /// Returns whether the pass includes `repository`.
    pub fn covers(&self, repository: &str) -> bool {
        self.any_prefix(|full_prefix| is_under(repository, full_prefix))
    }

    /// Returns whether the pass includes any repository under `prefix`.
    pub fn overlaps(&self, prefix: &str) -> bool {
        self.covers(prefix) || self.any_prefix(|full_prefix| is_under(full_prefix, prefix))
    }
}

/// The result of the last pass over all repositories.
#[derive(Clone)]
struct FullPass {
    started_at: Instant,
    consecutive_failures: u32,
    error: Option<String>,
}

impl FullPass {
    /// Returns whether it is time for the next full pass.
    fn is_next_due(&self, interval: Duration) -> bool {
        let delay = match self.consecutive_failures {
            0 => interval,
            failures => FULL_PASS_BACKOFF.delay(failures).min(interval),
        };
        self.started_at.elapsed() >= delay
    }
}

#[derive(Clone)]
struct Retention {
    metadata: Metadata,
    audit: Audit,
    tasks: Tasks,
    /// Suspends deletions for an hour after `keep` changes, so that a mistake can be corrected.
    delay: Arc<RuleDelay<Keep>>,
    /// The same for `immutable`, which overrides `keep`.
    immutable_delay: Arc<RuleDelay<Immutable>>,
    protection_delay: Arc<ProtectionDelay>,
    last_full_pass: Option<FullPass>,
    /// The hash of the conditions under which each rule was last examined.
    examined: HashMap<String, String>,
}

impl Job for Retention {
    const NAME: &'static str = "retention";
    const MAX_RUN_TIME: Duration = LONG_RUN_TIME;

    fn interval(&self) -> Duration {
        self.metadata
            .tuning()
            .retention_interval
            .min(URGENT_INTERVAL)
    }

    async fn run(&mut self) -> Result<(), JobError> {
        traffic::forget_removed_rules(&self.metadata).await?;
        if let Some(last) = self.last_full_pass.clone()
            && !last.is_next_due(self.metadata.tuning().retention_interval)
            && !self.delay.any_ended_since(last.started_at)
            && !self.immutable_delay.any_ended_since(last.started_at)
        {
            let pass = Pass::NearlyFull(self.metadata.view().nearly_full()?);
            self.run_pass(&pass).await?;
            // A pass over a few prefixes must not hide the failure of the last full pass.
            return last.error.map_or(Ok(()), |error| Err(error.into()));
        }
        let started_at = Instant::now();
        let result = self.run_pass(&Pass::All).await;
        let last = self.last_full_pass.take();
        let failures = last.map_or(0, |last| last.consecutive_failures);
        self.last_full_pass = Some(FullPass {
            started_at,
            consecutive_failures: if result.is_ok() { 0 } else { failures + 1 },
            error: result.as_ref().err().map(ToString::to_string),
        });
        result
    }
}

impl Retention {
    async fn run_pass(&mut self, pass: &Pass) -> Result<(), JobError> {
        let metadata = &self.metadata;
        let conditions = Conditions::read(&metadata.view(), metadata.wall_ms())?;
        let examined = std::mem::take(&mut self.examined);
        let mut failures = Failures::default();
        // The period for which every node has reported its pulls. Collected at most once per pass.
        let mut coverage = None;
        for (prefix, settings) in metadata.view().policies()? {
            let view = metadata.view();
            let keep = settings.keep.unwrap_or_else(Keep::all);
            if keep.is_all() || view.collection_pause()?.is_some() {
                continue;
            }
            // A changed rule is examined at once, before the traffic of its delay builds up.
            let rules = conditions.run_of(&prefix).rules;
            let is_changed = examined.get(&prefix) != Some(&rules);
            self.examined.insert(prefix.clone(), rules);
            if !is_changed && !pass.overlaps(&prefix) {
                continue;
            }
            if keep.has_pull_rule() && coverage.is_none() {
                coverage = Some(metadata.collect_pulls().await);
            }
            let trimmed = self
                .trim(&prefix, pass, coverage.flatten(), &mut failures)
                .await;
            // The next full pass reports the failure of such an examination.
            failures.record(
                &prefix,
                if pass.overlaps(&prefix) {
                    trimmed
                } else {
                    Ok(())
                },
            );
        }
        failures.into_result()
    }

    /// Applies the rule that is set on `prefix`, to several small repositories concurrently. Fails if
    /// the plans together need an operator.
    async fn trim(
        &self,
        prefix: &str,
        pass: &Pass,
        coverage: Option<PullCoverage>,
        failures: &mut Failures,
    ) -> Result<(), JobError> {
        let (view, now_ms) = (self.metadata.view(), self.metadata.wall_ms());
        let conditions = Conditions::read(&view, now_ms)?;
        let (since, mut is_complete) = (conditions.approved_since(&view, prefix)?, true);
        let plan = |repository: RepositoryName| {
            let view = view.clone();
            self.tasks.spawn_blocking(move || {
                let plan = Planner::new(&view, now_ms, coverage).plan_repository(&repository)?;
                let has_work = plan.tags_to_delete().next().is_some()
                    || !leftover_manifests(&view, &repository)?.is_empty();
                io::Result::Ok((plan, has_work))
            })
        };
        let check = |totals: &Totals| -> Result<(), JobError> {
            match totals.reason_to_skip(&view, prefix)? {
                Some(reason) => {
                    Err(format!("skipped: {reason}; see `roadstead retention plan`").into())
                }
                None => Ok(()),
            }
        };
        let (mut totals, mut pending) = (Totals::default(), Vec::new());
        for repository in view.repositories_under(&prefix.parse()?)? {
            if view.policy(&(&repository).into())?.keep.from.as_deref() == Some(prefix) {
                let (plan, has_work) = plan(repository).await??;
                totals.add(&plan);
                let pushed = traffic::pushed_since(&view, &plan, since)?;
                totals.pushed += pushed;
                is_complete &= !has_work || pass.covers(plan.repository.as_str());
                if has_work && pass.covers(plan.repository.as_str()) {
                    let counted = plan.tags_to_delete().count();
                    let items = counted.max(plan.tags.len() / PLANNED_TAGS_PER_ITEM);
                    pending.push((items, counted, pushed, plan.repository));
                }
            }
        }
        check(&totals)?;
        let totals = Mutex::new(totals);
        // The repository may have changed since it was counted. Each plan passes the guard together
        // with all plans that have passed before it, whether or not they are still running.
        let recount = |plan: &Plan, counted: usize, pushed: usize| -> Result<(), JobError> {
            let mut totals = totals.locked();
            totals.deleted += plan.tags_to_delete().count().saturating_sub(counted);
            totals.pushed += traffic::pushed_since(&view, plan, since)?.saturating_sub(pushed);
            check(&totals)
        };
        let mut steps = Vec::new();
        for (items, counted, pushed, repository) in pending {
            let (plan, recount) = (&plan, &recount);
            steps.push((items, async move {
                let (plan, _) = plan(repository.clone()).await??;
                if plan.from.as_deref() != Some(prefix) {
                    return Ok::<_, JobError>(None);
                }
                recount(&plan, counted, pushed)?;
                Ok(Some((repository, self.execute_if_due(plan).await)))
            }));
        }
        let mut stopped_by = None;
        for result in run_steps(steps).await {
            match result {
                Ok(Some((repository, executed))) => {
                    is_complete &= matches!(executed, Ok(true));
                    failures.record(repository, executed.map(drop));
                }
                Ok(None) => {}
                Err(error) => stopped_by = stopped_by.or(Some(error)),
            }
        }
        if let Some(error) = stopped_by {
            return Err(error);
        }
        let has_traffic = totals.locked().pushed > 0;
        // A rule that passes the guard without excuses needs no approval.
        if since.is_none() || is_complete && has_traffic {
            traffic::record(
                &self.metadata,
                prefix.to_owned(),
                Some(conditions.run_of(prefix)),
            )
            .await?;
        }
        Ok(())
    }

    /// Executes `plan` unless it must wait, and returns whether it did.
    async fn execute_if_due(&self, plan: Plan) -> Result<bool, RunError> {
        let view = self.metadata.view();
        if !self.delay.has_elapsed(&view, &plan.repository)?
            || !self.immutable_delay.has_elapsed(&view, &plan.repository)?
            || !self.protection_delay.has_elapsed(&view, &plan.repository)?
            || plan.is_outdated(&view)?
        {
            return Ok(false);
        }
        let job = self.clone();
        let execution = async move { job.execute(&plan).await };
        // A failover must not separate deletions from their audit events.
        self.tasks.run_to_completion(execution).await.map(|()| true)
    }

    async fn execute(&self, plan: &Plan) -> Result<(), RunError> {
        let (repository, keep) = (&plan.repository, plan.keep.as_str());
        let tags = plan.tags_to_delete().map(to_due_tag).collect();
        let leftovers = leftover_manifests(&self.metadata.view(), repository)?;
        let result = delete_tags(&self.metadata, repository, keep, tags, leftovers, ACTOR).await;
        let view = self.metadata.view();
        for tag in plan.tags_to_delete() {
            if view.tag(repository, &tag.tag)?.is_none() {
                let target = format!("{repository}:{}", tag.tag);
                let event = Event::new(ACTOR, "expire-tag", target, Outcome::Done);
                self.audit
                    .write(event.with_detail(format!("not retained by any rule in keep={keep}")));
            }
        }
        result.map(drop)
    }
}
