//! Event payloads in three formats: Harbor webhooks, CNCF Distribution notifications and
//! CloudEvents 1.0.
//!
//! A payload describes one image and at most one tag, because receivers read only the first item of
//! a list. The event's number is its ID in every format.
//!
//! Besides pushes and deletions there are two kinds of event: `Whole` (the image is fully
//! replicated) and `Pullable` (it passes the signature and vulnerability policies).

use serde_json::{Value, json};

use crate::model::oci::{Algorithm, Digest, OCI_IMAGE};
use crate::model::proto::state::v1::EventRecord;
use crate::model::timestamp;
use crate::model::webhook::settings::{Format, Kind, Webhook};

/// A request body and its media type.
#[derive(Debug, PartialEq, Eq)]
pub struct RequestBody {
    pub content_type: &'static str,
    pub body: String,
}

/// Repository details that only the Harbor format reports.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RepositoryInfo {
    pub is_public: bool,
    /// The repository's creation time, or 0 if unknown.
    pub created_at_ms: u64,
}

/// The input that all formats share.
struct Payload<'a> {
    id: String,
    /// `None` for a test event.
    kind: Option<Kind>,
    repository: RepositoryInfo,
    event: &'a EventRecord,
    /// The registry's base URL, such as `https://registry.example.com`.
    registry: &'a str,
    /// The time of the event in RFC 3339 format.
    at: String,
}

impl Payload<'_> {
    /// Returns the registry's host and port, as used in image references.
    fn host(&self) -> &str {
        let parts = self.registry.split_once("://");
        parts.map_or(self.registry, |(_, host)| host)
    }

    fn image(&self) -> String {
        let (repository, digest) = (&self.event.repository, &self.event.digest);
        match self.event.tag.as_str() {
            "" => format!("{}/{repository}@{digest}", self.host()),
            tag => format!("{}/{repository}:{tag}", self.host()),
        }
    }
}

impl Webhook {
    /// Builds the payload with default repository details: private, with an unknown creation time.
    /// Returns `None` for an unknown event type.
    pub fn body(&self, number: u64, event: &EventRecord) -> Option<RequestBody> {
        self.body_with(number, event, RepositoryInfo::default())
    }

    pub(crate) fn body_with(
        &self,
        number: u64,
        event: &EventRecord,
        repository: RepositoryInfo,
    ) -> Option<RequestBody> {
        let kind = event.kind.parse().ok()?;
        self.render(number.to_string(), Some(kind), event, repository)
    }

    /// Builds a test event. Argo CD Image Updater and Kargo reject everything but pushes, so it has
    /// the shape of a push, for an image that is never deployed.
    pub(crate) fn test_body(&self, at_ms: u64) -> Option<RequestBody> {
        let event = EventRecord {
            repository: "roadstead-test/webhook-test".to_owned(),
            tag: "test".to_owned(),
            digest: Digest::of(Algorithm::Sha256, b"").to_string(),
            media_type: OCI_IMAGE.to_owned(),
            actor: "roadstead-webhook-test".to_owned(),
            at_ms,
            ..EventRecord::default()
        };
        let id = format!("test-{at_ms}");
        self.render(id, None, &event, RepositoryInfo::default())
    }

    fn render(
        &self,
        id: String,
        kind: Option<Kind>,
        event: &EventRecord,
        repository: RepositoryInfo,
    ) -> Option<RequestBody> {
        let payload = Payload {
            id,
            kind,
            repository,
            event,
            registry: self.settings.registry.trim_end_matches('/'),
            at: timestamp::format(event.at_ms)?,
        };
        let (content_type, body) = match self.format {
            Format::Harbor => ("application/json", harbor(&payload)),
            Format::Distribution => (
                "application/vnd.docker.distribution.events.v2+json",
                distribution(&payload),
            ),
            Format::CloudEvents => ("application/cloudevents+json", cloud_event(&payload)),
        };
        Some(RequestBody {
            content_type,
            body: body.to_string(),
        })
    }
}

/// Reports every event except a deletion as a push, the only type that deployment tools act on.
fn harbor(payload: &Payload) -> Value {
    let event = payload.event;
    let (namespace, name) = event
        .repository
        .split_once('/')
        .unwrap_or(("", &event.repository));
    let mut resource = json!({"digest": event.digest, "resource_url": payload.image()});
    if !event.tag.is_empty() {
        resource["tag"] = json!(event.tag);
    }
    let mut repository = json!({
        "name": name,
        "namespace": namespace,
        "repo_full_name": event.repository,
        "repo_type": if payload.repository.is_public { "public" } else { "private" },
    });
    if payload.repository.created_at_ms > 0 {
        repository["date_created"] = json!(payload.repository.created_at_ms / 1000);
    }
    json!({
        "type": if payload.kind == Some(Kind::Delete) { "DELETE_ARTIFACT" } else { "PUSH_ARTIFACT" },
        "occur_at": event.at_ms / 1000,
        "operator": event.actor,
        "event_data": {
            "resources": [resource],
            "repository": repository,
            "custom_attributes": {
                "event": payload.id, "kind": payload.kind.map_or("test", Kind::as_str), "region": event.region,
            },
        },
    })
}

fn distribution(payload: &Payload) -> Value {
    let event = payload.event;
    let (repository, tag, digest) = (&event.repository, &event.tag, &event.digest);
    let is_delete = payload.kind == Some(Kind::Delete);
    let mut target = json!({"repository": repository});
    if !tag.is_empty() {
        target["tag"] = json!(tag);
    }
    // Deleting a tag does not delete its manifest.
    if !is_delete || tag.is_empty() {
        target["digest"] = json!(digest);
        target["url"] = json!(format!(
            "{}/v2/{repository}/manifests/{digest}",
            payload.registry
        ));
    }
    if !is_delete {
        target["mediaType"] = json!(event.media_type);
        target["size"] = json!(event.size);
        target["length"] = json!(event.size);
    }
    let notification = json!({
        "id": payload.id,
        "timestamp": payload.at,
        "action": if is_delete { "delete" } else { "push" },
        "target": target,
        "request": {"id": payload.id, "host": payload.host(), "method": if is_delete { "DELETE" } else { "PUT" }},
        "actor": {"name": event.actor},
        "source": {"addr": payload.host(), "instanceID": event.region},
    });
    json!({"events": [notification]})
}

fn cloud_event(payload: &Payload) -> Value {
    let event = payload.event;
    let name = match payload.kind {
        Some(Kind::Push) => "image.pushed",
        Some(Kind::Delete) => "image.deleted",
        Some(Kind::Whole) => "image.whole",
        Some(Kind::Pullable) => "image.pullable",
        None => "webhook.test",
    };
    json!({
        "specversion": "1.0",
        "id": payload.id,
        "source": payload.registry,
        "type": format!("roadstead.{name}"),
        "subject": payload.image(),
        "time": payload.at,
        "datacontenttype": "application/json",
        "data": {
            "repository": event.repository,
            "tag": (!event.tag.is_empty()).then_some(&event.tag),
            "digest": event.digest,
            "mediaType": (!event.media_type.is_empty()).then_some(&event.media_type),
            "size": (event.size > 0).then_some(event.size),
            "actor": event.actor,
            "region": event.region,
            // The operation behind the change, such as `restore` or `rollback`. Null for a push.
            "how": (!event.how.is_empty()).then_some(&event.how),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::proto::state::v1::WebhookRecord;

    fn webhook(format: &str) -> Webhook {
        let settings = WebhookRecord {
            url: "https://hooks.example.com".to_owned(),
            prefix: "*".to_owned(),
            format: format.to_owned(),
            registry: "https://registry.example.com/".to_owned(),
            ..WebhookRecord::default()
        };
        Webhook::from_record("ci", settings).unwrap()
    }

    fn event(kind: &str, tag: &str) -> EventRecord {
        EventRecord {
            kind: kind.to_owned(),
            repository: "acme/web/app".to_owned(),
            tag: tag.to_owned(),
            digest: "sha256:ab".to_owned(),
            actor: "ann".to_owned(),
            at_ms: 1_700_000_000_123,
            region: "eu".to_owned(),
            media_type: "application/vnd.oci.image.manifest.v1+json".to_owned(),
            size: 7,
            ..EventRecord::default()
        }
    }

    fn rendered(format: &str, kind: &str, tag: &str) -> (Value, &'static str) {
        let rendered = webhook(format).body(42, &event(kind, tag)).unwrap();
        let body = serde_json::from_str(&rendered.body).unwrap();
        (body, rendered.content_type)
    }

    fn parsed(rendered: Option<RequestBody>) -> Value {
        serde_json::from_str(&rendered.unwrap().body).unwrap()
    }

    #[test]
    fn harbor_payload_describes_repository() {
        let info = RepositoryInfo {
            is_public: true,
            created_at_ms: 1_600_000_000_999,
        };
        let body = parsed(webhook("harbor").body_with(42, &event("pullable", "v1"), info));
        assert_eq!(body["type"], "PUSH_ARTIFACT");
        assert_eq!(body["event_data"]["resources"][0]["tag"], "v1");
        assert_eq!(
            body["event_data"]["repository"],
            json!({
                "namespace": "acme", "name": "web/app", "repo_full_name": "acme/web/app",
                "repo_type": "public", "date_created": 1_600_000_000,
            })
        );
        let (body, _) = rendered("harbor", "push", "v1");
        let repository = &body["event_data"]["repository"];
        assert_eq!(repository["repo_type"], "private");
        assert!(repository.get("date_created").is_none());
    }

    #[test]
    fn marks_test_event_in_every_format() {
        let body = |format| parsed(webhook(format).test_body(5));
        let harbor = body("harbor");
        assert_eq!(harbor["type"], "PUSH_ARTIFACT");
        assert_eq!(harbor["event_data"]["resources"][0]["tag"], "test");
        assert_eq!(harbor["event_data"]["custom_attributes"]["kind"], "test");
        assert_eq!(body("distribution")["events"][0]["id"], "test-5");
        assert_eq!(body("cloudevents")["type"], "roadstead.webhook.test");
    }

    #[test]
    fn harbor_payload_has_tag_and_image() {
        let (body, _) = rendered("harbor", "push", "v1");
        assert_eq!(body["type"], "PUSH_ARTIFACT");
        let data = &body["event_data"];
        assert_eq!(data["resources"][0]["tag"], "v1");
        assert_eq!(
            data["resources"][0]["resource_url"],
            "registry.example.com/acme/web/app:v1"
        );
        assert_eq!(data["repository"]["repo_full_name"], "acme/web/app");
        for (kind, expected) in [("whole", "PUSH_ARTIFACT"), ("delete", "DELETE_ARTIFACT")] {
            assert_eq!(rendered("harbor", kind, "v1").0["type"], expected);
        }
    }

    #[test]
    fn distribution_payload_distinguishes_tag_and_manifest_deletion() {
        let (body, kind) = rendered("distribution", "push", "v1");
        assert_eq!(kind, "application/vnd.docker.distribution.events.v2+json");
        let event = &body["events"][0];
        assert_eq!(event["id"], "42");
        assert_eq!(event["action"], "push");
        assert_eq!(event["timestamp"], "2023-11-14T22:13:20.123Z");
        assert_eq!(event["target"]["size"], 7);
        let (tag, _) = rendered("distribution", "delete", "v1");
        assert_eq!(
            tag["events"][0]["target"],
            json!({"repository": "acme/web/app", "tag": "v1"})
        );
        let (manifest, _) = rendered("distribution", "delete", "");
        assert_eq!(manifest["events"][0]["target"]["digest"], "sha256:ab");
    }

    #[test]
    fn cloud_event_has_required_attributes() {
        let (body, kind) = rendered("cloudevents", "whole", "v1");
        assert_eq!(kind, "application/cloudevents+json");
        for (name, value) in [
            ("specversion", "1.0"),
            ("id", "42"),
            ("source", "https://registry.example.com"),
            ("type", "roadstead.image.whole"),
            ("subject", "registry.example.com/acme/web/app:v1"),
        ] {
            assert_eq!(body[name], value);
        }
        assert_eq!(body["data"]["region"], "eu");
    }
}
