//! Parses query strings. An invalid one becomes a 400 response with the given hint.

use std::fmt::Display;
use std::str::FromStr;

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;

use crate::api::admin::call::error::ApiError;

/// Query parameters whose rejection the handler converts to an API error.
pub type QueryParams<T> = Result<Query<T>, QueryRejection>;

pub fn parse_query<T>(query: QueryParams<T>, hint: &str) -> Result<T, ApiError> {
    let parsed = query.map(|Query(parsed)| parsed);
    parsed.map_err(|error| ApiError::invalid(error.body_text(), hint))
}

/// Parses the value of an optional parameter.
pub fn parse_optional<T>(text: Option<String>, hint: &str) -> Result<Option<T>, ApiError>
where
    T: FromStr<Err: Display>,
{
    let parsed = text.map(|text| text.parse()).transpose();
    parsed.map_err(|error| ApiError::invalid(error, hint))
}

/// Returns the requested page size, clamped to `1..=max`. The default is `max`.
pub fn page_size(limit: Option<usize>, max: usize) -> usize {
    limit.unwrap_or(max).clamp(1, max)
}
