//! Fault injection: each test disables a rule and expects the search to find the resulting harm.
//!
//! The model does not show three rules to be necessary (see `faults_that_cause_no_violation`). They
//! are kept because they are cheap and the model is only an approximation:
//! - Receipts of a draining node do not count (A4). Apply checks a removal against all referenced
//!   blobs, so this rule matters only together with `RemoveIsDecidedBefore`.
//! - A surplus replica is released only after liveness has been stable (A6). Apply counts live
//!   holders anyway, and waiting does not reveal a dead node that the log considers live.
//! - Files are pinned again at startup (G6). Receipts from earlier boots are already invalid (A5).

use crate::invariants::Violation;
use crate::search;
use crate::setup::Action::{self, *};
use crate::setup::Fault::{self, *};
use crate::setup::{Setup, UNLIMITED};

/// Returns a setup with two nodes and one push, which is enough for most faults.
fn one_push(name: &'static str, budgets: &[(Action, u8)]) -> Setup {
    Setup::two_nodes(name, budgets).with_manifests(1)
}

/// Asserts that the search finds the expected violation when the given faults are injected.
fn assert_finds(expected: Violation, setup: Setup, faults: &'static [Fault]) {
    let convergence_interval = usize::from(expected.needs_convergence());
    let setup = Setup {
        convergence_interval,
        ..setup.without(faults)
    };
    let report = search::run(&setup);
    let found = report.found.expect("no violation was found");
    assert_eq!(found.violation, expected, "{}", found.trace);
}

#[test]
fn a1_eviction_respects_pins() {
    let budgets = [
        (Uploads, UNLIMITED),
        (Fetches, UNLIMITED),
        (Evictions, UNLIMITED),
    ];
    let setup = Setup::two_nodes("A1, pins", &budgets).with_bounds(4, 2);
    assert_finds(Violation::HolderWithoutFile, setup, &[EvictionIgnoresPins]);
}

const DISK_LOSS: &[(Action, u8)] = &[
    (Uploads, UNLIMITED),
    (Fetches, UNLIMITED),
    (Evictions, UNLIMITED),
    (Crashes, 1),
    (Destroyed, 1),
];

#[test]
fn a1_eviction_does_not_trust_holder_records() {
    let setup = one_push("A1, live", DISK_LOSS);
    assert_finds(Violation::UnsafeDeletion, setup, &[EvictionTrustsRecords]);
}

/// A disk is lost when its node crashes, not when it restarts. An eviction is checked against the
/// files that remain, even after an earlier loss.
#[test]
fn a1_eviction_does_not_count_unreachable_holders() {
    let setup = one_push("A1, in contact", DISK_LOSS);
    assert_finds(Violation::UnsafeDeletion, setup, &[EvictionSkipsQuery]);
}

/// A lagging node would count a holder that is about to garbage collect the deleted blob.
#[test]
fn a1_lagging_node_does_not_evict() {
    let setup = one_push("A1, behind", &[(Uploads, 1), (Evictions, 1)])
        .with_initial_push()
        .with_links()
        .with_bounds(4, 1);
    assert_finds(Violation::PromiseNotKept, setup, &[LaggingNodeEvicts]);
}

#[test]
fn a2_unreferenced_blob_loses_holders() {
    let setup = Setup::two_nodes("A2, holders", &[(Uploads, 2)]).with_bounds(2, 1);
    assert_finds(
        Violation::HolderWithoutFile,
        setup,
        &[HoldersOutliveReferences],
    );
}

#[test]
fn a2_hold_needs_valid_receipt() {
    let budgets = [(Uploads, 2), (Evictions, UNLIMITED), (Holds, 1)];
    let setup = one_push("A2, hold", &budgets);
    assert_finds(Violation::HolderWithoutFile, setup, &[HoldIsUnchecked]);
}

#[test]
fn a3_lost_report_is_accepted() {
    let budgets = [(Uploads, UNLIMITED), (Crashes, 1), (Destroyed, 1)];
    let setup = one_push("A3, lost", &budgets).with_replication(2, 2);
    assert_finds(
        Violation::PermanentHolderWithoutFile,
        setup,
        &[LostIsRefused],
    );
}

#[test]
fn a3_files_are_compared_with_an_installed_snapshot() {
    let budgets = [
        (Uploads, UNLIMITED),
        (Snapshots, UNLIMITED),
        (FileLosses, 1),
        (Destroyed, 1),
    ];
    let setup = Setup::two_nodes("A3, snapshot", &budgets).with_replication(2, 2);
    assert_finds(
        Violation::PermanentHolderWithoutFile,
        setup,
        &[SnapshotIsNotCompared],
    );
}

const FILE_LOSS_AND_DRAIN: &[(Action, u8)] =
    &[(Uploads, 2), (Drains, 1), (FileLosses, 1), (Destroyed, 1)];

#[test]
fn a4_removal_is_checked_in_apply() {
    let setup = one_push("A4, decided", FILE_LOSS_AND_DRAIN)
        .with_replication(2, 2)
        .with_bounds(2, 2);
    assert_finds(Violation::UnsafeDeletion, setup, &[RemoveIsDecidedBefore]);
}

/// Without these rules, a removal loses a blob even though no disk or node fails.
#[test]
fn a4_draining_node_replicas_do_not_count() {
    let setup = one_push("A4, as a whole", &[(Uploads, 1), (Drains, 1)]).with_bounds(2, 2);
    assert_finds(
        Violation::UnsafeDeletion,
        setup,
        &[RemoveIsDecidedBefore, DrainingCounts],
    );
}

#[test]
fn a4_removal_counts_only_live_holders() {
    let budgets = [(Uploads, 2), (Drains, 1), (Crashes, 1), (Destroyed, 1)];
    let setup = one_push("A4, live", &budgets)
        .with_replication(2, 2)
        .with_bounds(2, 2);
    assert_finds(Violation::UnsafeDeletion, setup, &[RemoveCountsDeadHolders]);
}

#[test]
fn a4_removal_checks_blobs_on_other_nodes() {
    let setup = one_push("A4, elsewhere", FILE_LOSS_AND_DRAIN).with_bounds(2, 2);
    assert_finds(
        Violation::UnsafeDeletion,
        setup,
        &[RemoveChecksOnlyOwnBlobs],
    );
}

#[test]
fn a4_removal_waits_for_promises_to_expire() {
    let budgets = [(Uploads, 1), (Heads, UNLIMITED), (Drains, 1)];
    let setup = one_push("A4, vouched", &budgets)
        .with_links()
        .with_bounds(3, 1);
    assert_finds(Violation::PromiseNotKept, setup, &[DrainingNodeConfirms]);
}

#[test]
fn a5_receipts_need_announced_boot() {
    let budgets = [(Uploads, 1), (Crashes, 1), (EntryLosses, UNLIMITED)];
    let setup = one_push("A5, memory", &budgets).with_bounds(4, 1);
    assert_finds(Violation::TooFewFiles, setup, &[NoBoots]);
}

#[test]
fn a5_restart_with_empty_disk_reports_losses() {
    let budgets = [(Uploads, UNLIMITED), (Crashes, 1), (Destroyed, 1)];
    let setup = one_push("A5, disk", &budgets)
        .with_replication(2, 2)
        .with_bounds(4, 3);
    assert_finds(Violation::PermanentHolderWithoutFile, setup, &[NoBoots]);
}

#[test]
fn a6_liveness_comes_from_log() {
    let budgets = [(Uploads, 2), (Holds, 1), (Releases, 1), (Crashes, 1)];
    let setup = one_push("A6, live", &budgets);
    assert_finds(Violation::HolderWithoutFile, setup, &[LivenessIsLocal]);
}

const CLIENT_CHECKS: &[(Action, u8)] = &[(Uploads, 1), (Heads, UNLIMITED), (Mounts, 1)];

#[test]
fn a8_file_alone_does_not_confirm_blob() {
    let setup = one_push("A8, file", CLIENT_CHECKS).with_links_after_delete();
    assert_finds(
        Violation::PromiseNotKept,
        setup.with_bounds(3, 1),
        &[FileAloneConfirms],
    );
}

#[test]
fn a8_link_without_file_does_not_confirm_blob() {
    let setup = one_push("A8, link", CLIENT_CHECKS).with_links_after_delete();
    assert_finds(
        Violation::PromiseNotKept,
        setup.with_bounds(3, 1),
        &[LinkAloneConfirms],
    );
}

#[test]
fn a8_lagging_node_does_not_confirm_blob() {
    let setup = one_push("A8, behind", CLIENT_CHECKS).with_links_after_delete();
    assert_finds(
        Violation::PromiseNotKept,
        setup.with_bounds(3, 1),
        &[LaggingNodeConfirms],
    );
}

#[test]
fn a8_links_do_not_age_while_a_node_catches_up() {
    let setup = one_push("A8, age", &[(Uploads, 1)]).with_links();
    assert_finds(
        Violation::PromiseNotKept,
        setup.with_bounds(4, 1),
        &[LinksAgeWhileBehind],
    );
}

const RETAG_AND_FILE_LOSS: &[(Action, u8)] = &[(Retags, 1), (FileLosses, 1), (Destroyed, 1)];

#[test]
fn a36_retag_needs_the_receipt_of_its_proposer() {
    let setup = one_push("A36, commit", RETAG_AND_FILE_LOSS).with_initial_push();
    assert_finds(Violation::TagWithoutFile, setup, &[RetagNeedsNoReceipt]);
}

#[test]
fn a36_retag_is_acknowledged_only_with_the_receipts_of_its_peers() {
    let setup = one_push("A36, acknowledgment", RETAG_AND_FILE_LOSS)
        .with_replication(2, 2)
        .with_initial_push();
    assert_finds(
        Violation::UnconfirmedRetag,
        setup,
        &[RetagSkipsConfirmation],
    );
}

#[test]
fn g3_receipts_expire() {
    let setup = one_push("G3", &[(Uploads, UNLIMITED)]);
    assert_finds(Violation::TooFewFiles, setup, &[ReceiptsNeverExpire]);
}

#[test]
fn g4_gc_respects_pins() {
    let setup = one_push("G4", &[(Uploads, UNLIMITED)]);
    assert_finds(Violation::TooFewFiles, setup, &[SweepIgnoresPins]);
}

/// The module documentation explains why these faults are harmless. If the model starts to detect
/// one of them, give it a test of its own above.
#[test]
fn faults_that_cause_no_violation() {
    let setups = [
        one_push("A4, receipts of a draining node", FILE_LOSS_AND_DRAIN)
            .with_bounds(2, 2)
            .without(&[DrainingCounts]),
        one_push(
            "A6, calm",
            &[
                (Uploads, 2),
                (Holds, 1),
                (Releases, 1),
                (Gone, 1),
                (FileLosses, 1),
                (Destroyed, 1),
            ],
        )
        .with_bounds(2, 1)
        .without(&[NoReleaseDelay]),
        one_push(
            "G6, pins at a start",
            &[(Uploads, 1), (Crashes, 1), (EntryLosses, UNLIMITED)],
        )
        .with_bounds(4, 1)
        .without(&[NoPinAtBoot]),
    ];
    for setup in setups {
        let report = search::run(&setup);
        assert!(
            report.found.is_none() && report.is_complete,
            "{}",
            setup.name
        );
    }
}

#[test]
fn g4_early_collection_respects_pins() {
    let setup = one_push(
        "G4, early",
        &[(Uploads, UNLIMITED), (EarlySweeps, UNLIMITED)],
    );
    assert_finds(Violation::TooFewFiles, setup, &[SweepIgnoresPins]);
}
