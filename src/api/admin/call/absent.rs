//! The precondition `If-None-Match: *`, with which a PUT adds an object but never updates one.

use std::io;

use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::error::ApiError;
use crate::state::View;
use crate::util::budget::Budget;

/// A kind of object that is identified by the only path parameter of its route.
#[derive(Clone, Copy)]
pub(super) struct Named {
    pub noun: &'static str,
    pub exists: fn(&View, &str) -> io::Result<bool>,
}

/// Refuses a request with `If-None-Match: *` if its object exists.
pub(super) async fn check_absent(
    State((api, kind)): State<(Api, Named)>,
    Path(name): Path<String>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let precondition = request.headers().get(header::IF_NONE_MATCH);
    if precondition.is_some_and(|value| value == "*") {
        // Another region may have added the object a moment ago.
        let exists = |view: &View| (kind.exists)(view, &name);
        if api.metadata.confirm(Budget::default(), exists).await? {
            return Err(ApiError::new(
                StatusCode::PRECONDITION_FAILED,
                "NAME_TAKEN",
                format!("{} {name} already exists", kind.noun),
                "choose another name, or remove the existing one first",
            ));
        }
    }
    Ok(next.run(request).await)
}
