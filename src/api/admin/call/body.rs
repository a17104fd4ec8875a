//! Extracts size-limited JSON request bodies.

use axum::extract::{FromRequest, Request};
use serde::de::DeserializeOwned;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::error::ApiError;

const MAX_BODY_BYTES: usize = 256 << 10;

/// An extractor that parses the request body as JSON, and responds with 400 if it is invalid.
pub struct Body<T>(pub T);

impl<T: DeserializeOwned> FromRequest<Api> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _api: &Api) -> Result<Body<T>, ApiError> {
        Body::read(request.into_body()).await
    }
}

impl<T: DeserializeOwned> Body<T> {
    /// Parses a body directly, for handlers that also need the request's headers.
    pub async fn read(body: axum::body::Body) -> Result<Body<T>, ApiError> {
        Body::read_up_to(body, MAX_BODY_BYTES).await
    }

    pub async fn read_up_to(body: axum::body::Body, max_bytes: usize) -> Result<Body<T>, ApiError> {
        let hint = "see the command's `--help`";
        let collected = axum::body::to_bytes(body, max_bytes).await;
        let bytes = collected.map_err(|error| {
            ApiError::invalid(format!("failed to read the request body: {error}"), hint)
        })?;
        let parsed = serde_json::from_slice(&bytes);
        // Report only the position, because serde's message can quote a secret from the body.
        parsed.map(Body).map_err(|error| {
            let message = format!(
                "invalid request body at line {}, column {}",
                error.line(),
                error.column()
            );
            ApiError::invalid(message, hint)
        })
    }
}

/// Applies one field of a partial update: an omitted value leaves `field` unchanged.
pub fn update_field<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

/// Like [`update_field`], for fields that have the same name in a request and in the settings.
macro_rules! update_fields {
    ($settings:expr, $request:ident: $($field:ident),+) => {
        $(if let Some(value) = $request.$field {
            $settings.$field = value.into();
        })+
    };
}
pub(crate) use update_fields;
