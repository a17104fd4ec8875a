//! The parts of the status that only this node can detect, such as mistakes in its configuration.
//!
//! They are stored here because every layer has the peer client, and peers request them.

use std::sync::MutexGuard;

use crate::model::conditions::{Code, Condition};
use crate::model::rollout::NodeReport;
use crate::net::peers::client::Peers;
use crate::net::peers::findings::OwnFindings;
use crate::util::locks::Locked;

impl Peers {
    /// Returns a condition that concerns this node.
    pub(crate) fn own_condition(&self, code: Code, message: String) -> Condition {
        let identity = self.identity();
        code.of_region(identity.region(), [identity.node()], message)
    }

    /// Sets or clears this node's condition with `code`, and logs a new message.
    pub(crate) fn set_notice(&self, code: Code, message: Option<String>) {
        let notices = &mut self.findings().notices;
        let Some(message) = message else {
            notices.remove(code.name);
            return;
        };
        if notices.get(code.name).map(|it| &it.message) != Some(&message) {
            tracing::warn!("{message}");
            notices.insert(code.name, self.own_condition(code, message));
        }
    }

    pub(crate) fn findings(&self) -> MutexGuard<'_, OwnFindings> {
        self.inner.findings.locked()
    }

    /// Returns the conditions that were set as notices or were last polled.
    pub(crate) fn own_conditions(&self) -> Vec<Condition> {
        let own = self.findings();
        own.notices.values().chain(&own.polled).cloned().collect()
    }

    pub(crate) fn set_rollout(&self, report: Option<NodeReport>) {
        *self.inner.rollout.locked() = report;
    }

    /// Returns the state of this node's last rollout, if its Helm release takes turns.
    pub(crate) fn rollout(&self) -> Option<NodeReport> {
        self.inner.rollout.locked().clone()
    }
}
