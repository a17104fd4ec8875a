//! The endpoints for the status, jobs and upgrades.

use serde_json::{Map, Value};

use crate::api::types::{ConnectionCheck, FinalizeQuery, Jobs, Probe, StatusReport, Upgrade};
use crate::model::endpoint::{Access, endpoints};

endpoints! {
    GetOpenApi: GET "/api/v1/openapi.json" {
        summary: "Get this OpenAPI document",
        access: Access::Authenticated,
        response: Map<String, Value>,
    }
    GetStatus: GET "/api/v1/status" {
        summary: "Get the cluster status",
        access: Access::Authenticated,
        response: StatusReport,
    }
    CheckConnections: POST "/api/v1/connection-check" {
        summary: "Make every node open a new connection to every other one, and to the registry \
            addresses that it checks",
        access: Access::GlobalAdmin("probe"),
        response: ConnectionCheck,
    }
    ProbeWrites: POST "/api/v1/probe" {
        summary: "Test that the cluster accepts writes, without changing any data",
        access: Access::GlobalAdmin("probe"),
        response: Probe,
    }
    ListJobs: GET "/api/v1/jobs" {
        summary: "List background jobs with their last success and last error",
        access: Access::GlobalAdmin("job-list"),
        response: Jobs,
    }
    GetUpgrade: GET "/api/v1/upgrade" {
        summary: "Get the cluster version and each node's release",
        access: Access::Authenticated,
        response: Upgrade,
    }
    FinalizeUpgrade: POST "/api/v1/upgrade" {
        summary: "Finalize an upgrade by raising the cluster version",
        access: Access::GlobalAdmin("upgrade-finalize"),
        query: FinalizeQuery,
        response: Upgrade,
        errors: [409],
    }
}
