//! Compares two versions of a JSON schema and lists the changes that would break a client written
//! for the older one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// Limits the recursion into self-referential schemas.
const MAX_DEPTH: usize = 12;

/// The side that produces the JSON. Every request that was valid must stay valid, and every
/// response must still contain what clients could rely on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Producer {
    Client,
    Server,
}

/// The two root documents, against which `$ref`s are resolved.
pub struct Versions<'a> {
    pub released: &'a Value,
    pub current: &'a Value,
}

/// A schema merged with all its `anyOf` and `oneOf` alternatives.
#[derive(Default)]
struct Shape<'a> {
    types: BTreeSet<String>,
    /// The allowed values, if the schema has `enum` or `const`.
    allowed_values: BTreeSet<String>,
    fields: BTreeMap<&'a str, &'a Value>,
    /// The fields that every object alternative requires.
    required: Option<BTreeSet<&'a str>>,
    items: Option<&'a Value>,
    /// The schema of a map's values.
    values: Option<&'a Value>,
}

/// Follows `part` if it is a `$ref` into `document`.
pub fn resolved<'a>(document: &'a Value, part: &'a Value) -> &'a Value {
    match part["$ref"].as_str() {
        Some(location) => document.pointer(location.trim_start_matches('#')).unwrap(),
        None => part,
    }
}

fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn array_items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

impl<'a> Shape<'a> {
    fn of(document: &'a Value, schema: &'a Value) -> Shape<'a> {
        let mut shape = Shape::default();
        shape.add(document, schema);
        shape
    }

    fn add(&mut self, document: &'a Value, schema: &'a Value) {
        let schema = resolved(document, schema);
        for alternatives in ["anyOf", "oneOf"] {
            for schema in array_items(&schema[alternatives]) {
                self.add(document, schema);
            }
        }
        match &schema["type"] {
            Value::String(name) => drop(self.types.insert(name.clone())),
            names => {
                let names = array_items(names).iter().filter_map(Value::as_str);
                self.types.extend(names.map(str::to_owned));
            }
        }
        let constant = schema.get("const").into_iter();
        for allowed in constant.chain(array_items(&schema["enum"])) {
            self.types.insert(json_type(allowed).to_owned());
            self.allowed_values.insert(allowed.to_string());
        }
        if let Some(fields) = schema["properties"].as_object() {
            for (name, field) in fields {
                self.fields.entry(name).or_insert(field);
            }
            let required = array_items(&schema["required"])
                .iter()
                .filter_map(Value::as_str);
            let required: BTreeSet<&str> = required.collect();
            self.required = Some(match self.required.take() {
                Some(before) => before.intersection(&required).copied().collect(),
                None => required,
            });
        }
        self.items = self.items.or(schema.get("items"));
        let values = schema.get("additionalProperties");
        self.values = self.values.or(values.filter(|values| values.is_object()));
    }
}

impl Versions<'_> {
    /// Returns the breaking changes from `released` to `current`, each prefixed with its location.
    pub fn breaking_changes(
        &self,
        producer: Producer,
        location: &str,
        released: &Value,
        current: &Value,
    ) -> Vec<String> {
        let mut changes = Vec::new();
        self.compare(
            producer,
            location,
            released,
            current,
            MAX_DEPTH,
            &mut changes,
        );
        changes
    }

    fn compare(
        &self,
        producer: Producer,
        location: &str,
        released: &Value,
        current: &Value,
        depth: usize,
        changes: &mut Vec<String>,
    ) {
        if depth == 0 {
            return;
        }
        let (released, current) = (
            Shape::of(self.released, released),
            Shape::of(self.current, current),
        );
        // An empty set of types allows any type.
        let (narrow, wide) = match producer {
            Producer::Client => (&released.types, &current.types),
            Producer::Server => (&current.types, &released.types),
        };
        if !wide.is_empty() && (narrow.is_empty() || !narrow.is_subset(wide)) {
            changes.push(format!(
                "{location}: {:?} became {:?}",
                released.types, current.types
            ));
            return;
        }
        if !current.allowed_values.is_empty() {
            for allowed in released.allowed_values.difference(&current.allowed_values) {
                changes.push(format!("{location}: {allowed} is gone"));
            }
            if released.allowed_values.is_empty() && producer == Producer::Client {
                changes.push(format!("{location}: takes only some words now"));
            }
        }
        let required = |shape: &Shape| -> BTreeSet<String> {
            let names = shape.required.iter().flatten();
            names.map(|name| (*name).to_owned()).collect()
        };
        let (was_required, is_required) = (required(&released), required(&current));
        match producer {
            Producer::Client => {
                for name in is_required.difference(&was_required) {
                    changes.push(format!("{location}.{name}: has to be given now"));
                }
            }
            Producer::Server => {
                for name in was_required.difference(&is_required) {
                    changes.push(format!("{location}.{name}: may be missing now"));
                }
            }
        }
        let mut compare_child =
            |location: String, released: &Value, current: Option<&Value>| match current {
                Some(current) => {
                    self.compare(producer, &location, released, current, depth - 1, changes)
                }
                None => changes.push(format!("{location}: is gone")),
            };
        for (name, field) in &released.fields {
            compare_child(
                format!("{location}.{name}"),
                field,
                current.fields.get(name).copied(),
            );
        }
        for (suffix, released, current) in [
            ("[]", released.items, current.items),
            (".*", released.values, current.values),
        ] {
            if let Some(released) = released {
                compare_child(format!("{location}{suffix}"), released, current);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn breaking_changes(producer: Producer, released: &Value, current: &Value) -> String {
        let versions = Versions { released, current };
        versions
            .breaking_changes(producer, "x", released, current)
            .join("; ")
    }

    #[test]
    fn additions_are_compatible_and_removals_are_not() {
        let released = json!({"type": "object", "required": ["a"], "properties": {
            "a": {"type": "string", "enum": ["on", "off"]},
            "b": {"type": ["integer", "null"]},
            "c": {"type": "array", "items": {"$ref": "#/kept"}},
        }, "kept": {"type": "object", "properties": {"d": {"type": "string"}}}});
        let changed = |location: &str, value: Value| {
            let mut current = released.clone();
            *current.pointer_mut(location).unwrap() = value;
            let by = |producer| breaking_changes(producer, &released, &current);
            (by(Producer::Client), by(Producer::Server))
        };
        let compatible = String::new;
        assert_eq!(
            changed("/required", json!(["a"])),
            (compatible(), compatible())
        );
        let more = json!(["on", "off", "later"]);
        assert_eq!(
            changed("/properties/a/enum", more),
            (compatible(), compatible())
        );
        for (location, value, by_client, by_server) in [
            ("/required", json!([]), "", "x.a: may be missing now"),
            (
                "/required",
                json!(["a", "b"]),
                "x.b: has to be given now",
                "",
            ),
            (
                "/properties/a/enum",
                json!(["on"]),
                "x.a: \"off\" is gone",
                "x.a: \"off\" is gone",
            ),
            (
                "/properties/b/type",
                json!("integer"),
                "x.b: {\"integer\", \"null\"} became {\"integer\"}",
                "",
            ),
            (
                "/kept/properties",
                json!({}),
                "x.c[].d: is gone",
                "x.c[].d: is gone",
            ),
        ] {
            let reported = changed(location, value);
            assert_eq!(
                (reported.0.as_str(), reported.1.as_str()),
                (by_client, by_server)
            );
        }
    }
}
