//! `roadstead webhook`: manages webhooks, and shows and replays their deliveries.
//!
//! Events are numbered, and a webhook's `next_event` is the next one to deliver to it. Its
//! `trouble` is set while deliveries fail, with the number of attempts (`tries`) and the last
//! response or error (`answer`).

use std::path::PathBuf;

use crate::api::endpoints::{
    DeleteWebhook, GetWebhook, ListRejectedEvents, ListWebhooks, PutWebhook, ReplayWebhook,
    ReplayWebhookEvent, TestWebhook,
};
use crate::api::types::{
    Changed, LastDelivery, RejectedEvents, Webhook, WebhookDelivery, WebhookReplay, WebhookRequest,
    Webhooks, may_contain_token,
};
use crate::cli::accounts::path_segment;
use crate::cli::connection::optional_secret;
use crate::cli::output::Format;
use crate::cli::{input, output};
use crate::client::{Client, Failure};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add or update a webhook
    ///
    /// A new webhook receives only future events. If the webhook already exists, omitted options keep
    /// their current values. If the URL's scheme, host or port changes, supply the signing secret and
    /// the Authorization value again. An empty line clears a value.
    #[command(after_help = "Examples:\n  \
        roadstead webhook add deploy https://hooks.example.com/registry --prefix team --events push\n  \
        roadstead webhook add deploy https://hooks.example.com/registry --secret-stdin < secret.txt")]
    Add {
        /// Webhook name
        name: String,
        /// Endpoint URL, for example https://hooks.example.com/registry
        #[allow(rustdoc::bare_urls, reason = "this is help text")]
        url: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// List webhooks with their delivery status and last error
    List,
    /// Send a test event and show the response
    ///
    /// The event describes a push of roadstead-test/webhook-test:test. It does not affect other deliveries.
    Test {
        /// Webhook name
        name: String,
    },
    /// List the events that were skipped because the receiver rejected them
    Rejected {
        /// Webhook name
        name: String,
    },
    /// Redeliver past events to a webhook
    ///
    /// `roadstead webhook list` shows which events are still available.
    #[command(after_help = "Examples:\n  \
        roadstead webhook replay deploy --from 42\n  \
        roadstead webhook replay deploy --event 57")]
    #[command(group(clap::ArgGroup::new("selection").required(true).args(["from", "event"])))]
    Replay {
        /// Webhook name
        name: String,
        /// Start at this event number
        #[arg(long, value_name = "NUMBER")]
        from: Option<u64>,
        /// Send only this event, and show the response
        #[arg(long, value_name = "NUMBER")]
        event: Option<u64>,
    },
    /// Resume a webhook that a restore or recovery has paused
    ///
    /// The webhook receives the events that have occurred in the meantime.
    Resume {
        /// Webhook name
        name: String,
    },
    /// Delete a webhook
    Remove {
        /// Webhook name
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct Settings {
    /// Send events only for repositories under this prefix [default: all repositories]
    #[arg(long)]
    prefix: Option<String>,
    /// Send only these event types (comma-separated): push (a tag is created or moved), delete (a tag or
    /// image is deleted), whole (an image is fully replicated to a region) or pullable (a pushed tag has
    /// passed the pull policies) [default: push,delete, and also whole for cloudevents]
    #[arg(long, value_delimiter = ',', value_name = "TYPE")]
    events: Option<Vec<String>>,
    /// Set the payload format: harbor, distribution or cloudevents [default: harbor]
    #[arg(long = "format", value_name = "FORMAT")]
    body: Option<String>,
    /// Set the registry URL used in payloads [default: the address this command connects to]
    #[arg(long, value_name = "URL")]
    registry: Option<String>,
    /// Sign each payload (X-Signature: sha256=HMAC) with a secret read from stdin (one line)
    #[arg(long)]
    secret_stdin: bool,
    /// Read the Authorization header value from stdin (one line; follows the `--secret-stdin` line if both
    /// are used)
    #[arg(long)]
    authorization_stdin: bool,
    /// Verify the endpoint with these CA certificates (PEM) instead of the system trust store
    #[arg(long, value_name = "FILE")]
    receiver_cacert: Option<PathBuf>,
}

impl Settings {
    /// Builds the API request, reading secrets from stdin and the CA certificates from their file.
    fn request(self, url: String) -> Result<WebhookRequest, Failure> {
        let authorization = "the Authorization header value";
        Ok(WebhookRequest {
            url: Some(url),
            prefix: self.prefix,
            events: self.events,
            format: self.body,
            registry: self.registry,
            secret: optional_secret(self.secret_stdin, "the signing secret")?,
            authorization: optional_secret(self.authorization_stdin, authorization)?,
            ca: input::read_optional_ca(self.receiver_cacert.as_deref())?,
        })
    }
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    match command {
        Command::Add {
            name,
            url,
            settings,
        } => {
            let body = settings.request(url)?;
            let name = path_segment(&name)?;
            let old = client.find(GetWebhook { name: name.clone() }).await?;
            let undo = match old {
                Some(_) => String::new(),
                None => format!("undo: roadstead webhook remove {name}\n"),
            };
            let request = PutWebhook {
                name: name.clone(),
                body,
            };
            let added = client.send(request).await?;
            format.note_replaced(
                &old,
                &added,
                &["url", "prefix", "events", "format", "registry"],
            );
            format.show(&added, |added| {
                format!(
                    "{} will receive events starting at event {}; check deliveries: roadstead \
                     webhook list\nsend a test event: roadstead webhook test {name}\n{undo}",
                    added.url, added.next_event
                )
            })
        }
        Command::List => {
            let list = client.send(ListWebhooks {}).await?;
            format.show(&list, render)
        }
        Command::Test { name } => {
            let name = path_segment(&name)?;
            let delivery = client.send(TestWebhook { name }).await?;
            show_delivery(delivery, "the test event", format)
        }
        Command::Rejected { name } => {
            let request = ListRejectedEvents {
                name: path_segment(&name)?,
            };
            let rejected = client.send(request).await?;
            format.show(&rejected, |rejected| render_rejected(&name, rejected))
        }
        Command::Replay {
            name,
            from: None,
            event,
        } => {
            let event = event.expect("clap requires --from or --event");
            let request = ReplayWebhookEvent {
                name: path_segment(&name)?,
                event: event.to_string(),
            };
            let delivery = client.send(request).await?;
            show_delivery(delivery, &format!("event {event}"), format)
        }
        Command::Replay {
            name,
            from: Some(from),
            ..
        } => {
            let changed = replay(&client, &name, from).await?;
            format.show(&changed, |_| {
                format!("redelivering events to webhook {name}, starting at event {from}\n")
            })
        }
        Command::Resume { name } => resume(&client, &name, format).await,
        Command::Remove { name } => {
            let request = DeleteWebhook {
                name: path_segment(&name)?,
            };
            let changed = client.send(request).await?;
            format.show(&changed, |_| format!("removed webhook {name}\n"))
        }
    }
}

async fn replay(client: &Client, name: &str, from: u64) -> Result<Changed, Failure> {
    let name = path_segment(name)?;
    let body = WebhookReplay { from };
    client.send(ReplayWebhook { name, body }).await
}

/// Ends a pause with a replay from the webhook's position, or from the oldest stored event.
async fn resume(client: &Client, name: &str, format: Format) -> Result<(), Failure> {
    let name = path_segment(name)?;
    let webhook = client.send(GetWebhook { name: name.clone() }).await?;
    if !webhook.is_paused {
        return format.show(&webhook, |_| format!("webhook {name} is not paused\n"));
    }
    let list = client.send(ListWebhooks {}).await?;
    let from = webhook.next_event.max(list.first_event);
    replay(client, &name, from).await?;
    let resumed = client.send(GetWebhook { name: name.clone() }).await?;
    format.show(&resumed, |_| {
        format!("resumed webhook {name} at event {from}\n")
    })
}

/// Prints the result of sending one event, and fails unless the receiver accepted it.
fn show_delivery(delivery: WebhookDelivery, event: &str, format: Format) -> Result<(), Failure> {
    format.show(&delivery, |delivery| {
        match (&delivery.error, delivery.status) {
            (None, Some(status)) => {
                let text = format!("delivered {event}: HTTP {status} {}", delivery.response);
                format!("{}\n", text.trim_end())
            }
            _ => String::new(),
        }
    })?;
    match delivery.error {
        None => Ok(()),
        Some(error) => Err(Failure::refused(
            format!("failed to deliver {event}: {error}"),
            "check the receiver's log, and the webhook's URL, format and credentials",
        )),
    }
}

fn render_rejected(name: &str, rejected: &RejectedEvents) -> String {
    if rejected.events.is_empty() {
        return format!("webhook {name} has no rejected events\n");
    }
    let table = output::Columns::of(&rejected.events)
        .column("EVENT", |event| event.number)
        .column("TYPE", |event| &event.kind)
        .column("IMAGE", |event| match &event.tag {
            Some(tag) => format!("{}:{tag}", event.repository),
            None => format!("{}@{}", event.repository, event.digest),
        })
        .column("REJECTED", |event| output::time(event.rejected_at_ms))
        .column("RESPONSE", |event| &event.response)
        .render();
    format!("{table}redeliver an event: roadstead webhook replay {name} --event NUMBER\n")
}

/// Returns the webhook's state, which is `ok` only if the receiver has accepted the last event and
/// has no rejected ones.
fn state(list: &Webhooks, webhook: &Webhook) -> String {
    // This includes events that the webhook's prefix and event types filter out.
    let behind = list.next_event.saturating_sub(webhook.next_event);
    if let Some(failure) = &webhook.trouble {
        let tries = failure.tries;
        return format!("failing (attempts: {tries}, pending events: up to {behind})");
    }
    if webhook.is_paused {
        return format!("paused (pending events: up to {behind})");
    }
    let state = match &webhook.last_delivery {
        _ if webhook.rejected_events > 0 => "events rejected",
        Some(last) if last.is_accepted => "ok",
        Some(_) => "last delivery failed",
        None if list.records_deliveries => "none yet",
        None => "no known failure",
    };
    state.to_owned()
}

fn describe_delivery(last: &LastDelivery) -> String {
    let subject = match (&last.kind, &last.image) {
        (Some(kind), Some(image)) => format!(" ({kind} {image})"),
        _ => String::new(),
    };
    let result = match last.status {
        Some(status) => format!("HTTP {status}"),
        None => "no response".to_owned(),
    };
    let (event, at) = (last.event, output::time(last.at_ms));
    format!("last delivery: event {event}{subject} at {at}: {result}")
}

fn render(list: &Webhooks) -> String {
    if list.webhooks.is_empty() {
        return "no webhooks are configured; see `roadstead webhook add --help`\n".to_owned();
    }
    let mut text = output::Columns::of(&list.webhooks)
        .column("NAME", |webhook| &webhook.name)
        .column("ENDPOINT", |webhook| {
            match reqwest::Url::parse(&webhook.url) {
                Ok(url) if may_contain_token(&webhook.url) => {
                    url.origin().ascii_serialization() + "/..."
                }
                _ => webhook.url.clone(),
            }
        })
        .column("PREFIX", |webhook| &webhook.prefix)
        .column("EVENTS", |webhook| match webhook.events.as_slice() {
            [] => "push,delete,whole".to_owned(),
            events => events.join(","),
        })
        .column("FORMAT", |webhook| &webhook.format)
        .column("STATE", |webhook| state(list, webhook))
        .render();
    for webhook in &list.webhooks {
        if let Some(last) = &webhook.last_delivery {
            text.push_str(&format!("{}: {}\n", webhook.name, describe_delivery(last)));
        }
        if let Some(trouble) = &webhook.trouble {
            let at = output::time(trouble.at_ms);
            text.push_str(&format!(
                "{}: delivery failed at {at}: {}\n",
                webhook.name, trouble.answer
            ));
        }
        if webhook.rejected_events > 0 {
            text.push_str(&format!(
                "{0}: rejected events: {1} (roadstead webhook rejected {0})\n",
                webhook.name, webhook.rejected_events
            ));
        }
    }
    if !list.records_deliveries {
        text.push_str(
            "successful deliveries are not recorded until the cluster is upgraded and finalized\n",
        );
    }
    if list.first_event < list.next_event {
        let last = list.next_event - 1;
        text.push_str(&format!(
            "events {} to {last} can be redelivered (roadstead webhook replay)\n",
            list.first_event
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns a list with one webhook, in the form of release 0.8.0 plus `fields`.
    fn list_with(fields: &Value) -> Webhooks {
        let mut webhook = json!({
            "name": "ci", "url": "https://a.example", "prefix": "*", "events": [], "format": "harbor",
            "registry": "", "is_signed": false, "has_authorization": false, "has_ca": false,
            "next_event": 2,
        });
        for (name, value) in fields.as_object().unwrap() {
            webhook[name.as_str()] = value.clone();
        }
        let list = json!({"webhooks": [webhook], "first_event": 1, "next_event": 3});
        serde_json::from_value(list).unwrap()
    }

    #[test]
    fn only_an_accepted_delivery_without_rejected_events_is_ok() {
        let last = |status: u32| {
            json!({
                "event": 1, "kind": "push", "image": "a:v1", "at_ms": 0, "status": status,
                "is_accepted": status == 200,
            })
        };
        let failure = json!({"answer": "HTTP 400", "tries": 3, "at_ms": 0});
        for (fields, expected) in [
            (json!({}), "none yet"),
            (json!({"last_delivery": last(200)}), "ok"),
            (json!({"last_delivery": last(400)}), "last delivery failed"),
            (
                json!({"last_delivery": last(200), "rejected_events": 1}),
                "events rejected",
            ),
            (
                json!({"last_delivery": last(400), "trouble": failure}),
                "failing (attempts: 3, pending events: up to 1)",
            ),
        ] {
            let mut list = list_with(&fields);
            list.records_deliveries = true;
            assert_eq!(state(&list, &list.webhooks[0]), expected, "{fields}");
        }
        let text = render(&list_with(&json!({"last_delivery": last(400)})));
        assert!(
            text.contains("ci: last delivery: event 1 (push a:v1) at "),
            "{text}"
        );
        assert!(text.contains(": HTTP 400\n"), "{text}");
    }

    #[test]
    fn deliveries_that_are_not_recorded_are_unknown() {
        let text = render(&list_with(&json!({})));
        assert!(text.contains("no known failure"), "{text}");
        assert!(text.contains("are not recorded until"), "{text}");
    }
}
