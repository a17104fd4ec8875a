//! The declaration of an endpoint of the admin API.
//!
//! An endpoint is one type. Its value is a request, and its constants and associated types are all
//! that the router, the OpenAPI document and the clients know about it.

use std::borrow::Cow;

use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The bytes that are escaped in an argument: all but those of names, references and patterns.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'.')
    .remove(b'_')
    .remove(b'-')
    .remove(b':')
    .remove(b'@')
    .remove(b'*')
    .remove(b',')
    .remove(b'+')
    .remove(b'$');
const ESCAPED_IN_WILDCARD: &AsciiSet = &ESCAPED.remove(b'/');

/// The permission that an endpoint requires, which the router enforces. A denial is audited as the
/// variant's action. The repository or prefix is the endpoint's path parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// No authentication.
    Anyone,
    /// Any authenticated caller. The handler returns only what the caller may view.
    Authenticated,
    /// The pull permission on the repository.
    Pull(&'static str),
    /// The delete permission on the repository.
    Delete(&'static str),
    /// The admin permission on the repository.
    RepositoryAdmin(&'static str),
    /// The admin permission on the prefix.
    PrefixAdmin(&'static str),
    /// The admin permission on some repository. The state machine checks which ones are affected.
    AnyAdmin(&'static str),
    /// The `*:admin` permission.
    GlobalAdmin(&'static str),
    /// Authentication, and a permission that depends on the request's body or on stored objects.
    /// The handler checks it, as this text describes.
    Custom(&'static str),
}

impl Access {
    pub(crate) fn description(self) -> &'static str {
        match self {
            Access::Anyone => "No authentication required.",
            Access::Authenticated => {
                "Requires authentication. Results are limited to what the caller may view."
            }
            Access::Pull(_) => "Requires the pull permission on the repository.",
            Access::Delete(_) => "Requires the delete permission on the repository.",
            Access::RepositoryAdmin(_) | Access::PrefixAdmin(_) | Access::AnyAdmin(_) => {
                "Requires the admin permission on the affected repositories, or `*:admin` if the \
                 request has a wider effect."
            }
            Access::GlobalAdmin(_) => "Requires the `*:admin` permission.",
            Access::Custom(description) => description,
        }
    }
}

/// The documentation of a path parameter.
#[derive(Clone, Copy)]
pub struct Parameter {
    pub description: &'static str,
    /// The OpenAPI cluster test calls the endpoint with this value, so it must name an object that
    /// the test creates.
    pub example: &'static str,
}

/// The query of an endpoint that has none.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct NoQuery {}

/// The response of an endpoint that sends a stream of bytes instead of JSON.
pub enum Download {}

/// One method on one path. Declare it with [`endpoints!`].
pub trait Endpoint: Sized + 'static {
    const METHOD: Method;
    /// In axum's syntax, where a `{*name}` parameter may contain slashes.
    const PATH: &'static str;
    const ACCESS: Access;
    const SUMMARY: &'static str;
    /// The name and the documentation of each parameter of [`Self::PATH`].
    const PARAMETERS: &'static [(&'static str, Parameter)];
    /// The error statuses beyond those that the method, the inputs and the permission imply.
    const ERRORS: &'static [u16];

    /// Each field is an optional parameter, and its doc comment is the parameter's description.
    type Query: Serialize + DeserializeOwned + JsonSchema;
    /// `()` if the request has no body.
    type Body: Serialize + JsonSchema + 'static;
    type Response;

    /// Returns the values of [`Self::PARAMETERS`].
    fn arguments(&self) -> Vec<&str>;

    fn query(&self) -> Option<&Self::Query> {
        None
    }

    fn body(&self) -> Option<&Self::Body> {
        None
    }

    /// Returns an argument that no path can carry, because URL parsers resolve `.` and `..` even if
    /// they are escaped. The request would then name another object.
    fn relative_argument(&self) -> Option<&str> {
        let is_relative = |part: &str| matches!(part, "." | "..");
        let mut arguments = self.arguments().into_iter();
        arguments.find(|argument| argument.split('/').any(is_relative))
    }

    /// Returns the path and the query string of this request.
    fn target(&self) -> String {
        let query = serde_json::to_value(self.query()).expect("a query has only strings as keys");
        target(Self::PATH, &self.arguments(), &query)
    }
}

fn target(template: &str, arguments: &[&str], query: &Value) -> String {
    let mut arguments = arguments.iter();
    let segments = template.split('/').map(|segment| {
        let escaped = if segment.starts_with("{*") {
            ESCAPED_IN_WILDCARD
        } else {
            ESCAPED
        };
        match segment.starts_with('{').then(|| arguments.next()).flatten() {
            Some(argument) => utf8_percent_encode(argument, escaped).into(),
            None => Cow::Borrowed(segment),
        }
    });
    let path = Vec::from_iter(segments).join("/");
    let mut pairs = form_urlencoded::Serializer::new(String::new());
    for (name, value) in query.as_object().into_iter().flatten() {
        let values = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        for value in values.iter().filter(|value| !value.is_null()) {
            match value {
                Value::String(text) => pairs.append_pair(name, text),
                other => pairs.append_pair(name, &other.to_string()),
            };
        }
    }
    match pairs.finish() {
        pairs if pairs.is_empty() => path,
        pairs => format!("{path}?{pairs}"),
    }
}

/// Declares endpoints. Each becomes a struct with a `String` field for each path parameter, and with
/// the fields `query` and `body` if it has them.
macro_rules! endpoints {
    ($(
        $name:ident: $method:ident $path:literal {
            summary: $summary:literal,
            access: $access:expr,
            $(path: { $($parameter:ident: $documentation:expr),+ $(,)? },)?
            $(query: $query:ty,)?
            $(body: $body:ty,)?
            response: $response:ty,
            $(errors: $errors:expr,)?
        }
    )+) => {$(
        #[doc = $summary]
        #[allow(dead_code, reason = "the CLI does not call every endpoint")]
        pub(crate) struct $name {
            $($(pub $parameter: String,)+)?
            $(pub query: $query,)?
            $(pub body: $body,)?
        }

        impl $crate::model::endpoint::Endpoint for $name {
            const METHOD: ::http::Method = ::http::Method::$method;
            const PATH: &'static str = $path;
            const ACCESS: $crate::model::endpoint::Access = $access;
            const SUMMARY: &'static str = $summary;
            const PARAMETERS: &'static [(&'static str, $crate::model::endpoint::Parameter)] =
                &[$($((stringify!($parameter), $documentation)),+)?];
            const ERRORS: &'static [u16] = $crate::model::endpoint::endpoints!(@value $(&$errors,)? &[]);

            type Query = $crate::model::endpoint::endpoints!(@type $($query,)? $crate::model::endpoint::NoQuery);
            type Body = $crate::model::endpoint::endpoints!(@type $($body,)? ());
            type Response = $response;

            fn arguments(&self) -> Vec<&str> {
                vec![$($(self.$parameter.as_str()),+)?]
            }

            $(fn query(&self) -> Option<&$query> {
                Some(&self.query)
            })?

            $(fn body(&self) -> Option<&$body> {
                Some(&self.body)
            })?
        }
    )+};
    (@type $chosen:ty $(, $default:ty)?) => { $chosen };
    (@value $chosen:expr $(, $default:expr)?) => { $chosen };
}
pub(crate) use endpoints;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_target_has_its_arguments_and_the_given_parameters() {
        let template = "/api/{region}/images/{*image}";
        let arguments = ["r1", "team/app:v1"];
        let path = "/api/r1/images/team/app:v1";
        assert_eq!(target(template, &arguments, &json!(null)), path);
        assert_eq!(target(template, &arguments, &json!({"last": null})), path);
        let query = json!({"force": true, "last": null, "limit": 5, "name": ["a&b=c", "d e"]});
        assert_eq!(
            target(template, &arguments, &query),
            format!("{path}?force=true&limit=5&name=a%26b%3Dc&name=d+e")
        );
    }

    #[test]
    fn an_argument_cannot_end_the_path_or_add_a_segment() {
        for (argument, name, wildcard) in [
            ("team#old", "team%23old", "team%23old"),
            ("team?x", "team%3Fx", "team%3Fx"),
            ("te%61m", "te%2561m", "te%2561m"),
            ("a\\b\tc", "a%5Cb%09c", "a%5Cb%09c"),
            ("a/*@sha256:0,1", "a%2F*@sha256:0,1", "a/*@sha256:0,1"),
        ] {
            let found = target("/{name}/{*wildcard}", &[argument; 2], &json!(null));
            assert_eq!(found, format!("/{name}/{wildcard}"));
        }
    }
}
