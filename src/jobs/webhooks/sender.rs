//! Delivers one webhook's events in order. The delivery position and the failure counts are
//! replicated, so a new leader resumes where the old one stopped.
//!
//! Invariant: no later event is sent until the receiver has accepted the current one or its
//! rejection is recorded. An event that was accepted just before a failover is sent again with the
//! same number.
//!
//! A *rejection* is a response that refuses the payload itself (HTTP 400, 413 or 422). The
//! `NoteDelivery` command stores the position, and a `Trouble` record of the failed attempts.

use std::io;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use crate::cluster::scheduler::submit;
use crate::consensus;
use crate::consensus::Metadata;
use crate::jobs::webhooks::endpoint::Endpoint;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::webhook::{RequestBody, Webhook};
use crate::util::backoff::Backoff;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

/// The number of rejections after which an event is skipped.
const MAX_REJECTIONS: u32 = 3;
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// The wait after the replicated state could not be read or written.
const STATE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of events to search before the task yields.
const MAX_SEARCHED_EVENTS: u64 = 1000;

/// Starts the webhook's sender, which stops when the guard is dropped.
pub(super) fn spawn(metadata: &Metadata, tasks: &Tasks, webhook: Webhook) -> DropGuard {
    let (delivery, guard) = Loop::restarting(tasks, "webhook-delivery").with_guard();
    delivery.run(
        (metadata.clone(), webhook),
        |(metadata, initial)| async move {
            // After a panic, continue from the recorded progress instead of repeating every delivery.
            let mut recorded = metadata.view().webhooks().into_iter().flatten();
            let recorded = recorded.find(|it| it.settings.index == initial.settings.index);
            let webhook = recorded.unwrap_or(initial);
            let (updates, latest) = watch::channel(Progress::default());
            let sender = Sender {
                metadata: &metadata,
                webhook: &webhook,
                endpoint: Endpoint::new(&webhook),
                progress: Progress {
                    next: webhook.settings.next,
                    failure: webhook.settings.trouble.clone(),
                },
                updates,
                skipped_previous: false,
            };
            tokio::select! {
                () = sender.run() => {}
                () = record_progress(&metadata, &webhook, latest) => {}
            }
        },
    );
    guard
}

#[derive(Clone, Debug, Default)]
struct Progress {
    /// The number of the next event to deliver.
    next: u64,
    /// The failures of event `next`.
    failure: Option<pb::Trouble>,
}

impl Progress {
    fn move_to(&mut self, next: u64) {
        if next != self.next {
            (self.next, self.failure) = (next, None);
        }
    }
}

struct Sender<'a> {
    metadata: &'a Metadata,
    webhook: &'a Webhook,
    endpoint: Endpoint<'a>,
    progress: Progress,
    updates: watch::Sender<Progress>,
    /// The previous event was rejected and skipped.
    skipped_previous: bool,
}

impl Sender<'_> {
    async fn run(mut self) {
        let mut applied = self.metadata.applied();
        loop {
            applied.borrow_and_update();
            match self.step().await {
                Ok(Some(delay)) if delay.is_zero() => tokio::task::yield_now().await,
                Ok(Some(delay)) => tokio::time::sleep(delay).await,
                Ok(None) if applied.changed().await.is_ok() => {}
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(webhook = self.webhook.name, %error, "failed to process a webhook event; will retry");
                    tokio::time::sleep(STATE_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Makes at most one delivery attempt. Returns the delay before the next step, or `None` if no
    /// event is waiting.
    async fn step(&mut self) -> Result<Option<Duration>, consensus::Error> {
        let view = self.metadata.view();
        let stored = view.event_range()?;
        let start = self.progress.next.max(stored.start);
        let end = stored.end.min(start + MAX_SEARCHED_EVENTS);
        for number in start..end {
            if let Some(event) = view.event(number)?
                && self.webhook.wants(&event)
                && let Some(payload) = view.webhook_payload(self.webhook, number, &event)?
            {
                self.progress.move_to(number);
                return self.deliver(number, &payload).await.map(Some);
            }
        }
        // The failing event has expired or no longer passes the filter.
        let was_failing = self.progress.failure.is_some();
        self.progress.move_to(end);
        if was_failing {
            self.updates.send_replace(self.progress.clone());
        }
        Ok((end < stored.end).then_some(Duration::ZERO))
    }

    /// Returns false if another node may be the leader, or if the webhook has changed and this
    /// sender is being replaced.
    fn may_send(&self) -> io::Result<bool> {
        let stored = self.metadata.view().webhook(&self.webhook.name)?;
        let index = stored.map(|stored| stored.settings.index);
        let is_leader = self.metadata.is_leader() && self.metadata.is_fresh();
        Ok(is_leader && index == Some(self.webhook.settings.index))
    }

    /// Sends the event and returns the delay before the next step.
    async fn deliver(
        &mut self,
        number: u64,
        payload: &RequestBody,
    ) -> Result<Duration, consensus::Error> {
        if !self.may_send()? {
            return Ok(STATE_RETRY_DELAY);
        }
        let name = &self.webhook.name;
        let attempt = self.endpoint.post(number, payload).await;
        let Some(error) = attempt.error() else {
            self.advance(number, false);
            clear_rejection(self.metadata, name, number).await;
            return Ok(Duration::ZERO);
        };
        let is_rejection = attempt.is_rejection();
        let previous = self.progress.failure.take().unwrap_or_default();
        let failure = pb::Trouble {
            answer: error,
            tries: previous.tries + 1,
            rejections: previous.rejections + u32::from(is_rejection),
            at_ms: self.metadata.wall_ms(),
        };
        self.progress.failure = Some(failure.clone());
        if is_rejection && failure.rejections >= MAX_REJECTIONS {
            self.record_rejection(number, failure).await?;
            tracing::warn!(
                webhook = name,
                event = number,
                error = attempt.summary(),
                "failed to deliver a webhook event; skipped it because the receiver rejects it"
            );
            self.advance(number, true);
            return Ok(Duration::ZERO);
        }
        tracing::warn!(
            webhook = name,
            event = number,
            error = attempt.summary(),
            tries = failure.tries,
            "failed to deliver a webhook event; will retry"
        );
        self.updates.send_replace(self.progress.clone());
        Ok(retry_delay(&failure, is_rejection, self.skipped_previous))
    }

    fn advance(&mut self, number: u64, skipped: bool) {
        self.skipped_previous = skipped;
        self.progress.move_to(number + 1);
        self.updates.send_replace(self.progress.clone());
    }

    async fn record_rejection(
        &self,
        event: u64,
        last: pb::Trouble,
    ) -> Result<(), consensus::Error> {
        let reject = Body::RejectEvent(pb::RejectEvent {
            name: self.webhook.name.clone(),
            event,
            replay: self.webhook.settings.replay,
            response: last.answer,
            at_ms: last.at_ms,
        });
        submit(self.metadata, reject).await.map(drop)
    }
}

fn retry_delay(failure: &pb::Trouble, is_rejection: bool, skipped_previous: bool) -> Duration {
    let failures = match is_rejection {
        // A retention run can emit thousands of events that are all rejected. A backoff for each
        // one would delay later push events by hours.
        true if skipped_previous => return Duration::ZERO,
        true => failure.rejections,
        false => u32::try_from(failure.tries).unwrap_or(u32::MAX),
    };
    Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY).delay(failures)
}

/// Replicates the latest progress, one write at a time, so that deliveries do not wait for the
/// Raft log.
async fn record_progress(
    metadata: &Metadata,
    webhook: &Webhook,
    mut latest: watch::Receiver<Progress>,
) {
    let name = &webhook.name;
    while latest.changed().await.is_ok() {
        let Progress { next, failure } = latest.borrow_and_update().clone();
        let command = Body::NoteDelivery(pb::NoteDelivery {
            name: name.clone(),
            next,
            again: false,
            trouble: failure,
            replay: webhook.settings.replay,
        });
        if let Err(error) = submit(metadata, command).await {
            tracing::warn!(webhook = name, %error, "failed to record webhook delivery progress");
            latest.mark_changed();
            tokio::time::sleep(STATE_RETRY_DELAY).await;
        }
    }
}

/// Deletes the rejection record, if any, of an event that has now been delivered. A failure only
/// leaves the event listed as rejected.
pub(crate) async fn clear_rejection(metadata: &Metadata, name: &str, number: u64) {
    if matches!(metadata.view().rejected_event(name, number), Ok(None)) {
        return;
    }
    let command = Body::ForgetRejections(pb::ForgetRejections {
        name: name.to_owned(),
        events: vec![number],
    });
    if let Err(error) = submit(metadata, command).await {
        tracing::warn!(webhook = name, event = number, %error, "failed to remove a delivered event from the rejected events");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delay(tries: u64, rejections: u32, is_rejection: bool, skipped_previous: bool) -> u64 {
        let failure = pb::Trouble {
            tries,
            rejections,
            ..pb::Trouble::default()
        };
        retry_delay(&failure, is_rejection, skipped_previous).as_secs()
    }

    #[test]
    fn retry_delays_grow_to_five_minutes() {
        let delays = [1, 2, 3, 9, 10, 1000].map(|tries| delay(tries, 0, false, true));
        assert_eq!(delays, [1, 2, 4, 256, 300, 300]);
    }

    #[test]
    fn rejections_are_retried_quickly() {
        assert_eq!(delay(20, 2, true, false), 2);
        assert_eq!(delay(1, 1, true, true), 0);
    }
}
