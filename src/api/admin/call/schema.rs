//! Describes the query, the body and the response of an endpoint in the terms of OpenAPI.

use std::any::TypeId;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Value, json};

use crate::model::endpoint::Download;

/// A type that an endpoint can respond with.
pub trait Content {
    /// Returns the OpenAPI content object, and registers the named types with `generator`.
    fn content(generator: &mut SchemaGenerator) -> Value;
}

impl<T: JsonSchema> Content for T {
    fn content(generator: &mut SchemaGenerator) -> Value {
        json!({"application/json": {"schema": generator.subschema_for::<T>()}})
    }
}

impl Content for Download {
    fn content(_: &mut SchemaGenerator) -> Value {
        json!({"application/octet-stream": {}})
    }
}

/// Requests get their own inline schemas, because a field that is optional in a request is always
/// present in a response.
fn request_schema<T: JsonSchema>() -> Schema {
    let mut settings = SchemaSettings::draft2020_12().for_deserialize();
    settings.inline_subschemas = true;
    settings.into_generator().subschema_for::<T>()
}

/// Returns the schema of the request body `B`, or `None` if `B` stands for no body.
pub(super) fn body<B: JsonSchema + 'static>() -> Option<Schema> {
    (TypeId::of::<B>() != TypeId::of::<()>()).then(request_schema::<B>)
}

/// Returns a parameter object for each field of the query `Q`.
pub(super) fn query_parameters<Q: DeserializeOwned + JsonSchema>() -> Vec<Value> {
    let query = request_schema::<Q>().to_value();
    let mut names = FieldNames(&[]);
    let _ = Q::deserialize(&mut names);
    let parameter = |name: &&str| {
        let mut schema = query["properties"][name].as_object()?.clone();
        let description = schema.remove("description")?.as_str()?.replace('\n', " ");
        // A parameter that has no value is omitted, and not null.
        schema.retain(|keyword, value| keyword != "default" || !value.is_null());
        if let Some(Value::Array(types)) = schema.get("type") {
            schema.insert("type".to_owned(), types.first()?.clone());
        }
        if let Some(Value::Array(values)) = schema.get_mut("enum") {
            values.retain(|value| !value.is_null());
        }
        Some(json!({
            "name": name, "in": "query", "required": false, "description": description,
            "schema": schema,
        }))
    };
    names.0.iter().filter_map(parameter).collect()
}

/// Learns the fields of a struct in the order of their declaration, which a schema does not retain.
struct FieldNames(&'static [&'static str]);

impl<'de> Deserializer<'de> for &mut FieldNames {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there are no values"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0 = fields;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn parameters_have_the_order_types_and_comments_of_their_fields() {
        #[derive(Deserialize, JsonSchema)]
        #[allow(dead_code, reason = "only the declaration is read")]
        struct Query {
            /// The first
            /// parameter
            search: Option<String>,
            /// The second
            force: Option<bool>,
        }
        let expected = json!([
            {"name": "search", "in": "query", "required": false, "description": "The first parameter", "schema": {"type": "string"}},
            {"name": "force", "in": "query", "required": false, "description": "The second", "schema": {"type": "boolean"}},
        ]);
        assert_eq!(json!(query_parameters::<Query>()), expected);
    }
}
