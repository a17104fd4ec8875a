//! The `webhooks` job: keeps one sender running for each webhook, emits an event when a region has
//! fully replicated an image, and deletes expired events.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::cluster::replicated::ReplicationTracker;
use crate::cluster::scheduler::{Failures, Job, JobError, Jobs, submit};
use crate::consensus;
use crate::consensus::Metadata;
use crate::jobs::webhooks::sender;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::webhook::{Kind, Webhook};
use crate::state::machine::members::lineage::is_webhook_paused;
use crate::util::tasks::Tasks;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 24 * 3600 * 1000;
const EVENT_RETENTION_MS: u64 = 7 * DAY_MS;
/// How long the record of an event that a receiver rejected is kept.
const REJECTION_RETENTION_MS: u64 = 30 * DAY_MS;
/// The maximum number of expired events that one pass deletes.
const MAX_EXPIRED_EVENTS: u64 = 1000;

/// Starts the `webhooks` job.
pub fn start(metadata: &Metadata, tasks: &Tasks) {
    let jobs = Jobs::new(metadata, tasks);
    let (metadata, tasks) = (metadata.clone(), tasks.clone());
    jobs.spawn(move || Webhooks {
        metadata: metadata.clone(),
        tasks: tasks.clone(),
        senders: BTreeMap::new(),
        replication: ReplicationTracker::default(),
        last_expiry: Instant::now(),
    });
}

struct Webhooks {
    metadata: Metadata,
    tasks: Tasks,
    /// Keyed by the log index of the webhook's last change or replay, so that either one restarts
    /// the sender.
    senders: BTreeMap<u64, DropGuard>,
    replication: ReplicationTracker,
    last_expiry: Instant,
}

impl Job for Webhooks {
    const NAME: &'static str = "webhooks";

    fn interval(&self) -> Duration {
        POLL_INTERVAL
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let webhooks = self.metadata.view().webhooks()?;
        self.update_senders(&webhooks);
        let mut failures = Failures::default();
        for webhook in &webhooks {
            // Omit the receiver's response: job errors are logged, and the response may echo a
            // secret from the URL.
            // `trouble` is the webhook's current delivery failure.
            if webhook.settings.trouble.is_some() {
                let error = "delivery is failing; see `roadstead webhook list`";
                failures.record(format!("webhook {}", webhook.name), Err(error));
            }
        }
        if self.last_expiry.elapsed() > EXPIRY_INTERVAL {
            self.last_expiry = Instant::now();
            let expired = self.expire_events().await;
            failures.record("failed to delete old events", expired);
            let expired = self.expire_rejections(&webhooks).await;
            failures.record("failed to delete old rejected events", expired);
        }
        // A `Whole` event reports that a region has fully replicated an image.
        if webhooks.iter().any(|hook| hook.wants_kind(Kind::Whole)) {
            let checked = self.replication.poll(&self.metadata, &self.tasks, webhooks);
            failures.record("failed to check the replication of images", checked.await);
        } else {
            self.replication = ReplicationTracker::default();
        }
        failures.into_result()
    }
}

impl Webhooks {
    fn update_senders(&mut self, webhooks: &[Webhook]) {
        self.senders
            .retain(|index, _| webhooks.iter().any(|hook| hook.settings.index == *index));
        for webhook in webhooks
            .iter()
            .filter(|it| !is_webhook_paused(&it.settings))
        {
            self.senders
                .entry(webhook.settings.index)
                .or_insert_with(|| sender::spawn(&self.metadata, &self.tasks, webhook.clone()));
        }
    }

    async fn expire_events(&self) -> Result<(), consensus::Error> {
        let view = self.metadata.view();
        let stored = view.event_range()?;
        let cutoff_ms = self.metadata.wall_ms().saturating_sub(EVENT_RETENTION_MS);
        let mut before = stored.start;
        while before < stored.end.min(stored.start + MAX_EXPIRED_EVENTS)
            && view
                .event(before)?
                .is_none_or(|event| event.at_ms < cutoff_ms)
        {
            before += 1;
        }
        if before > stored.start {
            let command = Body::ForgetEvents(pb::ForgetEvents { before });
            submit(&self.metadata, command).await?;
        }
        Ok(())
    }

    async fn expire_rejections(&self, webhooks: &[Webhook]) -> Result<(), consensus::Error> {
        let now_ms = self.metadata.wall_ms();
        for webhook in webhooks {
            let mut rejected = self.metadata.view().rejected_events(&webhook.name)?;
            rejected.retain(|record| now_ms.saturating_sub(record.at_ms) > REJECTION_RETENTION_MS);
            if !rejected.is_empty() {
                let command = Body::ForgetRejections(pb::ForgetRejections {
                    name: webhook.name.clone(),
                    events: rejected.iter().map(|record| record.number).collect(),
                });
                submit(&self.metadata, command).await?;
            }
        }
        Ok(())
    }
}
