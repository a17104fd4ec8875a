//! The verdicts for clocks that are outside the dates of certificates.

use crate::health::inputs::StatusInputs;
use crate::health::tests::fixtures::three_regions;
use crate::model::conditions::Condition;
use crate::model::proto::peer::v1::CertificateStatus;
use crate::model::service::Availability::{Degraded, No, Yes};
use crate::model::topology::NodeId;

const HOUR_MS: u64 = 3600 * 1000;
const DAY_MS: u64 = 24 * HOUR_MS;
const START_MS: u64 = 1000 * DAY_MS;
const REGISTRY_END_MS: u64 = START_MS + 90 * DAY_MS;

/// Returns three regions with this median time, and these offsets from it in days.
fn with_clocks(now_ms: u64, days: [i64; 3]) -> StatusInputs {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.now_ms = now_ms;
    let offsets_ms = days.map(|days| days * DAY_MS.cast_signed());
    inputs.clock_offsets_ms = (1..).map(NodeId).zip(offsets_ms).collect();
    let certificate = |is_for_clients, not_after_ms| CertificateStatus {
        not_before_ms: START_MS,
        not_after_ms,
        is_for_clients,
    };
    for status in inputs.statuses.values_mut() {
        status.certificates = vec![
            certificate(true, REGISTRY_END_MS),
            certificate(false, START_MS + 3650 * DAY_MS),
        ];
    }
    inputs
}

fn summaries(conditions: &[Condition]) -> Vec<String> {
    let summary = |condition: &Condition| format!("{} {}", condition.code, condition.subject);
    conditions.iter().map(summary).collect()
}

#[test]
fn clock_before_the_start_of_the_peer_certificates_degrades_its_pushes() {
    let inputs = with_clocks(START_MS + DAY_MS, [-2, 0, 0]);
    let verdict = inputs.verdict();
    assert_eq!(
        summaries(&verdict.conditions),
        [
            "clock_skew region r1",
            "peer_certificate_dates region r1",
            "peer_certificate_dates region r2",
            "peer_certificate_dates region r3",
        ]
    );
    let pushes = [1, 2, 3].map(|id| inputs.service(&verdict.conditions, NodeId(id)).pushes);
    assert_eq!(pushes, [Degraded, Yes, Yes]);
    assert_eq!(verdict.status.failure_tolerance, 0);

    let within_dates = with_clocks(START_MS + 3 * DAY_MS, [-2, 0, 0]).verdict();
    assert_eq!(
        summaries(&within_dates.conditions),
        ["clock_skew region r1"]
    );
}

#[test]
fn two_wrong_clocks_blame_neither_the_third_region_nor_the_certificates() {
    let inputs = with_clocks(START_MS + 401 * DAY_MS, [0, 0, -400]);
    let conditions = inputs.verdict().conditions;
    assert_eq!(
        summaries(&conditions),
        ["clock_skew region r1", "clock_skew region r2"]
    );
    assert_eq!(inputs.pulls(&conditions), Yes);
    assert!(inputs.all_expiries().is_empty());
}

#[test]
fn one_wrong_clock_hides_no_expired_certificate() {
    for (expired_for_ms, days) in [(HOUR_MS, -2), (5 * DAY_MS, -2), (5 * DAY_MS, -400)] {
        let inputs = with_clocks(REGISTRY_END_MS + expired_for_ms, [0, 0, days]);
        let pulls = inputs.pulls(&inputs.verdict().conditions);
        assert_eq!(pulls, No, "{expired_for_ms} ms, {days} days");
    }
}
