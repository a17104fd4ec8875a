//! Webhook routes: settings, delivery status, test events and replays.
//!
//! Events are numbered, and each webhook stores the number of the next one to deliver. An event
//! that the receiver keeps rejecting is skipped and recorded, so that it can be replayed later.

use std::io;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::request::Parts;

use crate::api::admin::call::{Api, ApiError, ApiResult, Body, Caller, Route, route};
use crate::api::admin::configuration::Edit;
use crate::api::endpoints;
use crate::api::types;
use crate::api::types::WebhookSpec;
use crate::api::types::{
    Changed, LastDelivery, RejectedEvent, RejectedEvents, WebhookDelivery, WebhookReplay,
    WebhookRequest, WebhookTrouble, Webhooks, may_contain_token,
};
use crate::audit::Outcome;
use crate::jobs::webhooks::{Endpoint, TEST_EVENT, clear_rejection};
use crate::model::origin;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body as Command;
use crate::model::webhook::{RequestBody, Webhook};
use crate::state::View;
use crate::state::machine::members::lineage::is_webhook_paused;
use crate::state::machine::version::VERSION_WITH_DELIVERY_ATTEMPTS;

const HINT: &str = "see `roadstead webhook add --help` for the available settings";

pub fn routes() -> Vec<Route> {
    vec![
        route::<endpoints::ListWebhooks, _>(list),
        route::<endpoints::GetWebhook, _>(show),
        route::<endpoints::PutWebhook, _>(set)
            .adds("webhook", |view, name| Ok(view.webhook(name)?.is_some())),
        route::<endpoints::DeleteWebhook, _>(remove),
        route::<endpoints::ReplayWebhook, _>(replay),
        route::<endpoints::ListRejectedEvents, _>(rejected),
        route::<endpoints::ReplayWebhookEvent, _>(replay_event),
        route::<endpoints::TestWebhook, _>(test),
    ]
}

fn describe_attempt(view: &View, attempt: pb::DeliveryAttempt) -> io::Result<LastDelivery> {
    let event = view.event(attempt.event)?;
    let image = event.as_ref().map(|event| match event.tag.as_str() {
        "" => format!("{}@{}", event.repository, event.digest),
        tag => format!("{}:{tag}", event.repository),
    });
    Ok(LastDelivery {
        event: attempt.event,
        kind: event.map(|event| event.kind),
        image,
        at_ms: attempt.at_ms,
        status: Some(attempt.status).filter(|status| *status != 0),
        is_accepted: (200..300).contains(&attempt.status),
    })
}

fn describe_webhook(view: &View, webhook: Webhook) -> io::Result<types::Webhook> {
    let settings = webhook.settings;
    let last_delivery = settings
        .last_attempt
        .map(|attempt| describe_attempt(view, attempt));
    Ok(types::Webhook {
        last_delivery: last_delivery.transpose()?,
        rejected_events: view.rejected_events(&webhook.name)?.len(),
        is_paused: is_webhook_paused(&settings),
        name: webhook.name,
        url: settings.url,
        prefix: settings.prefix,
        events: settings.events,
        format: settings.format,
        registry: settings.registry,
        is_signed: !settings.secret.is_empty(),
        has_authorization: !settings.authorization.is_empty(),
        has_ca: !settings.ca.is_empty(),
        next_event: settings.next,
        // The last delivery failure.
        trouble: settings.trouble.map(|trouble| WebhookTrouble {
            answer: trouble.answer,
            tries: trouble.tries,
            at_ms: trouble.at_ms,
        }),
    })
}

fn find(api: &Api, name: &str) -> Result<Webhook, ApiError> {
    api.metadata.view().webhook(name)?.ok_or_else(|| {
        let hint = "list the webhooks with `roadstead webhook list`";
        ApiError::unknown(format!("webhook {name:?} does not exist"), hint)
    })
}

/// Removes the path of the URL, which may be a credential, if the caller may have been revoked.
fn hide_path_if_stale(api: &Api, caller: &Caller, mut webhook: types::Webhook) -> types::Webhook {
    if caller.principal.account().is_some()
        && api.metadata.check_fresh().is_err()
        && may_contain_token(&webhook.url)
    {
        webhook.url = format!("{}/...", origin::origin(&webhook.url).unwrap_or_default());
    }
    webhook
}

async fn list(State(api): State<Api>, caller: Caller) -> ApiResult<Webhooks> {
    let view = api.metadata.view();
    let stored_events = view.event_range()?;
    let webhooks = view.webhooks()?.into_iter();
    let webhooks = webhooks.map(|webhook| {
        Ok(hide_path_if_stale(
            &api,
            &caller,
            describe_webhook(&view, webhook)?,
        ))
    });
    Ok(Json(Webhooks {
        webhooks: webhooks.collect::<io::Result<_>>()?,
        first_event: stored_events.start,
        next_event: stored_events.end,
        records_deliveries: view.supports(VERSION_WITH_DELIVERY_ATTEMPTS)?,
    }))
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<types::Webhook> {
    let webhook = describe_webhook(&api.metadata.view(), find(&api, &name)?)?;
    Ok(Json(hide_path_if_stale(&api, &caller, webhook)))
}

async fn set(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    parts: Parts,
    Body(request): Body<WebhookRequest>,
) -> ApiResult<types::Webhook> {
    let mut edit = Edit::<WebhookSpec>::open(&api, &caller, &name, Some(&parts))?;
    edit.update(request);
    let checked = edit.check(&api, HINT).await?;
    let pb::WebhookRecord {
        url,
        prefix,
        format,
        ..
    } = &checked.record;
    let detail = format!(
        "origin {}, prefix {prefix}, format {format}",
        origin::origin(url).unwrap_or_default()
    );
    checked.commit(&api, &caller, &detail).await?;
    let view = api.metadata.view();
    Ok(Json(describe_webhook(&view, find(&api, &name)?)?))
}

async fn remove(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Changed> {
    find(&api, &name)?;
    let remove = Command::RemoveWebhook(pb::RemoveWebhook { name: name.clone() });
    let index = caller.commit("webhook-remove", &name, "", remove).await?;
    Ok(Json(Changed { name, index }))
}

async fn replay(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
    Body(replay): Body<WebhookReplay>,
) -> ApiResult<Changed> {
    find(&api, &name)?;
    // `NoteDelivery` sets the delivery position, and `again` allows it to move backward.
    let command = Command::NoteDelivery(pb::NoteDelivery {
        name: name.clone(),
        next: replay.from,
        again: true,
        ..pb::NoteDelivery::default()
    });
    let detail = format!("from event {}", replay.from);
    let index = caller
        .commit("webhook-replay", &name, detail, command)
        .await?;
    Ok(Json(Changed { name, index }))
}

async fn rejected(State(api): State<Api>, Path(name): Path<String>) -> ApiResult<RejectedEvents> {
    find(&api, &name)?;
    let records = api.metadata.view().rejected_events(&name)?.into_iter();
    let events = records.map(|record| {
        let event = record.event.unwrap_or_default();
        RejectedEvent {
            number: record.number,
            kind: event.kind,
            repository: event.repository,
            tag: Some(event.tag).filter(|tag| !tag.is_empty()),
            digest: event.digest,
            response: record.response,
            rejected_at_ms: record.at_ms,
        }
    });
    Ok(Json(RejectedEvents {
        events: events.collect(),
    }))
}

/// Sends one event without moving the delivery position. If the receiver accepts it, its rejection
/// is deleted.
async fn replay_event(
    State(api): State<Api>,
    caller: Caller,
    Path((name, number)): Path<(String, String)>,
) -> ApiResult<WebhookDelivery> {
    let hint = format!("list the rejected events with `roadstead webhook rejected {name}`");
    let number: u64 = number
        .parse()
        .map_err(|_| ApiError::invalid(format!("{number:?} is not an event number"), &hint))?;
    let (webhook, view) = (find(&api, &name)?, api.metadata.view());
    let event = match view.rejected_event(&name, number)? {
        Some(rejected) => rejected.event,
        None => view.event(number)?.filter(|event| webhook.wants(event)),
    };
    let payload = event.map(|event| view.webhook_payload(&webhook, number, &event));
    let payload = payload.transpose()?.flatten().ok_or_else(|| {
        let reason = format!(
            "event {number} is not stored, its tag has moved, or webhook {name} filters it out"
        );
        ApiError::unknown(reason, &hint)
    })?;
    let delivery = deliver(&caller, "webhook-replay", &webhook, number, &payload).await;
    if delivery.error.is_none() {
        clear_rejection(&api.metadata, &name, number).await;
    }
    Ok(Json(delivery))
}

async fn test(
    State(api): State<Api>,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<WebhookDelivery> {
    let webhook = find(&api, &name)?;
    let payload = webhook.test_body(caller.now_ms());
    let payload = payload.ok_or_else(|| io::Error::other("the system clock is out of range"))?;
    let delivery = deliver(&caller, "webhook-test", &webhook, TEST_EVENT, &payload).await;
    Ok(Json(delivery))
}

/// Makes one delivery attempt from this node, and records it in the audit log.
async fn deliver(
    caller: &Caller,
    action: &str,
    webhook: &Webhook,
    number: u64,
    payload: &RequestBody,
) -> WebhookDelivery {
    let attempt = Endpoint::new(webhook).post(number, payload).await;
    let error = attempt.error();
    let outcome = error.as_ref().map_or(Outcome::Done, |_| Outcome::Failed);
    let event = caller.event(action, &webhook.name, outcome);
    caller.audit(event.with_detail(format!("event {number}: {}", attempt.summary())));
    WebhookDelivery {
        status: attempt.status.ok().map(|status| status.as_u16()),
        response: attempt.body,
        error,
    }
}
