//! Asks a registry administrator before a change widens access that a prefix administrator can use.

use std::io;

use axum::http::StatusCode;

use crate::api::admin::call::{Api, ApiError, Caller, QueryParams, parse_query};
use crate::api::types::ConsentQuery;
use crate::state::View;
use crate::util::budget::Budget;

const HINT: &str = "add `--consent`, or first rotate the robot account's secret without `--keep-old`, or remove those members from the group";

/// Fails if `check` finds a reason and `query` has no consent. Returns the note for the audit log.
pub async fn require(
    api: &Api,
    caller: &Caller,
    query: QueryParams<ConsentQuery>,
    check: impl Fn(&View) -> io::Result<Option<String>>,
) -> Result<String, ApiError> {
    let has_consent = parse_query(query, HINT)?.consent;
    if !caller.is_global_admin() {
        return Ok(String::new());
    }
    match api.metadata.confirm(Budget::default(), check).await? {
        None => Ok(String::new()),
        Some(reason) if has_consent => Ok(format!(", with consent: {reason}")),
        Some(reason) => Err(ApiError::new(
            StatusCode::CONFLICT,
            "CONSENT_REQUIRED",
            reason,
            HINT,
        )),
    }
}
