//! A route: an endpoint of the admin API with its handler.
//!
//! Each resource module lists its routes in a `routes` function. The router and the OpenAPI
//! document are both built from those lists, so they cannot disagree.

use std::io;

use axum::handler::Handler;
use axum::http::Method;
use axum::middleware::from_fn_with_state;
use axum::routing::{self, MethodRouter};
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::api::admin::call::absent::{Named, check_absent};
use crate::api::admin::call::access::check_access;
use crate::api::admin::call::api::Api;
use crate::api::admin::call::handler::Handles;
use crate::api::admin::call::schema::{self, Content};
use crate::model::endpoint::{Access, Endpoint, Parameter};
use crate::state::View;

pub struct Route {
    pub method: Method,
    pub path: &'static str,
    /// The handler, bound to `method`.
    service: MethodRouter<Api>,
    access: Access,
    summary: &'static str,
    path_parameters: &'static [(&'static str, Parameter)],
    query_parameters: fn() -> Vec<Value>,
    body: fn() -> Option<Schema>,
    response: fn(&mut SchemaGenerator) -> Value,
    extra_errors: &'static [u16],
    /// The kind of object that the route adds, if it supports `If-None-Match: *`.
    adds: Option<Named>,
}

/// Returns the route that serves the endpoint `E` with `handler`. Call it as `route::<E, _>(handler)`.
pub fn route<E, T: 'static>(handler: impl Handler<T, Api> + Handles<E, T>) -> Route
where
    E: Endpoint<Response: Content>,
{
    let filter = E::METHOD
        .try_into()
        .expect("endpoints use standard methods");
    Route {
        method: E::METHOD,
        path: E::PATH,
        service: routing::on(filter, handler),
        access: E::ACCESS,
        summary: E::SUMMARY,
        path_parameters: E::PARAMETERS,
        query_parameters: schema::query_parameters::<E::Query>,
        body: schema::body::<E::Body>,
        response: E::Response::content,
        extra_errors: E::ERRORS,
        adds: None,
    }
}

impl Route {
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
        self
    }

    /// Returns the OpenAPI parameter objects.
    fn parameters(&self) -> Vec<Value> {
        let mut parameters = Vec::from_iter(self.adds.map(|Named { noun, .. }| {
            json!({
                "name": "If-None-Match", "in": "header", "required": false, "schema": {"type": "string"},
                "description": format!("`*` to fail if the {noun} exists, instead of updating it"),
            })
        }));
        parameters.extend(self.path_parameters.iter().map(|(name, parameter)| {
            json!({
                "name": name, "in": "path", "required": true, "description": parameter.description,
                "schema": {"type": "string"}, "example": parameter.example,
            })
        }));
        parameters.extend((self.query_parameters)());
        parameters
    }

    fn error_statuses(&self, has_input: bool) -> Vec<u16> {
        let mut statuses = vec![401, 429, 500];
        if has_input {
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
        if self.method != Method::GET {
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
        let parameters = self.parameters();
        let body = (self.body)();
        let content = (self.response)(generator);
        let mut responses =
            json!({"200": {"description": "The request succeeded.", "content": content}});
        for status in self.error_statuses(body.is_some() || !parameters.is_empty()) {
            responses[status.to_string()] = json!({"$ref": "#/components/responses/Refused"});
        }
        let mut operation = json!({
            "summary": self.summary,
            "description": self.access.description(),
            "parameters": parameters,
            "responses": responses,
        });
        if let Some(schema) = body {
            operation["requestBody"] = json!({"content": {"application/json": {"schema": schema}}});
        }
        operation
    }
}
