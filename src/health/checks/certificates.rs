//! The nodes' certificates, and everything else that expires.

use crate::health::inputs::{StatusInputs, about_node};
use crate::model::conditions::{Audience, Condition, codes};
use crate::model::expiry::{Expiry, ExpiryKind, Lifetime};
use crate::model::proto::peer::v1::{CertificateStatus, NodeStatusResponse};
use crate::state::query::NodeInfo;

const MAX_EXPIRY_WARNINGS: usize = 10;
const CERTIFICATE_REMEDY: &str = "replace its files, which the node reloads without a restart";

/// Returns a description of a certificate that `node` presents, and its lifetime.
fn describe(node: &NodeInfo, certificate: &CertificateStatus) -> (String, Lifetime) {
    let kind = if certificate.is_for_clients {
        "registry"
    } else {
        "peer"
    };
    (
        format!(
            "the {kind} certificate of region {} (node {})",
            node.region, node.id
        ),
        Lifetime::new(certificate.not_before_ms, certificate.not_after_ms),
    )
}

impl StatusInputs {
    pub(super) fn check_certificates(
        &self,
        node: &NodeInfo,
        status: &NodeStatusResponse,
        all: &mut Vec<Condition>,
    ) {
        for certificate in &status.certificates {
            let (subject, lifetime) = describe(node, certificate);
            let violation = lifetime.violation(self.now_ms);
            let Some(violation) = violation.filter(|_| self.better_clock_offset_ms().is_none())
            else {
                continue;
            };
            let code = if certificate.is_for_clients {
                codes::REGISTRY_CERTIFICATE_INVALID
            } else {
                codes::PEER_CERTIFICATE_INVALID
            };
            let message =
                format!("{subject} {violation}, so new connections fail; {CERTIFICATE_REMEDY}");
            all.push(about_node(code, node, message));
        }
    }

    /// Returns everything that expires soon and that the caller may see, earliest first.
    pub fn all_expiries(&self) -> Vec<Expiry> {
        let certificates = self.nodes.iter().flat_map(|node| {
            let status = self.statuses.get(&node.id).into_iter();
            status
                .flat_map(|it| &it.certificates)
                .map(|it| describe(node, it))
        });
        let now_ms = self.certificate_time_ms();
        let due = certificates.filter(|(_, it)| it.is_due(now_ms));
        let mut all = Vec::from_iter(due.map(|(subject, it)| {
            Expiry::new(
                ExpiryKind::Certificate,
                subject,
                it.end_ms,
                CERTIFICATE_REMEDY,
            )
        }));
        if self.is_for_admin {
            let reported = self.reports.values().flat_map(|it| &it.expiries);
            all.extend(reported.chain(&self.expiries).cloned());
        }
        all.sort_by_cached_key(|it| (it.expires_at_ms, it.subject.clone()));
        all.dedup();
        all
    }

    pub(super) fn check_expiries(&self, all: &mut Vec<Condition>) {
        let mut expiries = self.all_expiries();
        // An expired certificate is a failure.
        expiries.retain(|it| it.kind != ExpiryKind::Certificate || it.expires_at_ms > self.now_ms);
        // However many people's keys expire, they must not push a robot off the list.
        expiries.sort_by_key(|it| it.is_personal);
        let condition = |expiry: &Expiry, message: String| {
            let code = if expiry.is_personal {
                codes::PERSONAL_EXPIRY
            } else {
                codes::EXPIRING
            };
            let audience = match expiry.kind {
                ExpiryKind::Certificate => Audience::Everyone,
                _ => Audience::Admins,
            };
            Condition {
                audience,
                ..code.of_cluster(message)
            }
        };
        let (listed, more) = expiries.split_at(expiries.len().min(MAX_EXPIRY_WARNINGS));
        all.extend(
            listed
                .iter()
                .map(|it| condition(it, it.describe(self.now_ms)).about(it.subject.clone())),
        );
        if let Some(next) = more.first() {
            let message = format!(
                "{} more expire soon; see `expiries` in `roadstead status -o json`",
                more.len()
            );
            all.push(condition(next, message));
        }
    }
}
