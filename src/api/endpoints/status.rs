//! The endpoints for the status, jobs and upgrades.

use serde_json::{Map, Value};

use crate::model::endpoint::{Access, endpoints};

endpoints! {
    GetOpenApi: GET "/api/v1/openapi.json" {
        summary: "Get this OpenAPI document",
        access: Access::Authenticated,
        response: Map<String, Value>,
    }
}
