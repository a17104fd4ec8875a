//! The response of the route that lists pulls.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::pulls::{Puller, Tally};

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Pulls {
    /// The image, unless the request named a whole repository.
    pub digest: Option<String>,
    /// Newest first.
    pub pulls: Vec<PullRow>,
    /// The requests that a block or policy refused, newest first.
    #[serde(default)]
    pub refused: Vec<RefusedRow>,
    /// Why `pulls` is empty, if it is.
    #[serde(default)]
    pub note: Option<String>,
    /// The nodes that did not respond or lack records of the period, each with the reason.
    pub gaps: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct PullRow {
    pub region: String,
    #[serde(flatten)]
    pub puller: Puller,
    #[serde(flatten)]
    pub tally: Tally,
}

/// Without a token, `subject` is the address. `digest` is a tag if a cache refused to fetch it.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RefusedRow {
    #[serde(flatten)]
    pub row: PullRow,
    pub reason: String,
}
