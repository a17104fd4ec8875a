//! The body of admin API error responses.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The error code for a request that a node with a stalled volume rejected before it had any effect.
pub(crate) const NODE_STALLED: &str = "NODE_STALLED";

/// The body of every error response. With `-o json`, the CLI prints errors to stderr in the same format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBody {
    pub error: ErrorDetail,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorDetail {
    pub code: String,
    pub message: String,
    /// The suggested next step.
    pub next: String,
}
