//! Declares each setting of an object once, for both of the ways to change it.
//!
//! An object's specification holds its complete settings, as `roadstead apply` declares them. Its
//! update request is the body of a `PUT`, in which an omitted field keeps its value.

use std::collections::BTreeMap;

use schemars::Schema;

/// The value of each referenced secret, by its source.
pub(crate) type SecretValues = BTreeMap<String, String>;

/// An update request. Declare it with `object_settings!`.
pub(crate) trait Update {
    type Spec;

    /// Changes the settings that this request has, and adds its secrets to `secrets`.
    fn apply_to(self, spec: &mut Self::Spec, secrets: &mut SecretValues);
}

/// The type of a field of a specification.
pub(crate) trait Setting {
    /// The type in which an update request gives the setting.
    type Value;

    fn set(&mut self, value: Self::Value, secrets: &mut SecretValues);
}

/// A type that a specification and an update request write in the same way.
pub(crate) trait Plain {}

impl Plain for bool {}
impl Plain for u32 {}
impl Plain for String {}
impl<T> Plain for Vec<T> {}
impl<T> Plain for BTreeMap<String, T> {}

impl<T: Plain> Setting for T {
    type Value = T;

    fn set(&mut self, value: T, _: &mut SecretValues) {
        *self = value;
    }
}

impl<T: Plain> Setting for Option<T> {
    type Value = T;

    fn set(&mut self, value: T, _: &mut SecretValues) {
        *self = Some(value);
    }
}

pub(super) fn duration_text(seconds: u64) -> Option<String> {
    Some(format!("{seconds}s"))
}

pub(super) fn size_text(bytes: u64) -> Option<String> {
    Some(format!("{bytes}B"))
}

pub(super) fn unless_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Removes `"default": null` from the schemas of `fields`, which are published without it.
pub(super) fn without_defaults(fields: &[&str]) -> impl FnMut(&mut Schema) {
    move |schema| {
        for field in fields {
            let property = schema.pointer_mut(&format!("/properties/{field}"));
            if let Some(property) = property.and_then(|property| property.as_object_mut()) {
                property.remove("default");
            }
        }
    }
}

/// Defines structs whose fields may be omitted, and are written only if they are set.
macro_rules! sparse_structs {
    ($($(#[$attribute:meta])* $visibility:vis struct $name:ident {
        $($(#[$field_attribute:meta])* $field:ident: $type:ty,)*
    })*) => {$(
        #[derive(Clone, Debug, Default, PartialEq)]
        #[derive(serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields)]
        $(#[$attribute])*
        $visibility struct $name {$(
            $(#[$field_attribute])*
            #[serde(default, skip_serializing_if = "crate::api::types::settings::is_default")]
            pub $field: $type,
        )*}
    )*};
}
pub(super) use sparse_structs;

/// Defines a specification, its update request, and the [`Update`] between them. The two structs
/// are followed by the settings, each in one of these forms:
///
/// | Form | Field of the request |
/// |---|---|
/// | `ca: String,` | Has the same name and doc comment |
/// | `ca: String => { NAME },` | Has this name, and the doc comment before it |
/// | `keep: Option<String> => { NAME: TYPE = FUNCTION },` | Also has its own type, which the function converts |
/// | `secret_url: Option<SecretRef> => {},` | None |
///
/// A request does not send the fields that it omits, because an earlier release rejects a field that
/// it does not know.
macro_rules! object_settings {
    (
        $(#[$attribute:meta])* $visibility:vis struct $spec:ident;
        $(#[$request_attribute:meta])* $request_visibility:vis struct $request:ident;
        $($(#[$comment:meta])* $field:ident: $type:ty $(=> $form:tt)?,)+
    ) => {
        $crate::api::types::settings::sparse_structs! {
            $(#[$attribute])* $visibility struct $spec {
                $($(#[$comment])* $field: $type,)+
            }
        }
        object_settings! {
            @request [$spec $(#[$request_attribute])* $request_visibility struct $request] []
            $($field: $type, $($form)? { $(#[$comment])* $field };)+
        }
    };
    // Each of the next rules takes one setting. Its own form comes first, and then the default form.
    (@request $head:tt $fields:tt $field:ident: $type:ty, {} $default:tt; $($rest:tt)*) => {
        object_settings! { @request $head $fields $($rest)* }
    };
    (
        @request $head:tt [$($fields:tt)*]
        $field:ident: $type:ty, { $(#[$comment:meta])* $name:ident } $({ $($default:tt)* })?;
        $($rest:tt)*
    ) => {
        object_settings! {
            @request $head [
                $($fields)*
                $(#[$comment])* $name: <$type as $crate::api::types::settings::Setting>::Value
                    => $field, $crate::api::types::settings::Setting::set;
            ]
            $($rest)*
        }
    };
    (
        @request $head:tt [$($fields:tt)*]
        $field:ident: $type:ty, { $(#[$comment:meta])* $name:ident: $value:ty = $convert:path } $default:tt;
        $($rest:tt)*
    ) => {
        object_settings! {
            @request $head [
                $($fields)*
                $(#[$comment])* $name: $value => $field, |setting, value, _| *setting = $convert(value);
            ]
            $($rest)*
        }
    };
    (
        @request [$spec:ident $(#[$attribute:meta])* $visibility:vis struct $request:ident]
        [$($(#[$comment:meta])* $name:ident: $value:ty => $field:ident, $set:expr;)+]
    ) => {
        #[derive(Clone, Debug, Default, PartialEq)]
        #[derive(serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields, default)]
        $(#[$attribute])*
        $visibility struct $request {$(
            $(#[$comment])*
            #[serde(skip_serializing_if = "Option::is_none")]
            #[schemars(extend("default" = null))]
            pub $name: Option<$value>,
        )+}

        impl $crate::api::types::settings::Update for $request {
            type Spec = $spec;

            fn apply_to(self, spec: &mut $spec, secrets: &mut $crate::api::types::settings::SecretValues) {
                $($crate::api::types::settings::apply(&mut spec.$field, self.$name, secrets, $set);)+
            }
        }
    };
}
pub(super) use object_settings;

/// Applies one field of an update request, unless it is omitted.
pub(super) fn apply<S, V>(
    setting: &mut S,
    value: Option<V>,
    secrets: &mut SecretValues,
    set: fn(&mut S, V, &mut SecretValues),
) {
    if let Some(value) = value {
        set(setting, value, secrets);
    }
}

#[cfg(test)]
mod tests {
    use schemars::schema_for;
    use serde_json::{Value, json};

    use super::*;

    object_settings! {
        struct Spec;

        #[schemars(transform = without_defaults(&["prefix"]))]
        struct Request;

        /// Shared.
        url: String,
        /// Of the specification.
        prefix: Option<String> => {
            /// Of the request.
            prefix
        },
        keep: Option<String> => { keep_seconds: u64 = duration_text },
        is_managed: bool => {},
    }

    #[test]
    fn a_request_changes_and_sends_only_the_settings_that_it_has() {
        let stored = json!({"url": "a", "prefix": "team", "is_managed": true});
        let mut spec: Spec = serde_json::from_value(stored).unwrap();
        let body = json!({"url": "b", "keep_seconds": 5});
        let request: Request = serde_json::from_value(body.clone()).unwrap();
        assert_eq!(json!(request), body);
        request.apply_to(&mut spec, &mut SecretValues::new());
        let expected = json!({"url": "b", "prefix": "team", "keep": "5s", "is_managed": true});
        assert_eq!(json!(spec), expected);
        assert!(serde_json::from_value::<Request>(json!({"is_managed": false})).is_err());
    }

    #[test]
    fn a_request_has_the_comments_of_the_specification_unless_it_has_its_own() {
        let properties = |schema: Schema| -> Value { schema.to_value()["properties"].clone() };
        let spec = properties(schema_for!(Spec));
        assert_eq!(spec["prefix"]["description"], "Of the specification.");
        let request = properties(schema_for!(Request));
        let nullable = ["string", "null"];
        let url = json!({"description": "Shared.", "type": nullable, "default": null});
        assert_eq!(request["url"], url);
        let prefix = json!({"description": "Of the request.", "type": nullable});
        assert_eq!(request["prefix"], prefix);
    }
}
