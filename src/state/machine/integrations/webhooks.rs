//! Webhooks, their delivery positions and the numbered event log. An event is written by the log
//! entry that causes it, so none is lost or invented.
//!
//! Invariants: stored events have consecutive numbers, and the oldest event is deleted first.
//!
//! A webhook's `next` is the number of the next event to deliver, and `trouble` is its last
//! delivery error. Besides pushes and deletions, there are `whole` events (a region has the
//! complete image) and, from cluster version 13 on, `pullable` events (the pull policies now admit
//! a pushed tag).

use std::io;

use crate::model::oci::{Digest, subject_of_tag};
use crate::model::proto::state::v1 as pb;
use crate::model::webhook::{Kind, Webhook, awaits_pullable};
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, invalid};
use crate::state::machine::version::{VERSION_WITH_PULLABLE_EVENTS, VERSION_WITH_REJECTED_EVENTS};

/// Bounds the webhook list, which every push reads.
const MAX_WEBHOOKS: usize = 50;
/// Limits the event log to about 30 MB.
const MAX_EVENTS: u64 = 100_000;
/// The maximum number of events that one log entry deletes, so that it applies quickly.
const MAX_EVENTS_DELETED_PER_ENTRY: u64 = 1000;
const MAX_RESPONSE_CHARS: usize = 1000;
/// The maximum number of rejected events that are recorded for each webhook.
const MAX_REJECTED_EVENTS: usize = 100;

fn truncated(response: &str) -> String {
    response.chars().take(MAX_RESPONSE_CHARS).collect()
}

impl Apply<'_> {
    fn webhook(&self, name: &str) -> io::Result<Option<pb::WebhookRecord>> {
        self.tx.get(keys::webhook(name))
    }

    /// Returns the range of stored event numbers.
    pub(crate) fn event_range(&self) -> io::Result<pb::EventsRecord> {
        let range = self.tx.get(keys::EVENT_RANGE)?;
        Ok(range.unwrap_or(pb::EventsRecord { first: 1, next: 1 }))
    }

    /// Creates or updates a webhook. A new webhook receives only future events.
    pub fn put_webhook(&mut self, put: &pb::PutWebhook) -> Decision {
        let record = put.webhook.clone().unwrap_or_default();
        let new = Webhook::from_record(&put.name, record).map_err(invalid)?;
        let before = self.webhook(&put.name)?;
        if before.is_none() && self.tx.scan(keys::WEBHOOKS)?.len() >= MAX_WEBHOOKS {
            return Err(refusal::too_many(MAX_WEBHOOKS, "webhooks").into());
        }
        let created = before.is_none();
        let (next, replay) = match before {
            Some(before) => (before.next, before.replay),
            None => (self.event_range()?.next, 0),
        };
        let record = pb::WebhookRecord {
            next,
            replay,
            trouble: None,
            // An earlier delivery does not show that the new settings work.
            last_attempt: None,
            index: self.index,
            ..new.settings
        };
        self.tx.put(keys::webhook(&put.name), &record);
        Ok(pb::outcome::Result::Done(pb::Done { created }))
    }

    pub fn remove_webhook(&mut self, remove: &pb::RemoveWebhook) -> Decision {
        let key = keys::webhook(&remove.name);
        if !self.tx.has(&key)? {
            return Err(refusal::unknown("webhook", &remove.name).into());
        }
        self.tx.delete(key);
        for (key, _) in self.tx.scan(keys::rejected_events(&remove.name))? {
            self.tx.delete(key);
        }
        Ok(DONE)
    }

    /// Records a webhook's delivery position and last error. With `again`, starts a replay from the
    /// given event, and updates from before that replay are ignored from then on.
    pub fn record_delivery(&mut self, command: &pb::NoteDelivery) -> Decision {
        let Some(mut record) = self.webhook(&command.name)? else {
            return Err(refusal::unknown("webhook", &command.name).into());
        };
        let range = self.event_range()?;
        if command.again {
            if !(range.first..=range.next).contains(&command.next) {
                let last = range.next.saturating_sub(1);
                let refusal = if range.first < range.next {
                    refusal::replay_out_of_range(command.next, range.first, last)
                } else {
                    refusal::nothing_to_replay(command.next, range.first, last)
                };
                return Err(refusal.into());
            }
            record.index = self.index;
            record.replay = self.index;
            record.next = command.next;
        } else if command.replay != record.replay {
            return Ok(DONE);
        } else if command.next < record.next && self.supports(VERSION_WITH_REJECTED_EVENTS)? {
            // Ignore a stale update, because its rejections would count against a later event.
            return Ok(DONE);
        }
        record.next = record.next.max(command.next.min(range.next));
        record.last_attempt = command.attempt.or(record.last_attempt);
        record.trouble.clone_from(&command.trouble);
        if let Some(last_error) = &mut record.trouble {
            last_error.answer = truncated(&last_error.answer);
        }
        self.tx.put(keys::webhook(&command.name), &record);
        Ok(DONE)
    }

    /// Records a rejected event and skips it. At the limit, deletes the lowest-numbered record.
    pub fn reject_event(&mut self, reject: &pb::RejectEvent) -> Decision {
        let Some(mut webhook) = self.webhook(&reject.name)? else {
            return Err(refusal::unknown("webhook", &reject.name).into());
        };
        let is_current = reject.replay == webhook.replay && reject.event >= webhook.next;
        let append_event = self.tx.get(keys::event(reject.event))?;
        if !is_current || append_event.is_none() {
            return Ok(DONE);
        }
        let key = keys::rejected_event(&reject.name, reject.event);
        let recorded = self.tx.scan(keys::rejected_events(&reject.name))?;
        if recorded.len() >= MAX_REJECTED_EVENTS && !self.tx.has(&key)? {
            self.tx.delete(recorded[0].0.clone());
        }
        let record = pb::RejectedEventRecord {
            number: reject.event,
            event: append_event,
            response: truncated(&reject.response),
            at_ms: reject.at_ms,
        };
        self.tx.put(key, &record);
        webhook.next = reject.event + 1;
        webhook.trouble = None;
        self.tx.put(keys::webhook(&reject.name), &webhook);
        Ok(DONE)
    }

    pub fn forget_rejections(&mut self, forget: &pb::ForgetRejections) -> Decision {
        for number in forget.events.iter().take(MAX_REJECTED_EVENTS) {
            self.tx.delete(keys::rejected_event(&forget.name, *number));
        }
        Ok(DONE)
    }

    /// Emits the event for a tag that was pushed or deleted. For a deletion, `moved` has no digest
    /// and `before` is the tag's last digest.
    pub fn emit_tag_event(
        &mut self,
        repository: &str,
        tag: &str,
        moved: &pb::TagRecord,
        before: &str,
    ) -> io::Result<()> {
        if self.supports(VERSION_WITH_PULLABLE_EVENTS)? {
            self.tx.delete(keys::pending_tag(repository, tag));
        }
        // The tag was cached or imported, not pushed.
        if moved.checked_at_ms > 0 {
            return Ok(());
        }
        let (kind, digest) = match moved.digest.as_str() {
            "" => (Kind::Delete, before),
            digest => (Kind::Push, digest),
        };
        let append_event = pb::EventRecord {
            kind: kind.as_str().to_owned(),
            repository: repository.to_owned(),
            tag: tag.to_owned(),
            digest: digest.to_owned(),
            actor: moved.actor.clone(),
            at_ms: moved.moved_at_ms,
            region: moved.region.clone(),
            // The action that changed the tag, such as "expire" or "rollback".
            how: moved.how.clone(),
            ..pb::EventRecord::default()
        };
        if kind == Kind::Push && self.needs_pullable_event(&append_event)? {
            self.tx
                .put(keys::pending_tag(repository, tag), &append_event);
        }
        self.event(append_event)
    }

    /// Returns whether a webhook subscribes to the `pullable` event of this push. Tags that attach
    /// a signature or another artifact to an image have no such event.
    fn needs_pullable_event(&self, push: &pb::EventRecord) -> io::Result<bool> {
        let is_attachment =
            subject_of_tag(&push.tag).is_some_and(|subject| subject.to_string() != push.digest);
        if is_attachment || !self.supports(VERSION_WITH_PULLABLE_EVENTS)? {
            return Ok(false);
        }
        for (_, record) in self.tx.scan(keys::WEBHOOKS)? {
            if awaits_pullable(&record.decode()?, &push.repository) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Emits at most one `pullable` event for each push, because the pending record is deleted in
    /// the same entry.
    pub fn resolve_pending_tags(&mut self, resolve: &pb::ResolvePendingTags) -> Decision {
        for resolved in &resolve.tags {
            let key = keys::pending_tag(&resolved.repository, &resolved.tag);
            let push = self.tx.get(&key)?;
            let Some(push) = push.filter(|push| push.digest == resolved.digest) else {
                continue;
            };
            self.tx.delete(key);
            let current = self.tag_record(&push.repository, &push.tag)?;
            if resolved.admitted && current.is_some_and(|tag| tag.digest == push.digest) {
                self.event(pb::EventRecord {
                    kind: Kind::Pullable.as_str().to_owned(),
                    at_ms: resolve.at_ms,
                    ..push
                })?;
            }
        }
        Ok(DONE)
    }

    /// Appends an event to the event log, unless there are no webhooks.
    pub fn event(&mut self, mut append_event: pb::EventRecord) -> io::Result<()> {
        if self.tx.first(keys::WEBHOOKS, &[], 1)?.is_empty() {
            return Ok(());
        }
        if let Ok(digest) = append_event.digest.parse::<Digest>() {
            let manifest = self.manifest_record(&digest)?;
            (append_event.media_type, append_event.size) = (manifest.media_type, manifest.size);
        }
        let mut range = self.event_range()?;
        self.tx.put(keys::event(range.next), &append_event);
        range.next += 1;
        if range.next - range.first > MAX_EVENTS {
            self.tx.delete(keys::event(range.first));
            range.first += 1;
        }
        self.tx.put(keys::EVENT_RANGE, &range);
        Ok(())
    }

    /// Emits a `whole` event, once per push and region, when the region has the complete image.
    pub fn announce_replicated(&mut self, announce: &pb::AnnounceWhole) -> Decision {
        let key = keys::event(announce.event);
        let Some(mut pushed) = self.tx.get(&key)? else {
            return Ok(DONE);
        };

        if pushed.kind != Kind::Push.as_str() {
            return Err(refusal::not_a_push_event().into());
        }
        for region in &announce.regions {
            if pushed.regions.contains(region) {
                continue;
            }
            pushed.regions.push(region.clone());
            self.event(pb::EventRecord {
                kind: Kind::Whole.as_str().to_owned(),
                region: region.clone(),
                regions: Vec::new(),
                ..pushed.clone()
            })?;
        }
        if self.tx.has(&key)? {
            self.tx.put(key, &pushed);
        }
        Ok(DONE)
    }

    /// Deletes one batch of the events whose numbers are below `before`.
    pub fn forget_events(&mut self, forget: &pb::ForgetEvents) -> Decision {
        let mut range = self.event_range()?;
        let before = forget
            .before
            .min(range.next)
            .min(range.first + MAX_EVENTS_DELETED_PER_ENTRY);
        for number in range.first..before {
            self.tx.delete(keys::event(number));
        }
        if range.first < before {
            range.first = before;
            self.tx.put(keys::EVENT_RANGE, &range);
        }
        Ok(DONE)
    }
}
