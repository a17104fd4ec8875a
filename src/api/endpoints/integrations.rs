//! The endpoints for upstream registries, webhooks and vulnerability scanners.

use crate::api::endpoints::parameters::parameter;
use crate::api::types::{
    Changed, RejectedEvents, Scanner, ScannerRequest, ScannerTest, Scanners, Upstream,
    UpstreamRemoved, UpstreamRequest, UpstreamTest, UpstreamTestQuery, Upstreams, Webhook,
    WebhookDelivery, WebhookReplay, WebhookRequest, Webhooks, WithEffects,
};
use crate::model::endpoint::{Access, Parameter, endpoints};

const UPSTREAM: Parameter = parameter("Upstream name", "hub");
const WEBHOOK: Parameter = parameter("Webhook name", "ci");
const EVENT: Parameter = parameter("Event number", "1");
const SCANNER: Parameter = parameter("Scanner name", "trivy");

endpoints! {
    ListUpstreams: GET "/api/v1/upstreams" {
        summary: "List upstream registries",
        access: Access::GlobalAdmin("upstream-list"),
        response: Upstreams,
    }
    GetUpstream: GET "/api/v1/upstreams/{name}" {
        summary: "Get an upstream registry",
        access: Access::GlobalAdmin("upstream-show"),
        path: { name: UPSTREAM },
        response: Upstream,
    }
    PutUpstream: PUT "/api/v1/upstreams/{name}" {
        summary: "Add or update an upstream registry",
        access: Access::GlobalAdmin("upstream-set"),
        path: { name: UPSTREAM },
        body: UpstreamRequest,
        response: WithEffects<Upstream>,
        errors: [409],
    }
    DeleteUpstream: DELETE "/api/v1/upstreams/{name}" {
        summary: "Remove an upstream registry",
        access: Access::GlobalAdmin("upstream-remove"),
        path: { name: UPSTREAM },
        response: WithEffects<UpstreamRemoved>,
        errors: [409],
    }
    PreviewUpstreamRemoval: GET "/api/v1/upstreams/{name}/removal" {
        summary: "Preview the removal of an upstream registry",
        access: Access::GlobalAdmin("upstream-show"),
        path: { name: UPSTREAM },
        response: WithEffects<UpstreamRemoved>,
    }
    TestUpstream: POST "/api/v1/upstreams/{name}/test" {
        summary: "Test a pull from an upstream registry",
        access: Access::GlobalAdmin("upstream-test"),
        path: { name: UPSTREAM },
        query: UpstreamTestQuery,
        response: UpstreamTest,
    }

    ListWebhooks: GET "/api/v1/webhooks" {
        summary: "List webhooks",
        access: Access::GlobalAdmin("webhook-list"),
        response: Webhooks,
    }
    GetWebhook: GET "/api/v1/webhooks/{name}" {
        summary: "Get a webhook",
        access: Access::GlobalAdmin("webhook-show"),
        path: { name: WEBHOOK },
        response: Webhook,
        errors: [404],
    }
    PutWebhook: PUT "/api/v1/webhooks/{name}" {
        summary: "Add or update a webhook",
        access: Access::GlobalAdmin("webhook-set"),
        path: { name: WEBHOOK },
        body: WebhookRequest,
        response: Webhook,
        errors: [409],
    }
    DeleteWebhook: DELETE "/api/v1/webhooks/{name}" {
        summary: "Delete a webhook",
        access: Access::GlobalAdmin("webhook-remove"),
        path: { name: WEBHOOK },
        response: Changed,
        errors: [404, 409],
    }
    ReplayWebhook: POST "/api/v1/webhooks/{name}/replay" {
        summary: "Redeliver a webhook's events, starting from a given event",
        access: Access::GlobalAdmin("webhook-replay"),
        path: { name: WEBHOOK },
        body: WebhookReplay,
        response: Changed,
        errors: [404, 409],
    }
    ListRejectedEvents: GET "/api/v1/webhooks/{name}/rejected" {
        summary: "List the events that a webhook's receiver rejected",
        access: Access::GlobalAdmin("webhook-rejected"),
        path: { name: WEBHOOK },
        response: RejectedEvents,
        errors: [404],
    }
    ReplayWebhookEvent: POST "/api/v1/webhooks/{name}/replay/{event}" {
        summary: "Redeliver one event and return the receiver's response",
        access: Access::GlobalAdmin("webhook-replay"),
        path: { name: WEBHOOK, event: EVENT },
        response: WebhookDelivery,
        errors: [404],
    }
    TestWebhook: POST "/api/v1/webhooks/{name}/test" {
        summary: "Send a test event and return the receiver's response",
        access: Access::GlobalAdmin("webhook-test"),
        path: { name: WEBHOOK },
        response: WebhookDelivery,
        errors: [404],
    }

    ListScanners: GET "/api/v1/scanners" {
        summary: "List vulnerability scanners",
        access: Access::GlobalAdmin("scanner-list"),
        response: Scanners,
    }
    GetScanner: GET "/api/v1/scanners/{name}" {
        summary: "Get a vulnerability scanner",
        access: Access::GlobalAdmin("scanner-show"),
        path: { name: SCANNER },
        response: Scanner,
        errors: [404],
    }
    PutScanner: PUT "/api/v1/scanners/{name}" {
        summary: "Add or update a vulnerability scanner",
        access: Access::GlobalAdmin("scanner-set"),
        path: { name: SCANNER },
        body: ScannerRequest,
        response: WithEffects<Scanner>,
        errors: [409],
    }
    DeleteScanner: DELETE "/api/v1/scanners/{name}" {
        summary: "Remove a vulnerability scanner",
        access: Access::GlobalAdmin("scanner-remove"),
        path: { name: SCANNER },
        response: WithEffects<Changed>,
        errors: [404, 409],
    }
    TestScanner: POST "/api/v1/scanners/{name}/test" {
        summary: "Test the connection to a vulnerability scanner",
        access: Access::GlobalAdmin("scanner-test"),
        path: { name: SCANNER },
        response: ScannerTest,
        errors: [404],
    }
}
