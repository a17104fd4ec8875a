//! Compares the nodes' clocks with the dates of their certificates. Performs no I/O.
//!
//! Each node checks a peer's certificate by its own clock, so one wrong clock can stop new
//! connections. The dates are also the only evidence that most clocks, and so the median, are wrong.

use std::collections::{BTreeMap, BTreeSet};

use crate::health::inputs::StatusInputs;
use crate::model::expiry::Lifetime;
use crate::model::proto::peer::v1::CertificateStatus;
use crate::model::topology::NodeId;

/// How far the median must be outside the dates of a certificate before it is doubted. A certificate
/// that really expires is therefore always reported, even if one clock is behind.
const MEDIAN_MARGIN_MS: u64 = 24 * 3600 * 1000;

fn is_valid_at(certificate: &CertificateStatus, time_ms: u64) -> bool {
    let lifetime = Lifetime::new(certificate.not_before_ms, certificate.not_after_ms);
    lifetime.violation(time_ms).is_none()
}

impl StatusInputs {
    /// Returns the offset of a clock by which all certificates are valid, if the median is far
    /// outside the dates of one.
    pub(super) fn better_clock_offset_ms(&self) -> Option<i64> {
        let certificates = || {
            self.statuses
                .values()
                .flat_map(|status| &status.certificates)
        };
        certificates().find(|certificate| {
            self.now_ms > certificate.not_after_ms.saturating_add(MEDIAN_MARGIN_MS)
                || self.now_ms.saturating_add(MEDIAN_MARGIN_MS) < certificate.not_before_ms
        })?;
        self.clock_offsets_ms.values().copied().find(|offset_ms| {
            let time_ms = self.now_ms.saturating_add_signed(*offset_ms);
            certificates().all(|certificate| is_valid_at(certificate, time_ms))
        })
    }

    /// Returns the time by which the status judges certificates.
    pub(super) fn certificate_time_ms(&self) -> u64 {
        let offset_ms = self.better_clock_offset_ms().unwrap_or(0);
        self.now_ms.saturating_add_signed(offset_ms)
    }

    /// Returns each node's offset from [`Self::certificate_time_ms`].
    pub(super) fn clock_errors_ms(&self) -> BTreeMap<NodeId, i64> {
        let reference_ms = self.better_clock_offset_ms().unwrap_or(0);
        let offsets = self.clock_offsets_ms.iter();
        offsets
            .map(|(id, offset_ms)| (*id, offset_ms.saturating_sub(reference_ms)))
            .collect()
    }

    /// Returns whether the clock of the responding node `verifier` makes it reject a valid peer
    /// certificate of `owner`.
    fn rejects_by_clock(&self, verifier: NodeId, owner: NodeId) -> bool {
        let offset_ms = self.clock_offsets_ms.get(&verifier).copied().unwrap_or(0);
        let time_ms = self.now_ms.saturating_add_signed(offset_ms);
        let status = self.statuses.get(&owner).into_iter();
        let mut certificates = status.flat_map(|status| &status.certificates);
        self.statuses.contains_key(&verifier)
            && certificates.any(|certificate| {
                !certificate.is_for_clients
                    && !is_valid_at(certificate, time_ms)
                    && is_valid_at(certificate, self.certificate_time_ms())
            })
    }

    /// Returns the peers with which the node `id` cannot complete a TLS handshake, because the clock
    /// of either side is wrong.
    pub(super) fn date_conflicts(&self, id: NodeId) -> BTreeSet<NodeId> {
        let peers = self.statuses.keys().copied().filter(|peer| *peer != id);
        peers
            .filter(|peer| self.rejects_by_clock(id, *peer) || self.rejects_by_clock(*peer, id))
            .collect()
    }

    /// Returns the peers that the node `id` reaches only over connections that are already open. The
    /// clocks show some of them minutes before the node's own test does.
    pub(super) fn unconnectable(&self, id: NodeId) -> BTreeSet<NodeId> {
        let report = self.reports.get(&id).into_iter();
        let tested = report.flat_map(|report| &report.unconnectable);
        let tested = tested.copied().map(NodeId);
        tested.chain(self.date_conflicts(id)).collect()
    }
}
