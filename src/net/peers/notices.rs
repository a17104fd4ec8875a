//! The parts of the status that only this node can detect, such as mistakes in its configuration.

use crate::model::rollout::NodeReport;
use crate::model::service::ServiceReport;
use crate::net::peers::client::Peers;
use crate::util::locks::Locked;

impl Peers {
    /// Sets or clears the warning about `subject`. Every account can read it.
    pub(crate) fn set_notice(&self, subject: &'static str, warning: Option<String>) {
        let mut notices = self.inner.notices.locked();
        let Some(warning) = warning else {
            notices.remove(subject);
            return;
        };
        if notices.get(subject) != Some(&warning) {
            tracing::warn!("{warning}");
            notices.insert(subject, warning);
        }
    }

    pub(crate) fn set_service_report(&self, report: ServiceReport) {
        *self.inner.service.locked() = report;
    }

    pub(crate) fn service_report(&self) -> ServiceReport {
        self.inner.service.locked().clone()
    }

    pub(crate) fn set_rollout(&self, report: Option<NodeReport>) {
        *self.inner.rollout.locked() = report;
    }

    /// Returns the state of this node's last rollout, if its Helm release takes turns.
    pub(crate) fn rollout(&self) -> Option<NodeReport> {
        self.inner.rollout.locked().clone()
    }

    pub(crate) fn notices(&self) -> Vec<String> {
        let notices = self.inner.notices.locked();
        notices.values().cloned().collect()
    }
}
