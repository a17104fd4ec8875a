//! Extracts size-limited JSON request bodies.

use std::convert::Infallible;
use std::marker::PhantomData;

use axum::extract::{FromRequest, Request};
use serde::de::DeserializeOwned;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::error::ApiError;

const MAX_BODY_BYTES: usize = 256 << 10;

/// An extractor that parses the request body as JSON, and responds with 400 if it is invalid.
pub struct Body<T>(pub T);

impl<T: DeserializeOwned> FromRequest<Api> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Api) -> Result<Body<T>, ApiError> {
        let Ok(body) = UnreadBody::from_request(request, api).await;
        body.read().await.map(Body)
    }
}

/// A JSON body that the handler reads itself, after other checks or with another limit.
pub struct UnreadBody<T>(axum::body::Body, PhantomData<fn() -> T>);

impl<T> FromRequest<Api> for UnreadBody<T> {
    type Rejection = Infallible;

    async fn from_request(request: Request, _api: &Api) -> Result<UnreadBody<T>, Infallible> {
        Ok(UnreadBody(request.into_body(), PhantomData))
    }
}

impl<T: DeserializeOwned> UnreadBody<T> {
    /// Returns the raw body, for a handler that reports its errors in other words.
    pub fn into_inner(self) -> axum::body::Body {
        self.0
    }

    pub async fn read(self) -> Result<T, ApiError> {
        self.read_up_to(MAX_BODY_BYTES).await
    }

    /// Returns the default if the body is empty. Its error quotes the body, so `T` must have no secret.
    pub async fn read_or_default(self, hint: &str) -> Result<T, ApiError>
    where
        T: Default,
    {
        let bytes = axum::body::to_bytes(self.0, MAX_BODY_BYTES).await;
        match bytes.map_err(|error| ApiError::invalid(error, hint))? {
            bytes if bytes.is_empty() => Ok(T::default()),
            bytes => serde_json::from_slice(&bytes).map_err(|error| ApiError::invalid(error, hint)),
        }
    }

    pub async fn read_up_to(self, max_bytes: usize) -> Result<T, ApiError> {
        let hint = "see the command's `--help`";
        let collected = axum::body::to_bytes(self.0, max_bytes).await;
        let bytes = collected.map_err(|error| {
            ApiError::invalid(format!("failed to read the request body: {error}"), hint)
        })?;
        let parsed = serde_json::from_slice(&bytes);
        // Report only the position, because serde's message can quote a secret from the body.
        parsed.map_err(|error| {
            let message = format!(
                "invalid request body at line {}, column {}",
                error.line(),
                error.column()
            );
            ApiError::invalid(message, hint)
        })
    }
}
