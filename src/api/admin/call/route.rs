//! The declaration of an admin API route: its method, path, handler and documentation.
//!
//! Each resource module lists its routes in a `routes` function. The router and the OpenAPI
//! document are both built from those lists, so they cannot disagree.

use std::io;

use axum::extract::{FromRequestParts, Path, Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{self, MethodRouter};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::api::admin::call::absent::{Named, check_absent};
use crate::api::admin::call::api::Api;
use crate::api::admin::call::caller::Caller;
use crate::api::admin::call::effects::authorize;
use crate::api::admin::call::error::ApiError;
use crate::api::admin::call::image::{
    PathParam, invalid_image, parse_image_or_repository, require_pull,
};
use crate::model::access::{Effect, Pattern};
use crate::model::oci::RepositoryName;
use crate::model::policy::Prefix;
use crate::state::View;

// Descriptions of path parameters that several modules share.
pub const IMAGE_PARAM: &str = "`REPOSITORY:TAG` or `REPOSITORY@DIGEST`, with slashes unescaped";
pub const REPOSITORY_PARAM: &str = "Repository name, with slashes unescaped";
pub const PREFIX_PARAM: &str =
    "Repository prefix (whole path components), or `*` for all repositories";

/// The permission that a route requires, which the router enforces. A denial is audited as the
/// variant's action. The repository or prefix is the route's path parameter.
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
    fn description(self) -> &'static str {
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

/// Authenticates a request, and passes its [`Caller`] to the handler if `access` allows it.
async fn check_access(
    State((api, access)): State<(Api, Access)>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (mut parts, body) = request.into_parts();
    let caller = Caller::from_request_parts(&mut parts, &api).await?;
    let Ok(path) = PathParam::from_request_parts(&mut parts, &api).await;
    let target = || match path {
        Ok(Path(text)) => Ok(text),
        Err(error) => Err(invalid_image(error.body_text())),
    };
    match access {
        Access::Anyone | Access::Authenticated | Access::Custom(_) => {}
        Access::Pull(action) => {
            let target = target()?;
            let (repository, reference) = parse_image_or_repository(&target)?;
            let subject = reference.map_or(format!("repository {target}"), |_| target);
            require_pull(&api, &caller, &repository, subject, action)?;
        }
        Access::Delete(action) => {
            let target = target()?;
            let name = target.split('@').next().unwrap_or_default();
            let repository: RepositoryName = name.parse().map_err(invalid_image)?;
            authorize(
                &api,
                &caller,
                &repository,
                action,
                &repository,
                &[Effect::Delete],
            )?;
        }
        Access::RepositoryAdmin(action) => {
            let target = target()?;
            let (repository, reference) = parse_image_or_repository(&target)?;
            // An image that the caller may not pull is reported as missing.
            if reference.is_some() {
                require_pull(&api, &caller, &repository, &target, action)?;
            }
            caller.require_admin(&Pattern::Only(repository), action)?;
        }
        Access::PrefixAdmin(action) => {
            let hint = "a prefix consists of whole path components, such as `team`, or is `*`";
            let prefix =
                Prefix::from_input(&target()?).map_err(|error| ApiError::invalid(error, hint))?;
            caller.require_admin(&Pattern::from(&prefix), action)?;
        }
        Access::AnyAdmin(action) => caller.require_any_admin(action)?,
        Access::GlobalAdmin(action) => caller.require_global_admin(action)?,
    }
    parts.extensions.insert(caller);
    Ok(next.run(Request::from_parts(parts, body)).await)
}

/// One method on one path, with its handler and its OpenAPI description.
///
/// Every route needs a [`summary`](Route::summary) and a response type.
pub struct Route {
    /// The HTTP method in lowercase, as OpenAPI spells it.
    pub method: &'static str,
    /// The path in axum's syntax, where a `{*name}` parameter may contain slashes.
    pub path: &'static str,
    /// The handler, bound to `method`.
    service: MethodRouter<Api>,
    access: Access,
    summary: &'static str,
    /// Generates the OpenAPI content object of a successful response.
    response: fn(&mut SchemaGenerator) -> Value,
    /// Generates the schema of the request body.
    body: Option<fn(&mut SchemaGenerator) -> Schema>,
    /// OpenAPI parameter objects.
    parameters: Vec<Value>,
    extra_errors: &'static [u16],
    /// The kind of object that the route adds, if it supports `If-None-Match: *`.
    adds: Option<Named>,
}

impl Route {
    fn new(
        method: &'static str,
        path: &'static str,
        service: MethodRouter<Api>,
        access: Access,
    ) -> Route {
        Route {
            method,
            path,
            service,
            access,
            summary: "",
            response: |_| Value::Null,
            body: None,
            parameters: Vec::new(),
            extra_errors: &[],
            adds: None,
        }
    }

    pub fn get<T: 'static>(
        path: &'static str,
        handler: impl Handler<T, Api>,
        access: Access,
    ) -> Route {
        Route::new("get", path, routing::get(handler), access)
    }

    pub fn put<T: 'static>(
        path: &'static str,
        handler: impl Handler<T, Api>,
        access: Access,
    ) -> Route {
        Route::new("put", path, routing::put(handler), access)
    }

    pub fn post<T: 'static>(
        path: &'static str,
        handler: impl Handler<T, Api>,
        access: Access,
    ) -> Route {
        Route::new("post", path, routing::post(handler), access)
    }

    pub fn delete<T: 'static>(
        path: &'static str,
        handler: impl Handler<T, Api>,
        access: Access,
    ) -> Route {
        Route::new("delete", path, routing::delete(handler), access)
    }

    /// Returns the handler behind the check of the route's permission.
    pub(crate) fn into_service(self, api: &Api) -> MethodRouter<Api> {
        let service = match self.adds {
            Some(kind) => {
                let check = from_fn_with_state((api.clone(), kind), check_absent);
                self.service.route_layer(check)
            }
            None => self.service,
        };
        if self.access == Access::Anyone {
            return service;
        }
        let check = from_fn_with_state((api.clone(), self.access), check_access);
        service.route_layer(check)
    }

    /// Makes the route refuse a request with `If-None-Match: *` if its `noun` already `exists`.
    pub(crate) fn adds(
        mut self,
        noun: &'static str,
        exists: fn(&View, &str) -> io::Result<bool>,
    ) -> Route {
        self.adds = Some(Named { noun, exists });
        self.parameters.push(json!({
            "name": "If-None-Match", "in": "header", "required": false, "schema": {"type": "string"},
            "description": format!("`*` to fail if the {noun} exists, instead of updating it"),
        }));
        self
    }

    /// Sets the one-line description of the route.
    pub fn summary(mut self, summary: &'static str) -> Route {
        self.summary = summary;
        self
    }

    /// Documents that the route responds with `T` as JSON.
    pub fn response<T: JsonSchema>(mut self) -> Route {
        self.response =
            |generator| json!({"application/json": {"schema": generator.subschema_for::<T>()}});
        self
    }

    /// Documents that the route responds with a stream of bytes.
    pub(crate) fn binary_response(mut self) -> Route {
        self.response = |_| json!({"application/octet-stream": {}});
        self
    }

    /// Documents that the request body is `T` as JSON.
    pub fn body<T: JsonSchema>(mut self) -> Route {
        self.body = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Documents a path parameter. The OpenAPI cluster test calls the route with `example`, so it
    /// must name an object that the test creates.
    pub(crate) fn path_param(mut self, name: &str, description: &str, example: &str) -> Route {
        self.parameters.push(json!({
            "name": name, "in": "path", "required": true, "description": description,
            "schema": {"type": "string"}, "example": example,
        }));
        self
    }

    /// Documents an optional query parameter.
    pub(crate) fn query_param(mut self, name: &str, description: &str) -> Route {
        self.parameters.push(json!({
            "name": name, "in": "query", "required": false, "description": description,
            "schema": {"type": "string"},
        }));
        self
    }

    /// Documents error statuses beyond those implied by the method, inputs and permission.
    pub fn errors(mut self, statuses: &'static [u16]) -> Route {
        self.extra_errors = statuses;
        self
    }

    fn error_statuses(&self) -> Vec<u16> {
        let mut statuses = vec![401, 429, 500];
        if self.body.is_some() || !self.parameters.is_empty() {
            statuses.push(400);
        }
        match self.access {
            Access::Anyone | Access::Authenticated => {}
            Access::Pull(_) => statuses.extend([404, 503]),
            Access::Delete(_)
            | Access::RepositoryAdmin(_)
            | Access::PrefixAdmin(_)
            | Access::AnyAdmin(_)
            | Access::GlobalAdmin(_)
            | Access::Custom(_) => statuses.push(403),
        }
        if self.method != "get" {
            statuses.push(503);
        }
        statuses.extend(self.adds.map(|_| 412));
        statuses.extend(self.extra_errors);
        statuses.sort_unstable();
        statuses.dedup();
        statuses
    }

    /// Returns the OpenAPI operation object, and registers the response types with `generator`.
    pub fn operation(&self, generator: &mut SchemaGenerator) -> Value {
        let content = (self.response)(generator);
        let mut responses =
            json!({"200": {"description": "The request succeeded.", "content": content}});
        for status in self.error_statuses() {
            responses[status.to_string()] = json!({"$ref": "#/components/responses/Refused"});
        }
        let mut operation = json!({
            "summary": self.summary,
            "description": self.access.description(),
            "parameters": self.parameters,
            "responses": responses,
        });
        if let Some(body) = self.body {
            // Requests get their own inline schemas, because a field that is optional in a request
            // is always present in a response.
            let mut settings = SchemaSettings::draft2020_12().for_deserialize();
            settings.inline_subschemas = true;
            let schema = body(&mut settings.into_generator());
            operation["requestBody"] = json!({"content": {"application/json": {"schema": schema}}});
        }
        operation
    }
}
