//! Exports the verdict of the status, its conditions and its figures as metrics.

use std::collections::{BTreeMap, BTreeSet};

use crate::consensus::Metadata;
use crate::health::inputs::StatusInputs;
use crate::health::types::ArbiterState;
use crate::health::verdict::Verdict;
use crate::model::conditions::{Severity, codes};
use crate::model::expiry::ExpiryKind;
use crate::model::service::Availability;
use crate::util::telemetry::Region;

pub(super) struct Exporter {
    metadata: Metadata,
    /// The labels that were exported before. Their series stay, with the value 0.
    causes: BTreeSet<String>,
    codes: BTreeSet<(String, Severity)>,
    /// The regions that were members at the last export.
    regions: BTreeSet<String>,
}

impl Exporter {
    pub fn new(metadata: Metadata) -> Exporter {
        // A loop that restarts after a panic must not leave the series of its predecessor behind.
        metadata.metrics().serving_problem.clear();
        metadata.metrics().condition.clear();
        metadata.metrics().region_stored_ratio.clear();
        metadata.metrics().region_behind_seconds.clear();
        Exporter {
            metadata,
            causes: BTreeSet::from(["quorum".to_owned()]),
            codes: codes::all()
                .map(|it| (it.name.to_owned(), it.severity))
                .collect(),
            regions: BTreeSet::new(),
        }
    }

    pub fn export(&mut self, inputs: &StatusInputs, verdict: &Verdict) {
        self.export_service(inputs, verdict);
        self.export_conditions(inputs, verdict);
        self.export_figures(inputs, verdict);
        self.export_shares(verdict);
        self.export_arbiter(inputs);
    }

    /// Exports the state of the arbiter. A cluster without one has no series.
    fn export_arbiter(&self, inputs: &StatusInputs) {
        let metrics = self.metadata.metrics();
        let Some(current) = inputs.arbiter_state() else {
            metrics.arbiter_state.clear();
            return;
        };
        for state in ArbiterState::ALL {
            let labels = [("state", state.as_str())];
            let gauge = metrics.arbiter_state.get_or_create(&labels);
            gauge.set(i64::from(state == current));
        }
    }

    /// Exports the share and the lag of each region. An unknown value has no series.
    fn export_shares(&mut self, Verdict { status, .. }: &Verdict) {
        let metrics = self.metadata.metrics();
        let members = BTreeSet::from_iter(status.regions.iter().map(|region| region.name.clone()));
        for name in self.regions.union(&members) {
            let region = status.regions.iter().find(|region| region.name == *name);
            let share = region.and_then(|region| region.share.as_ref());
            let labels = Region { to: name.clone() };
            let stored = &metrics.region_stored_ratio;
            if let Some(share) = share {
                stored.get_or_create(&labels).set(share.ratio);
            } else {
                stored.remove(&labels);
            }
            let behind = &metrics.region_behind_seconds;
            if let Some(seconds) = share.and_then(|share| share.behind_seconds) {
                behind.get_or_create(&labels).set(seconds.cast_signed());
            } else {
                behind.remove(&labels);
            }
        }
        self.regions = members;
    }

    fn export_service(&mut self, inputs: &StatusInputs, verdict: &Verdict) {
        let service = inputs.service(&verdict.conditions, inputs.local_id);
        let metrics = self.metadata.metrics();
        for (requests, availability) in [("pulls", service.pulls), ("pushes", service.pushes)] {
            let gauge = metrics.serving.get_or_create(&[("requests", requests)]);
            gauge.set(match availability {
                Availability::Yes => 1.0,
                Availability::Degraded => 0.5,
                Availability::No => 0.0,
            });
        }
        self.causes.extend(service.causes.iter().cloned());
        for cause in &self.causes {
            let gauge = metrics
                .serving_problem
                .get_or_create(&[("cause", cause.clone())]);
            gauge.set(service.causes.contains(cause).into());
        }
    }

    fn export_conditions(&mut self, inputs: &StatusInputs, verdict: &Verdict) {
        let mut counts = BTreeMap::new();
        for condition in inputs.exported(&verdict.conditions) {
            *counts
                .entry((condition.code.clone(), condition.severity))
                .or_default() += 1;
        }
        self.codes.extend(counts.keys().cloned());
        for key @ (code, severity) in &self.codes {
            let labels = [
                ("code", code.clone()),
                ("severity", severity.as_str().to_owned()),
            ];
            let gauge = self.metadata.metrics().condition.get_or_create(&labels);
            gauge.set(counts.get(key).copied().unwrap_or_default());
        }
    }

    fn export_figures(&self, inputs: &StatusInputs, Verdict { status, .. }: &Verdict) {
        let metrics = self.metadata.metrics();
        metrics
            .failure_tolerance
            .set(status.failure_tolerance as i64);
        let from = [("from", self.metadata.identity().region().to_string())];
        metrics
            .regions
            .get_or_create(&from)
            .set(status.regions.len() as i64);
        metrics
            .blobs_short
            .set(inputs.under_replicated.cast_signed());
        metrics.blobs_lost.set(inputs.lost_blobs as i64);
        let expiries = inputs.all_expiries();
        for (kind, label) in ExpiryKind::ALL {
            // The gauge has only the earliest date, so a person's key would hide a robot's.
            let first = expiries
                .iter()
                .find(|it| it.kind == kind && !it.is_personal);
            let gauge = metrics
                .expiry_timestamp_seconds
                .get_or_create(&[("kind", label)]);
            gauge.set(first.map_or(0, |it| it.expires_at_ms / 1000).cast_signed());
        }
    }
}
