//! Decides whether each node serves pulls and pushes. Performs no I/O.
//!
//! The status, the risk report, the metrics and the console show this result. The pull health check does
//! not, because a cause that all regions share would take all of them out of the load balancer.

use std::collections::{BTreeMap, BTreeSet};

use crate::health::guarantees::Findings;
use crate::health::inputs::{StatusInputs, shortfall};
use crate::health::types::Region;
use crate::health::{object_storage, rivals};
use crate::model::expiry::{Expiry, ExpiryKind, Lifetime};
use crate::model::halt::HALT_REMEDY;
use crate::model::policy::Prefix;
use crate::model::proto::peer::v1::CertificateStatus;
use crate::model::service::Availability::{self, Degraded, No, Yes};
use crate::model::service::Service;
use crate::model::topology::NodeId;
use crate::registry::is_full;
use crate::state::query::NodeInfo;

const MAX_EXPIRY_WARNINGS: usize = 10;
const CERTIFICATE_REMEDY: &str = "replace its files, which the node reloads without a restart";

fn lifetime(certificate: &CertificateStatus) -> Lifetime {
    Lifetime::new(certificate.not_before_ms, certificate.not_after_ms)
}

impl StatusInputs {
    pub(super) fn is_halted(&self, id: NodeId) -> bool {
        self.reports.get(&id).is_some_and(|it| it.halt.is_some())
    }

    pub(super) fn halt_reason(&self) -> Option<String> {
        let halt = self
            .reports
            .values()
            .filter_map(|it| it.halt.as_ref())
            .max_by_key(|it| it.index)?;
        let halted = self.nodes.iter().filter(|it| self.is_halted(it.id));
        let regions =
            Vec::from_iter(BTreeSet::from_iter(halted.map(|it| it.region.as_str()))).join(", ");
        let lagging = self
            .statuses
            .iter()
            .filter(|(_, it)| it.applied + 1 < halt.index);
        let lagging = String::from_iter(lagging.map(|(id, _)| {
            format!(
                "; {} lacks earlier changes, which may include revocations",
                self.name_of(*id)
            )
        }));
        Some(format!(
            "the log has halted in {regions}, because {halt}{lagging}; {HALT_REMEDY}"
        ))
    }

    /// Returns the effects of the node's own conditions.
    pub(super) fn own_service(&self, id: NodeId) -> Service {
        let mut service = self
            .reports
            .get(&id)
            .map(|it| it.service.clone())
            .unwrap_or_default();
        let Some(status) = self.statuses.get(&id) else {
            service.add("unreachable", (No, No));
            return service;
        };
        let is_invalid = |it: &CertificateStatus| {
            it.is_for_clients && lifetime(it).violation(self.now_ms).is_some()
        };
        for (applies, cause, effect) in [
            (
                status.certificates.iter().any(is_invalid),
                "certificate",
                (No, No),
            ),
            (status.is_stopping, "stopping", (Yes, No)),
            (self.is_stalled(id), "stalled_disk", (Yes, No)),
            (is_full(status), "full_disk", (Yes, No)),
            (!status.upstream_troubles.is_empty(), "upstream", (Yes, Yes)),
        ] {
            if applies {
                service.add(cause, effect);
            }
        }
        service
    }

    /// Adds the conditions of the cluster, as this node sees them, to those of the node `id`.
    pub fn service(&self, regions: &[Region], id: NodeId) -> Service {
        let mut service = self.own_service(id);
        let has_quorum = self.leader().is_some() && self.raft.writable;
        let tag_reads = if self.linearizable_prefixes.is_empty() {
            Yes
        } else {
            Degraded
        };
        let has_failing_bucket =
            |node: &NodeInfo| node.id == id && object_storage::blocks_pushes(regions, node);
        for (applies, cause, effect) in [
            (
                self.is_halted(id) || !has_quorum && self.halt_reason().is_some(),
                "log_entry",
                (tag_reads, No),
            ),
            (!has_quorum, "quorum", (tag_reads, No)),
            (
                has_quorum && id == self.local_id && self.is_stale,
                "stale",
                (Yes, No),
            ),
            (
                rivals::describe(&self.statuses, true).is_some(),
                "other_cluster",
                (Degraded, No),
            ),
            (
                self.nodes.iter().any(has_failing_bucket),
                "bucket",
                (Yes, No),
            ),
            (
                self.serving().unserved_blobs(&self.placements) > 0,
                "replicas",
                (Degraded, Yes),
            ),
        ] {
            if applies {
                service.add(cause, effect);
            }
        }
        let working = self.storing_regions(regions);
        for policy in self
            .policies
            .iter()
            .filter(|it| has_quorum && shortfall(it, &working).is_some())
        {
            service.add(
                "ack",
                (
                    Yes,
                    if policy.prefix == Prefix::All {
                        No
                    } else {
                        Degraded
                    },
                ),
            );
        }
        service
    }

    /// Returns the service of the worst responding node in each region that has a registry.
    pub(super) fn service_by_region(&self, regions: &[Region]) -> BTreeMap<String, Service> {
        let nodes = self.nodes.iter().filter(|it| {
            it.role.serves_registry()
                && self.statuses.contains_key(&it.id)
                && !self.is_stopping(it.id)
        });
        let mut all =
            Vec::from_iter(nodes.map(|it| (it.region.to_string(), self.service(regions, it.id))));
        all.sort_by_key(|(_, it)| (it.pulls, it.pushes, it.causes.len()));
        all.into_iter().collect()
    }

    /// Returns whether pulls work in the regions that respond.
    pub(super) fn pulls(&self, regions: &[Region]) -> Availability {
        let all = self
            .service_by_region(regions)
            .into_values()
            .map(|it| it.pulls);
        all.reduce(|a, b| if a == b { a } else { Degraded })
            .unwrap_or(No)
    }

    /// Returns a description and the lifetime of each certificate that a node presents.
    fn certificates(&self) -> impl Iterator<Item = (String, Lifetime)> {
        self.nodes.iter().flat_map(|node| {
            let status = self.statuses.get(&node.id);
            status
                .into_iter()
                .flat_map(|it| &it.certificates)
                .map(|it| {
                    let kind = if it.is_for_clients {
                        "registry"
                    } else {
                        "peer"
                    };
                    (
                        format!(
                            "the {kind} certificate of region {} (node {})",
                            node.region, node.id
                        ),
                        lifetime(it),
                    )
                })
        })
    }

    /// Returns everything that expires soon, earliest first.
    pub fn all_expiries(&self) -> Vec<Expiry> {
        let due = self.certificates().filter(|(_, it)| it.is_due(self.now_ms));
        let mut all = Vec::from_iter(due.map(|(subject, it)| {
            Expiry::new(
                ExpiryKind::Certificate,
                subject,
                it.end_ms,
                CERTIFICATE_REMEDY,
            )
        }));
        if self.is_for_admin {
            all.extend(
                self.reports
                    .values()
                    .flat_map(|it| &it.expiries)
                    .chain(&self.expiries)
                    .cloned(),
            );
        }
        all.sort_by_cached_key(|it| (it.expires_at_ms, it.subject.clone()));
        all.dedup();
        all
    }

    pub(super) fn check_service(&self, findings: &mut Findings) {
        let reports = self.reports.values();
        findings.failures.extend(BTreeSet::from_iter(
            reports.clone().flat_map(|it| it.failures.clone()),
        ));
        findings.warnings.extend(BTreeSet::from_iter(
            reports
                .filter(|_| self.is_for_admin)
                .flat_map(|it| it.warnings.clone()),
        ));
        findings
            .failures
            .extend(self.certificates().filter_map(|(subject, it)| {
                let violation = it.violation(self.now_ms)?;
                Some(format!(
                    "{subject} {violation}, so new connections fail; {CERTIFICATE_REMEDY}"
                ))
            }));
        let mut expiries = self.all_expiries();
        expiries.retain(|it| it.kind != ExpiryKind::Certificate || it.expires_at_ms > self.now_ms);
        findings.warnings.extend(
            expiries
                .iter()
                .take(MAX_EXPIRY_WARNINGS)
                .map(|it| it.describe(self.now_ms)),
        );
        if let more @ 1.. = expiries.len().saturating_sub(MAX_EXPIRY_WARNINGS) {
            findings.warnings.push(format!(
                "{more} more expire soon; see `expiries` in `roadstead status -o json`"
            ));
        }
    }
}
