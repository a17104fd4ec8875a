//! One thing that is wrong with a cluster.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::service::Availability;
use crate::model::topology::NodeId;

/// The number of names that a message lists.
const MAX_NAMES: usize = 3;

/// A `failure` makes the cluster unhealthy. A `warning` does not, but raises an alert. A `notice`
/// appears among the warnings, and raises no alert.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "ConditionSeverity")]
pub(crate) enum Severity {
    Failure,
    Warning,
    Notice,
}

impl Severity {
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Failure => "failure",
            Severity::Warning => "warning",
            Severity::Notice => "notice",
        }
    }
}

/// Who may see a condition: every account, or only those with `*:admin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "ConditionAudience")]
pub(crate) enum Audience {
    Everyone,
    Admins,
}

/// Something that is wrong with the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Condition {
    /// The stable name of this kind of condition. Later releases may add codes.
    pub code: String,
    pub severity: Severity,
    /// What the condition is about, such as `cluster`, `region r1` or `account ci`.
    pub subject: String,
    /// The sentence in `reasons` or `warnings`. Its wording may change.
    pub message: String,
    pub next_step: String,
    /// Whether pulls work in the regions that the condition concerns, if nothing else is wrong.
    pub pulls: Availability,
    /// Whether pushes work in the regions that the condition concerns, if nothing else is wrong.
    pub pushes: Availability,
    /// The name under which `serving` lists the condition, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    pub audience: Audience,
    /// The nodes that the condition concerns, or `None` for all of them.
    #[serde(skip)]
    pub nodes: Option<BTreeSet<NodeId>>,
}

impl Condition {
    pub fn is_failure(&self) -> bool {
        self.severity == Severity::Failure
    }

    pub fn concerns(&self, node: NodeId) -> bool {
        self.nodes.as_ref().is_none_or(|it| it.contains(&node))
    }

    /// Lowers a failure to a warning unless `is_failure`.
    pub fn failing_if(mut self, is_failure: bool) -> Condition {
        if !is_failure && self.is_failure() {
            self.severity = Severity::Warning;
        }
        self
    }

    pub fn about(self, subject: String) -> Condition {
        Condition { subject, ..self }
    }

    /// Replaces the effect that the code has by default.
    pub fn with_effect(self, pulls: Availability, pushes: Availability) -> Condition {
        Condition {
            pulls,
            pushes,
            ..self
        }
    }

    /// Removes the effect and the cause unless `has_effect`.
    pub fn effective_if(mut self, has_effect: bool) -> Condition {
        if !has_effect {
            (self.pulls, self.pushes, self.cause) = (Availability::Yes, Availability::Yes, None);
        }
        self
    }
}

/// Lists the first of `names`, or returns `None` if there are none.
pub(crate) fn abridged(names: &[&str]) -> Option<String> {
    match names.len() {
        0 => None,
        1..=MAX_NAMES => Some(names.join(", ")),
        count => Some(format!(
            "{} and {} more",
            names[..MAX_NAMES].join(", "),
            count - MAX_NAMES
        )),
    }
}
