//! Reads webhooks, stored events, rejected events and tags that are waiting for a `pullable` event.
//!
//! A `pullable` event follows a push once the pull policies admit the image. An event is *rejected*
//! if its receiver refused it and delivery moved on to the next one.

use std::io;
use std::ops::Range;

use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1 as pb;
use crate::model::webhook::{Format, Kind, RepositoryInfo, RequestBody, Webhook};
use crate::state::keys;
use crate::state::query::view::View;

impl View {
    pub fn webhooks(&self) -> io::Result<Vec<Webhook>> {
        let stored = self.objects(keys::WEBHOOKS, Webhook::from_record)?;
        let stored = stored.into_iter();
        stored.map(|hook| self.effective_webhook(hook)).collect()
    }

    pub fn webhook(&self, name: &str) -> io::Result<Option<Webhook>> {
        let stored = self.object(keys::WEBHOOKS, name, Webhook::from_record)?;
        stored.map(|hook| self.effective_webhook(hook)).transpose()
    }

    /// Resolves an empty list of event types, whose meaning depends on the cluster version.
    fn effective_webhook(&self, stored: Webhook) -> io::Result<Webhook> {
        Ok(match self.has_safe_defaults()? {
            true => stored.with_default_events(),
            false => stored,
        })
    }

    /// Returns the range of stored event numbers.
    pub(crate) fn event_range(&self) -> io::Result<Range<u64>> {
        let range = self.get(keys::EVENT_RANGE)?;
        Ok(range.map_or(1..1, |range| range.first..range.next))
    }

    pub fn event(&self, number: u64) -> io::Result<Option<pb::EventRecord>> {
        self.get(keys::event(number))
    }

    /// Returns a webhook's rejected events, lowest number first. Their count is bounded.
    pub(crate) fn rejected_events(&self, name: &str) -> io::Result<Vec<pb::RejectedEventRecord>> {
        let prefix = keys::rejected_events(name);
        let page = self.all(&prefix)?;
        page.iter().map(|(_, value)| value.decode()).collect()
    }

    pub(crate) fn rejected_event(
        &self,
        name: &str,
        number: u64,
    ) -> io::Result<Option<pb::RejectedEventRecord>> {
        self.get(keys::rejected_event(name, number))
    }

    /// Returns whether this push is waiting for its `pullable` event.
    pub(crate) fn is_tag_pending(&self, push: &pb::EventRecord) -> io::Result<bool> {
        let key = keys::pending_tag(&push.repository, &push.tag);
        let pending = self.get(&key)?;
        Ok(pending.is_some_and(|pending| pending.digest == push.digest))
    }

    /// Returns a page of the pushes that are waiting for a `pullable` event, ordered by repository
    /// and tag.
    pub(crate) fn pending_tags(
        &self,
        after: Option<&pb::EventRecord>,
        limit: usize,
    ) -> io::Result<Vec<pb::EventRecord>> {
        let after = after.map(|push| keys::pending_tag(&push.repository, &push.tag));
        let page = self.page(keys::PENDING_TAGS, after.as_deref(), limit)?;
        page.iter().map(|(_, value)| value.decode()).collect()
    }

    /// Builds the payload of an event, with the current state of its repository. Returns `None` for
    /// an unknown event type.
    pub(crate) fn webhook_payload(
        &self,
        webhook: &Webhook,
        number: u64,
        event: &pb::EventRecord,
    ) -> io::Result<Option<RequestBody>> {
        let mut info = RepositoryInfo::default();
        if let Ok(name) = event.repository.parse::<RepositoryName>() {
            // A receiver would take the event for a push, and roll back to the replaced image.
            if webhook.format != Format::CloudEvents
                && [Kind::Whole, Kind::Pullable]
                    .map(Kind::as_str)
                    .contains(&&*event.kind)
                && let Ok(tag) = event.tag.parse()
                && self
                    .tag(&name, &tag)?
                    .is_none_or(|digest| digest.to_string() != event.digest)
            {
                return Ok(None);
            }
            info.is_public = self.policy(&(&name).into())?.public.value;
            info.created_at_ms = self.repository(&name)?.unwrap_or_default().created_at_ms;
        }
        Ok(webhook.body_with(number, event, info))
    }
}
