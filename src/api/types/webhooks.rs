//! Request and response bodies of the webhook routes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::secret_ref::SecretRef;
use crate::api::types::settings::object_settings;

/// Response of `GET /api/v1/webhooks`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Webhooks {
    pub webhooks: Vec<Webhook>,
    /// Sequence number of the oldest event that can be replayed.
    pub first_event: u64,
    /// Sequence number that the next event will have.
    pub next_event: u64,
    /// Whether `last_delivery` is recorded. It is not until the cluster has been upgraded and finalized.
    #[serde(default)]
    pub records_deliveries: bool,
}

/// Response of `GET /api/v1/webhooks/{name}`. Secrets are never returned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Webhook {
    pub name: String,
    pub url: String,
    /// Prefix of the repositories whose events are delivered; `*` for all repositories.
    pub prefix: String,
    /// Event types to deliver: `push`, `delete`, `whole` (an image is fully replicated to a region) or `pullable`
    /// (a pushed tag has passed the pull policies). If empty, all types except `pullable` are delivered. A webhook in the
    /// `harbor` or `distribution` format gets `push` and `delete` instead of an empty list.
    pub events: Vec<String>,
    /// Payload format: `harbor`, `distribution` or `cloudevents`.
    pub format: String,
    /// The registry URL used in payloads.
    pub registry: String,
    pub is_signed: bool,
    pub has_authorization: bool,
    pub has_ca: bool,
    /// Sequence number of the event at which delivery continues.
    pub next_event: u64,
    pub trouble: Option<WebhookTrouble>,
    /// Whether a restore or recovery has paused deliveries. A replay from `next_event` resumes them.
    #[serde(default)]
    pub is_paused: bool,
    /// Number of recorded events that the receiver rejected.
    #[serde(default)]
    pub rejected_events: usize,
    /// The last automatic delivery attempt; null if none was recorded since the webhook was last changed.
    pub last_delivery: Option<LastDelivery>,
}

/// An attempt to deliver an event, and its result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LastDelivery {
    /// Sequence number of the event.
    pub event: u64,
    /// Event type; null if the event has expired.
    pub kind: Option<String>,
    /// The event's image, as `REPOSITORY:TAG` or `REPOSITORY@DIGEST`; null if the event has expired.
    pub image: Option<String>,
    /// Time of the attempt, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// HTTP status of the receiver's response, or null if there was no response.
    pub status: Option<u32>,
    pub is_accepted: bool,
}

/// The last delivery failure. Delivery is retried automatically.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookTrouble {
    /// The receiver's response, or the error if there was no response.
    pub answer: String,
    pub tries: u64,
    /// Time of the failure, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

object_settings! {
    /// A webhook.
    #[schemars(extend("oneOf" = [{"required": ["url"]}, {"required": ["secret_url"]}]))]
    pub(crate) struct WebhookSpec;

    /// Request body of `PUT /api/v1/webhooks/{name}`. Omitted fields are unchanged. If `url` changes to another scheme,
    /// host or port, a stored `secret` or `authorization` must be supplied again or cleared.
    pub(crate) struct WebhookRequest;

    url: String,
    /// The webhook URL as a secret. Use instead of `url` if the URL contains a token.
    secret_url: Option<SecretRef> => {},
    /// The prefix of the repositories whose events are delivered. Defaults to `*`.
    prefix: Option<String> => { prefix },
    /// The events to deliver: `push`, `delete`, `whole` (a region has a complete replica) or `pullable`
    /// (a pushed tag has passed the pull policies). Defaults to `push` and `delete`, and also `whole` for `cloudevents`
    /// and for a webhook that got it by default from an earlier release.
    events: Vec<String> => { events },
    /// The payload format: `harbor` (default), `distribution` or `cloudevents`.
    format: Option<String> => { format },
    /// The registry URL used in payloads. If omitted, an existing webhook keeps its value, and a new
    /// webhook uses the URL that `apply` connects to.
    registry: Option<String> => { registry },
    /// The HMAC key that signs each payload.
    secret: Option<SecretRef> => {
        /// The key used to sign each payload in the `X-Signature` header. If empty, payloads are not signed.
        secret
    },
    /// The value of the `Authorization` header.
    authorization: Option<SecretRef> => {
        /// Value of the `Authorization` header, sent verbatim. If empty, the header is not sent.
        authorization
    },
    /// A CA certificate to trust, in PEM format.
    ca: String,
}

/// Request body of `POST /api/v1/webhooks/{name}/replay`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WebhookReplay {
    /// Sequence number of the first event to redeliver.
    pub from: u64,
}

/// Response of `GET /api/v1/webhooks/{name}/rejected`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RejectedEvents {
    pub events: Vec<RejectedEvent>,
}

/// An event that was skipped because the receiver rejected it, and then accepted a later one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RejectedEvent {
    /// Sequence number of the event.
    pub number: u64,
    /// Event type.
    pub kind: String,
    pub repository: String,
    pub tag: Option<String>,
    pub digest: String,
    /// The receiver's last response.
    pub response: String,
    /// Time of the last rejection, in milliseconds since the Unix epoch.
    pub rejected_at_ms: u64,
}

/// The result of sending a test event or replaying one event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookDelivery {
    /// HTTP status of the receiver's response, or null if there was no response.
    pub status: Option<u16>,
    /// The first 500 bytes of the response body.
    pub response: String,
    /// Why the delivery failed, or null if the receiver accepted the event.
    pub error: Option<String>,
}

/// Returns whether a URL has a path or a query. Either can be a credential, as those of Slack and
/// Flux are, whatever it looks like.
pub(crate) fn may_contain_token(url: &str) -> bool {
    let mut segments = url.split('/').skip(3);
    url.contains('?') || segments.any(|segment| !segment.is_empty())
}
