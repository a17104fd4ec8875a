//! Builds the OpenAPI 3.1 document of the admin API from its route declarations.
//!
//! Schemas are derived from the body types. A cluster test validates real responses against them.

use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::api::admin::call::Route;
use crate::api::types::ErrorBody;

/// Converts an axum path to an OpenAPI path, which has no syntax for wildcard parameters.
fn openapi_path(path: &str) -> String {
    path.replace("{*", "{")
}

/// Builds the document that describes `routes`.
pub fn document(routes: &[Route]) -> Value {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.into_generator();
    let mut paths: Map<String, Value> = Map::new();
    for route in routes {
        let operation = route.operation(&mut generator);
        let path = paths.entry(openapi_path(route.path)).or_insert(json!({}));
        path[route.method.as_str().to_lowercase()] = operation;
    }
    let error = generator.subschema_for::<ErrorBody>();
    let error = json!({"application/json": {"schema": error}});
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Roadstead admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Every region serves this API on its registry listener. New fields may be added, but existing fields keep their names and meanings.",
        },
        "security": [{"basic": []}, {"bearer": []}],
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "responses": {"Refused": {
                "description": "The request failed. The body contains an error code, a message and the next step.", "content": error,
            }},
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
        },
    })
}
