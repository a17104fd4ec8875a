//! The share of the registry that a region stores, and the age of its oldest pending replica.

use crate::health::inputs::StatusInputs;
use crate::health::tests::fixtures::*;
use crate::health::types::Share;
use crate::model::topology::NodeId;
use crate::state::query::RegionShare;

const MINUTE_MS: u64 = 60_000;

/// Returns the inputs at minute 100, when r4 stores `stored` of 10 blobs and awaits `pending`.
pub(super) fn with_share(reachable: &[u64], stored: u64, pending: u64) -> StatusInputs {
    let mut inputs = with_learner(reachable);
    inputs.now_ms = 100 * MINUTE_MS;
    let share = RegionShare {
        total_blobs: 10,
        total_bytes: 1000,
        stored_blobs: stored,
        stored_bytes: stored * 100,
        wanted_blobs: pending,
        wanted_bytes: pending * 100,
    };
    inputs.shares.insert("r4".parse().unwrap(), share);
    inputs
}

/// Lets `node` report that r4 has every replica that was due before `minute`.
pub(super) fn report_watermark(inputs: &mut StatusInputs, node: u64, minute: u64) {
    let report = inputs.reports.entry(NodeId(node)).or_default();
    report.has_lease = true;
    let watermarks = &mut report.complete_as_of_ms;
    watermarks.insert("r4".to_owned(), minute * MINUTE_MS);
}

fn share(inputs: &StatusInputs) -> Option<Share> {
    inputs.evaluate().regions.remove(3).share
}

fn is_reported_behind(inputs: &StatusInputs) -> bool {
    let warnings = inputs.evaluate().warnings;
    warnings.iter().any(|line| line.contains("minutes behind"))
}

#[test]
fn the_share_ignores_the_policy_and_is_never_rounded_up() {
    let exempt = share(&with_share(&[1, 2, 3, 4], 0, 0)).unwrap();
    assert_eq!((exempt.percent(), exempt.behind_seconds), (0, Some(0)));

    let mut inputs = with_share(&[1, 2, 3, 4], 9, 1);
    assert_eq!(share(&inputs).unwrap().percent(), 90);
    // The missing blob is empty.
    inputs.shares.values_mut().next().unwrap().stored_bytes = 1000;
    assert_eq!(share(&inputs).unwrap().percent(), 99);
    // The missing blob was lost, and its images have been deleted.
    inputs.given_up_blobs = 1;
    assert_eq!(share(&inputs).unwrap().percent(), 100);
}

#[test]
fn the_age_is_unknown_until_a_node_reports_it_and_the_latest_report_wins() {
    let mut inputs = with_share(&[1, 2, 3, 4], 9, 1);
    let age = |inputs: &StatusInputs| share(inputs).unwrap().behind_seconds;
    assert_eq!(age(&inputs), None);
    report_watermark(&mut inputs, 2, 10);
    report_watermark(&mut inputs, 3, 98);
    assert_eq!(age(&inputs), Some(120));
    report_watermark(&mut inputs, 3, 100);
    assert_eq!(age(&inputs), Some(1));
}

#[test]
fn old_or_unverified_records_show_no_share() {
    let mut stale = with_share(&[1, 2, 3, 4], 10, 0);
    stale.is_stale = true;
    assert_eq!(share(&stale), None);

    let mut restarted = with_share(&[1, 2, 3, 4], 10, 0);
    restarted.nodes[3].listed = false;
    assert_eq!(share(&restarted), None);

    let cut_off = share(&with_share(&[1, 2, 3], 10, 0)).unwrap();
    assert_eq!((cut_off.percent(), cut_off.behind_seconds), (100, None));
}

#[test]
fn a_region_that_stays_behind_is_only_a_warning() {
    let mut inputs = with_share(&[1, 2, 3, 4], 9, 1);
    report_watermark(&mut inputs, 2, 86);
    assert!(!is_reported_behind(&inputs));
    report_watermark(&mut inputs, 2, 84);
    assert!(is_reported_behind(&inputs) && inputs.evaluate().healthy);

    let mut unreachable = with_share(&[1, 2, 3], 9, 1);
    report_watermark(&mut unreachable, 2, 10);
    assert_eq!(share(&unreachable).unwrap().behind_seconds, Some(5400));
    assert!(!is_reported_behind(&unreachable));
}

#[test]
fn an_unknown_age_does_not_suppress_the_warning() {
    for (minute, is_reported) in [(99, false), (84, true)] {
        let mut inputs = with_share(&[1, 2, 3, 4], 9, 1);
        let report = inputs.reports.entry(NodeId(2)).or_default();
        report.tracks_replicas_since_ms = Some(minute * MINUTE_MS);
        assert_eq!(is_reported_behind(&inputs), is_reported);
    }
}
