//! Delays automatic deletions for an hour after a rule changes, so that a mistake can be corrected.
//!
//! A *rule* is the value of one policy key, such as `keep`, on one repository prefix.
//!
//! Every node times changes on its own monotonic clock, from when it first saw them. A failover,
//! a restart or a clock step can therefore lengthen the delay but never shorten it.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::Metadata;
use crate::model::oci::RepositoryName;
use crate::model::policy::{Settings, ancestors};
use crate::state::View;
use crate::util::locks::Locked;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Each prefix's rule (`None`: recently unset) and the end of its delay.
type Rules<T> = HashMap<String, (Option<T>, Instant)>;

/// Calls `observe` now, and soon after each change of the metadata, until the node stops.
pub(super) fn watch_changes(
    metadata: &Metadata,
    tasks: &Tasks,
    observe: impl Fn(&View) -> io::Result<()> + Clone + Send + 'static,
) {
    let watch = Loop::restarting(tasks, "rule-changes");
    watch.run(
        (metadata.clone(), observe),
        |(metadata, observe)| async move {
            let mut applied = metadata.applied();
            loop {
                if let Err(error) = observe(&metadata.view()) {
                    tracing::warn!(%error, "failed to read the rules for deletions");
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                if applied.changed().await.is_err() {
                    return;
                }
            }
        },
    );
}

/// Tracks changes of one policy key.
pub(super) struct RuleDelay<T> {
    select: fn(Settings) -> Option<T>,
    rules: Mutex<Rules<T>>,
    delay: Duration,
    started_at: Instant,
}

impl<T: PartialEq + Send + 'static> RuleDelay<T> {
    pub fn new(delay: Duration, select: fn(Settings) -> Option<T>) -> Self {
        RuleDelay {
            select,
            rules: Mutex::default(),
            delay,
            started_at: Instant::now(),
        }
    }

    /// Tracks the key that `select` reads until the node stops.
    pub fn start(
        metadata: &Metadata,
        tasks: &Tasks,
        select: fn(Settings) -> Option<T>,
    ) -> Arc<Self> {
        let delay = Arc::new(RuleDelay::new(metadata.tuning().retention_interval, select));
        let tracker = delay.clone();
        watch_changes(metadata, tasks, move |view| tracker.observe(view));
        delay
    }

    fn rules(&self) -> MutexGuard<'_, Rules<T>> {
        self.rules.locked()
    }

    /// Starts the delay of every rule that changed since the last call.
    pub fn observe(&self, view: &View) -> io::Result<()> {
        let policies = view.policies()?.into_iter();
        let set = policies.filter_map(|(prefix, set)| Some((prefix, (self.select)(set)?)));
        let mut current: HashMap<String, T> = set.collect();
        let (now, delay) = (Instant::now(), self.delay);
        let mut rules = self.rules();
        rules.retain(|prefix, (observed, ends_at)| {
            let rule = current.remove(prefix);
            if rule != *observed {
                (*observed, *ends_at) = (rule, now + delay);
            }
            observed.is_some() || now < *ends_at + delay
        });
        for (prefix, rule) in current {
            rules.insert(prefix, (Some(rule), now + delay));
        }
        Ok(())
    }

    /// Returns whether the rule for `repository` has applied to it for the whole delay.
    pub fn has_elapsed(&self, view: &View, repository: &RepositoryName) -> io::Result<bool> {
        for prefix in ancestors(repository.as_str()) {
            let settings = view.policy_set(&prefix.parse().map_err(io::Error::other)?)?;
            let rule = (self.select)(settings);
            let has_elapsed = match self.rules().get(prefix) {
                Some((observed, ends_at)) => *observed == rule && *ends_at <= Instant::now(),
                None => rule.is_none(),
            };
            if !has_elapsed || rule.is_some() {
                return Ok(has_elapsed);
            }
        }
        // No prefix sets the key or has recently unset it, so the default applies.
        Ok(true)
    }

    /// Returns whether a rule that was unset before this node started could still be in its delay.
    /// A job must check this if the policy's default value deletes data.
    pub fn may_have_missed_unset(&self) -> bool {
        self.started_at.elapsed() < self.delay
    }

    /// Returns whether any delay has ended since `since`.
    pub fn any_ended_since(&self, since: Instant) -> bool {
        let period = since..=Instant::now();
        self.rules()
            .values()
            .any(|(_, ends_at)| period.contains(ends_at))
    }
}
