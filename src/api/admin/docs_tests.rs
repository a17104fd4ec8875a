//! Generates the TypeScript types of the web console from the schemas of the OpenAPI document.

use serde_json::Value;

use crate::api::admin::{openapi, router};
use crate::util::generated_files::assert_generated;

const HEADER: &str = "\
// The request and response bodies of the admin API, generated from its OpenAPI document.
// To update this file, run `ROADSTEAD_BLESS=1 cargo test --lib docs_tests`.
";

fn union(variants: impl Iterator<Item = String>) -> String {
    Vec::from_iter(variants).join(" | ")
}

/// Translates a JSON schema to a TypeScript type, whose further lines start with `indent`.
fn typescript(schema: &Value, indent: &str) -> String {
    if let Some(reference) = schema["$ref"].as_str() {
        return reference.replace("#/components/schemas/", "");
    }
    if let Some(constant) = schema.get("const") {
        return constant.to_string();
    }
    if let Some(values) = schema["enum"].as_array() {
        return union(values.iter().map(Value::to_string));
    }
    let of_kind = |kind: &str| match kind {
        "integer" => "number".to_owned(),
        "array" => format!("Array<{}>", typescript(&schema["items"], indent)),
        "object" => object(schema, indent),
        primitive => primitive.to_owned(),
    };
    let variants = schema["anyOf"].as_array().or(schema["oneOf"].as_array());
    match (&schema["type"], variants) {
        (Value::String(kind), _) => of_kind(kind),
        (Value::Array(kinds), _) => union(kinds.iter().filter_map(Value::as_str).map(of_kind)),
        (_, Some(variants)) => union(variants.iter().map(|variant| typescript(variant, indent))),
        _ => "unknown".to_owned(),
    }
}

/// Translates the schema of a struct or a map.
fn object(schema: &Value, indent: &str) -> String {
    let Some(properties) = schema["properties"].as_object() else {
        let value = typescript(&schema["additionalProperties"], indent);
        return format!("Record<string, {value}>");
    };
    let required = schema["required"].as_array().cloned().unwrap_or_default();
    let inner = format!("{indent}  ");
    let fields = properties.iter().map(|(name, property)| {
        let is_required = required.iter().any(|field| field == name);
        let mark = if is_required { "" } else { "?" };
        let key = if name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            name.clone()
        } else {
            format!("{name:?}")
        };
        format!("{inner}{key}{mark}: {};\n", typescript(property, &inner))
    });
    format!("{{\n{}{indent}}}", String::from_iter(fields))
}

#[test]
fn console_types_match_the_api_schemas() {
    let document = openapi::document(&router::all_routes());
    let schemas = document["components"]["schemas"].as_object().unwrap();
    let types = schemas
        .iter()
        .map(|(name, schema)| format!("\nexport type {name} = {};\n", typescript(schema, "")));
    let text = format!("{HEADER}{}", String::from_iter(types));
    assert_generated(
        "src/api/console/app/schemas.d.ts",
        "--lib docs_tests",
        |_| text,
    );
}
