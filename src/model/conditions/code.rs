//! A kind of condition, and the constructors of its instances.

use std::collections::BTreeSet;
use std::fmt::Display;

use crate::model::conditions::condition::{Audience, Condition, Severity};
use crate::model::service::Availability;
use crate::model::topology::NodeId;

/// How `upgrade finalize` treats a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AtFinalize {
    Ignored,
    /// Finalizing changes what the condition names, so it needs a confirmation.
    Confirmed,
    /// The condition must be resolved first.
    Refused,
}

/// One row of the table in `codes`. A condition starts with these values, and may be milder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Code {
    pub name: &'static str,
    pub severity: Severity,
    pub audience: Audience,
    /// The released name under which `serving` and `roadstead_serving_problem` list the condition.
    pub cause: Option<&'static str>,
    pub pulls: Availability,
    pub pushes: Availability,
    pub at_finalize: AtFinalize,
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "a test generates the reference")
    )]
    pub meaning: &'static str,
    pub next_step: &'static str,
    /// The page of the manual that describes the remedy, relative to `docs/`.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "a test generates the reference")
    )]
    pub guide: &'static str,
}

impl Code {
    pub(super) const fn failure(name: &'static str) -> Code {
        Code {
            name,
            severity: Severity::Failure,
            audience: Audience::Everyone,
            cause: None,
            pulls: Availability::Yes,
            pushes: Availability::Yes,
            at_finalize: AtFinalize::Ignored,
            meaning: "",
            next_step: "",
            guide: "",
        }
    }

    pub(super) const fn warning(name: &'static str) -> Code {
        Code {
            severity: Severity::Warning,
            ..Code::failure(name)
        }
    }

    pub(super) const fn notice(name: &'static str) -> Code {
        Code {
            severity: Severity::Notice,
            ..Code::failure(name)
        }
    }

    pub(super) const fn for_admins(self) -> Code {
        Code {
            audience: Audience::Admins,
            ..self
        }
    }

    pub(super) const fn at_finalize(self, at_finalize: AtFinalize) -> Code {
        Code {
            at_finalize,
            ..self
        }
    }

    /// Sets the effect on requests. Only a condition with a cause can have one.
    pub(super) const fn with_cause(
        self,
        cause: &'static str,
        pulls: Availability,
        pushes: Availability,
    ) -> Code {
        Code {
            cause: Some(cause),
            pulls,
            pushes,
            ..self
        }
    }

    pub(super) const fn described(
        self,
        meaning: &'static str,
        next_step: &'static str,
        guide: &'static str,
    ) -> Code {
        Code {
            meaning,
            next_step,
            guide,
            ..self
        }
    }

    /// Returns whether `condition` is of this kind.
    pub fn matches(self, condition: &Condition) -> bool {
        condition.code == self.name
    }

    /// Returns a condition that concerns every node.
    pub fn of_cluster(self, message: impl Into<String>) -> Condition {
        Condition {
            code: self.name.to_owned(),
            severity: self.severity,
            subject: "cluster".to_owned(),
            message: message.into(),
            next_step: self.next_step.to_owned(),
            pulls: self.pulls,
            pushes: self.pushes,
            cause: self.cause.map(str::to_owned),
            audience: self.audience,
            nodes: None,
        }
    }

    /// Returns a condition that concerns these `nodes` of `region`.
    pub fn of_region(
        self,
        region: impl Display,
        nodes: impl IntoIterator<Item = NodeId>,
        message: impl Into<String>,
    ) -> Condition {
        Condition {
            subject: format!("region {region}"),
            nodes: Some(BTreeSet::from_iter(nodes)),
            ..self.of_cluster(message)
        }
    }
}
