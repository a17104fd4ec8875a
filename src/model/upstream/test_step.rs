//! The results of `roadstead upstream test`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One step of a test pull from an upstream.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UpstreamTestStep")]
pub(crate) struct TestStep {
    /// `login`, `manifest` or `layer`.
    pub step: String,
    pub result: StepResult,
    /// What was tested, or the reason why the step failed or was not tested.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StepResult {
    Passed,
    Failed,
    NotTested,
}

impl StepResult {
    pub fn label(self) -> &'static str {
        match self {
            StepResult::Passed => "passed",
            StepResult::Failed => "FAILED",
            StepResult::NotTested => "not tested",
        }
    }
}
