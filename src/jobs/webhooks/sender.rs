//! Delivers one webhook's events in order. The delivery position and the failure counts are
//! replicated, so a new leader resumes where the old one stopped.
//!
//! Invariant: an event is skipped only after the receiver has rejected it and accepted a later one,
//! so a receiver that rejects everything, as Flux does with a wrong token, loses nothing. An event
//! that was accepted just before a failover is sent again with the same number.
//!
//! An event is sent only once every fresh node has applied it. Such a node does not ask the leader
//! about a missing tag, so a receiver that pulls the tag would otherwise get 404 (A9).
//!
//! A *rejection* is a response that refuses the payload itself (HTTP 400, 413 or 422). Every other
//! failure holds back all later events. The `NoteDelivery` command stores the position, and a
//! `Trouble` record of the failed attempts.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use crate::cluster::scheduler::submit;
use crate::consensus;
use crate::consensus::Metadata;
use crate::jobs::webhooks::endpoint::{Attempt, Endpoint};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::webhook::{RequestBody, Webhook};
use crate::state::machine::version::VERSION_WITH_DELIVERY_ATTEMPTS;
use crate::util::backoff::Backoff;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

/// The number of rejections of an event after which later events are tried.
const MAX_REJECTIONS: u32 = 3;
/// The most later events that are tried again after each backoff. A receiver that recovers in the
/// middle of them loses the earlier ones, so a longer backlog is tried only once.
const MAX_RETRIED_LATER_EVENTS: usize = 10;
/// The number of skipped events whose rejection is recorded. The state keeps no more.
const MAX_RECORDED_REJECTIONS: usize = 100;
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
                    attempt: None,
                },
                updates,
                later: LaterEvents::default(),
                visible_end: 0,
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
    /// This sender's last attempt.
    attempt: Option<pb::DeliveryAttempt>,
}

/// The events after the current one that the receiver has also rejected.
#[derive(Default)]
struct LaterEvents {
    /// The number from which events have not been tried.
    untried: u64,
    /// The newest rejections, oldest first.
    rejected: VecDeque<(u64, pb::Trouble)>,
}

struct Sender<'a> {
    metadata: &'a Metadata,
    webhook: &'a Webhook,
    endpoint: Endpoint<'a>,
    progress: Progress,
    updates: watch::Sender<Progress>,
    later: LaterEvents,
    /// Every fresh node has applied the events below this number.
    visible_end: u64,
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

    /// Tries to deliver the next event. Returns the delay before the next step, or `None` if no
    /// event is waiting.
    async fn step(&mut self) -> Result<Option<Duration>, consensus::Error> {
        // The failing event may have expired, or may no longer pass the filter.
        let was_failing = self.progress.failure.is_some();
        let (number, payload) = self.find_event(self.progress.next).await?;
        if number != self.progress.next {
            self.move_to(number);
            if was_failing {
                self.updates.send_replace(self.progress.clone());
            }
        }
        match payload {
            Some(payload) => self.deliver(number, &payload).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the number and payload of the first event from `from` on that the webhook wants.
    /// Without one, returns the number of the next future event.
    async fn find_event(&self, mut from: u64) -> io::Result<(u64, Option<RequestBody>)> {
        loop {
            let view = self.metadata.view();
            let stored = view.event_range()?;
            let start = from.max(stored.start);
            let end = stored.end.min(start + MAX_SEARCHED_EVENTS);
            for number in start..end {
                if let Some(event) = view.event(number)?
                    && self.webhook.wants(&event)
                    && let Some(payload) = view.webhook_payload(self.webhook, number, &event)?
                {
                    return Ok((number, Some(payload)));
                }
            }
            if end == stored.end {
                return Ok((end, None));
            }
            from = end;
            tokio::task::yield_now().await;
        }
    }

    /// Waits until every fresh node has applied event `number`. Returns false if another node may be
    /// the leader, or if the webhook has changed and this sender is being replaced.
    async fn may_send(&mut self, number: u64) -> io::Result<bool> {
        if number >= self.visible_end {
            let end = self.metadata.view().event_range()?.end;
            if !self.metadata.wait_visible().await? {
                return Ok(false);
            }
            self.visible_end = end;
        }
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
        if !self.may_send(number).await? {
            return Ok(STATE_RETRY_DELAY);
        }
        let attempt = self.endpoint.post(number, payload).await;
        self.note_attempt(number, &attempt);
        let Some(error) = attempt.error() else {
            self.advance_past(number).await;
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
        tracing::warn!(
            webhook = self.webhook.name,
            event = number,
            error = attempt.summary(),
            tries = failure.tries,
            "failed to deliver a webhook event; will retry"
        );
        self.updates.send_replace(self.progress.clone());
        let delay = retry_delay(&failure, is_rejection);
        if is_rejection && failure.rejections >= MAX_REJECTIONS {
            return Ok(self.try_later_events(number, failure, delay).await?);
        }
        Ok(delay)
    }

    /// Sends the events after the rejected event `number` until the receiver accepts one, and then
    /// skips those before it. Returns the delay before the next step.
    async fn try_later_events(
        &mut self,
        number: u64,
        failure: pb::Trouble,
        delay: Duration,
    ) -> io::Result<Duration> {
        self.later.untried = self.later.untried.max(number + 1);
        while let (later, Some(payload)) = self.find_event(self.later.untried).await? {
            if !self.may_send(later).await? {
                return Ok(STATE_RETRY_DELAY);
            }
            let attempt = self.endpoint.post(later, &payload).await;
            let Some(answer) = attempt.error() else {
                self.note_attempt(later, &attempt);
                self.skip(number, failure).await;
                for (skipped, failure) in std::mem::take(&mut self.later.rejected) {
                    self.skip(skipped, failure).await;
                }
                self.advance_past(later).await;
                return Ok(Duration::ZERO);
            };
            if !attempt.is_rejection() {
                return Ok(delay);
            }
            if self.later.rejected.len() == MAX_RECORDED_REJECTIONS {
                self.later.rejected.pop_front();
            }
            let rejection = pb::Trouble {
                answer,
                at_ms: self.metadata.wall_ms(),
                ..pb::Trouble::default()
            };
            self.later.rejected.push_back((later, rejection));
            self.later.untried = later + 1;
        }
        // A new event ends the backoff, so that a rejected deletion does not delay the next push.
        tokio::time::sleep(FIRST_RETRY_DELAY).await;
        match tokio::time::timeout(delay, self.wait_for_event(self.later.untried)).await {
            Ok(arrived) => arrived?,
            Err(_) if self.later.rejected.len() <= MAX_RETRIED_LATER_EVENTS => {
                self.later = LaterEvents::default();
            }
            Err(_) => {}
        }
        Ok(Duration::ZERO)
    }

    /// Waits for an event from `from` on that the webhook wants, or for the node to stop.
    async fn wait_for_event(&self, mut from: u64) -> io::Result<()> {
        let mut applied = self.metadata.applied();
        loop {
            applied.borrow_and_update();
            let (next, payload) = self.find_event(from).await?;
            if payload.is_some() || applied.changed().await.is_err() {
                return Ok(());
            }
            from = next;
        }
    }

    /// Adds the attempt to the next update of the progress.
    fn note_attempt(&mut self, event: u64, attempt: &Attempt) {
        let status = attempt.status.as_ref();
        self.progress.attempt = Some(pb::DeliveryAttempt {
            event,
            at_ms: self.metadata.wall_ms(),
            status: status.map_or(0, |status| status.as_u16().into()),
        });
    }

    fn move_to(&mut self, next: u64) {
        self.progress.next = next;
        self.progress.failure = None;
        self.later = LaterEvents::default();
    }

    /// Records that the receiver has accepted event `number`.
    async fn advance_past(&mut self, number: u64) {
        self.move_to(number + 1);
        self.updates.send_replace(self.progress.clone());
        clear_rejection(self.metadata, &self.webhook.name, number).await;
    }

    /// Records the rejection of an event, and moves the stored position past it. Retries until that
    /// succeeds, because the event must not be sent after the later one that was accepted.
    async fn skip(&self, event: u64, last: pb::Trouble) {
        let name = &self.webhook.name;
        let reject = Body::RejectEvent(pb::RejectEvent {
            name: name.clone(),
            event,
            replay: self.webhook.settings.replay,
            response: last.answer,
            at_ms: last.at_ms,
        });
        while let Err(error) = submit(self.metadata, reject.clone()).await {
            tracing::warn!(webhook = name, event, %error, "failed to record a rejected webhook event; will retry");
            tokio::time::sleep(STATE_RETRY_DELAY).await;
        }
        tracing::warn!(
            webhook = name,
            event,
            "failed to deliver a webhook event; skipped it because the receiver rejects it and accepts a later one"
        );
    }
}

fn retry_delay(failure: &pb::Trouble, is_rejection: bool) -> Duration {
    let failures = match is_rejection {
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
        let progress = latest.borrow_and_update().clone();
        let is_supported = metadata.view().supports(VERSION_WITH_DELIVERY_ATTEMPTS);
        let records_attempts = is_supported.unwrap_or(false);
        let command = Body::NoteDelivery(pb::NoteDelivery {
            name: name.clone(),
            next: progress.next,
            again: false,
            trouble: progress.failure,
            attempt: progress.attempt.filter(|_| records_attempts),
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

    fn delay(tries: u64, rejections: u32, is_rejection: bool) -> u64 {
        let failure = pb::Trouble {
            tries,
            rejections,
            ..pb::Trouble::default()
        };
        retry_delay(&failure, is_rejection).as_secs()
    }

    #[test]
    fn retry_delays_grow_to_five_minutes() {
        let delays = [1, 2, 3, 9, 10, 1000].map(|tries| delay(tries, 0, false));
        assert_eq!(delays, [1, 2, 4, 256, 300, 300]);
    }

    #[test]
    fn rejections_are_retried_quickly() {
        assert_eq!(delay(20, 2, true), 2);
    }
}
