//! Exhaustive searches which show that no invariant is violated when all rules are enabled.
//!
//! Two-node searches start empty. Most three-node searches start with a pushed manifest, and all
//! have tighter bounds. The full state space is too large, so each search combines the replica
//! lifecycle with one of evictions, releases, snapshots, restarts, removals, links and retags.
//!
//! `ROADSTEAD_ROUNDS` above 1 widens the two-node bounds, and adds wide three-node searches that
//! stop at a state limit.

use crate::search;
use crate::setup::Action::{self, *};
use crate::setup::{Setup, UNLIMITED};

/// The state limit of a wide three-node search, per round.
const STATES_PER_ROUND: usize = 100_000;

pub fn rounds() -> usize {
    let rounds = std::env::var("ROADSTEAD_ROUNDS").ok();
    rounds.and_then(|n| n.parse().ok()).unwrap_or(1)
}

fn is_long() -> bool {
    rounds() > 1
}

/// Applies the `(unapplied entries, pending proposals)` bounds for CI or for a long run.
fn bounded(setup: Setup, in_ci: (usize, usize), long: (usize, usize)) -> Setup {
    let (unapplied, proposals) = if is_long() { long } else { in_ci };
    setup.with_bounds(unapplied, proposals)
}

/// Adds one crash in long runs only, because restarts multiply the state space.
fn with_crashes_if_long(budgets: &[(Action, u8)]) -> Vec<(Action, u8)> {
    let mut budgets = budgets.to_vec();
    if is_long() {
        budgets.push((Crashes, 1));
    }
    budgets
}

fn assert_safe(setup: &Setup) -> search::Report {
    let report = search::run(setup);
    if let Some(found) = &report.found {
        panic!("{}: {:?}\n{}", setup.name, found.violation, found.trace);
    }
    report
}

fn assert_safe_exhaustively(setup: &Setup) {
    let report = assert_safe(setup);
    assert!(report.is_complete, "{} did not finish", setup.name);
}

fn assert_safe_up_to_limit(setup: Setup) {
    let max_states = STATES_PER_ROUND * rounds();
    assert_safe(&Setup {
        max_states,
        ..setup
    });
}

const CACHE: &[(Action, u8)] = &[
    (Uploads, UNLIMITED),
    (Fetches, UNLIMITED),
    (Evictions, UNLIMITED),
    (Holds, 1),
];

const RELEASE: &[(Action, u8)] = &[
    (Uploads, 2),
    (Fetches, UNLIMITED),
    (Holds, 1),
    (Releases, 1),
    (Gone, 1),
];

const SNAPSHOT: &[(Action, u8)] = &[
    (Uploads, 3),
    (Fetches, UNLIMITED),
    (Holds, 1),
    (Snapshots, UNLIMITED),
    (FileLosses, 1),
    (Destroyed, 1),
];

const REMOVAL: &[(Action, u8)] = &[
    (Uploads, 2),
    (Fetches, UNLIMITED),
    (Holds, 1),
    (Drains, 1),
    (FileLosses, 1),
    (Destroyed, 1),
];

const RESTART: &[(Action, u8)] = &[
    (Uploads, 2),
    (Fetches, UNLIMITED),
    (Evictions, UNLIMITED),
    (Holds, 1),
    (Crashes, 1),
    (Destroyed, 1),
    (DiskReverts, 1),
    (EntryLosses, 1),
];

const LINKS: &[(Action, u8)] = &[(Uploads, 1), (Heads, UNLIMITED), (Mounts, 1), (Drains, 1)];

#[test]
fn two_nodes_cache_eviction() {
    let setup = Setup::two_nodes("cache copies", CACHE);
    assert_safe_exhaustively(&bounded(setup, (2, 2), (3, 2)));
}

#[test]
fn two_nodes_replica_release() {
    let setup = Setup::two_nodes("releases", &with_crashes_if_long(RELEASE)).with_manifests(1);
    assert_safe_exhaustively(&setup.with_bounds(2, 2));
}

#[test]
fn two_nodes_snapshots_and_file_loss() {
    let setup = Setup::two_nodes("snapshots", SNAPSHOT).with_replication(2, 2);
    assert_safe_exhaustively(&bounded(setup, (2, 2), (3, 2)));
}

#[test]
fn two_nodes_drain_and_removal() {
    let setup = Setup::two_nodes("removal", &with_crashes_if_long(REMOVAL)).with_manifests(1);
    assert_safe_exhaustively(&setup.with_bounds(2, 2));
}

#[test]
fn two_nodes_restart_with_stale_or_empty_disk() {
    let setup = Setup::two_nodes("starts", RESTART).with_replication(2, 2);
    assert_safe_exhaustively(&bounded(setup, (2, 2), (3, 2)));
}

#[test]
fn two_nodes_keep_promises_to_clients() {
    let setup = Setup::two_nodes("links", LINKS).with_manifests(1);
    assert_safe_exhaustively(&bounded(setup.with_links_after_delete(), (3, 1), (4, 2)));
}

#[test]
fn two_nodes_retag_with_unreported_file_loss() {
    let budgets = [(Retags, 1), (Fetches, 1), (FileLosses, 1), (Destroyed, 1)];
    let setup = Setup::two_nodes("retags", &with_crashes_if_long(&budgets));
    let setup = setup.with_replication(2, 2).with_manifests(1);
    assert_safe_exhaustively(&setup.with_initial_push().with_bounds(2, 2));
}

/// Searches `narrow` exhaustively, starting with a pushed manifest. Long runs also search with
/// the `wide` budgets, up to the state limit.
fn three_nodes(narrow: Setup, wide: &[(Action, u8)]) {
    assert_safe_exhaustively(&narrow.clone().with_initial_push().with_bounds(2, 1));
    if is_long() {
        assert_safe_up_to_limit(Setup::three_nodes(narrow.name, wide).with_initial_push());
    }
}

#[test]
fn three_nodes_cache_eviction() {
    let narrow = [(Fetches, UNLIMITED), (Evictions, UNLIMITED), (Holds, 1)];
    let narrow = Setup::three_nodes("three nodes, cache copies", &narrow).with_manifests(2);
    three_nodes(narrow, CACHE);
}

#[test]
fn three_nodes_replica_release() {
    let narrow = [(Fetches, UNLIMITED), (Holds, 1), (Releases, 1), (Gone, 1)];
    let narrow = Setup::three_nodes("three nodes, releases", &narrow).with_manifests(1);
    three_nodes(narrow, RELEASE);
}

#[test]
fn three_nodes_snapshots_and_file_loss() {
    let narrow = [
        (Fetches, UNLIMITED),
        (Holds, 1),
        (Snapshots, UNLIMITED),
        (FileLosses, 1),
        (Destroyed, 1),
    ];
    let narrow = Setup::three_nodes("three nodes, snapshots", &narrow).with_manifests(1);
    three_nodes(narrow, SNAPSHOT);
}

#[test]
fn three_nodes_drain_and_removal() {
    let narrow = [
        (Fetches, UNLIMITED),
        (Holds, 1),
        (Drains, 1),
        (FileLosses, 1),
        (Destroyed, 1),
    ];
    let narrow = Setup::three_nodes("three nodes, removal", &narrow).with_manifests(1);
    three_nodes(narrow, REMOVAL);
}

#[test]
fn three_nodes_restart_with_stale_or_empty_disk() {
    let narrow = [
        (Fetches, UNLIMITED),
        (Evictions, UNLIMITED),
        (Crashes, 1),
        (Destroyed, 1),
        (DiskReverts, 1),
    ];
    let narrow = Setup::three_nodes("three nodes, starts", &narrow).with_manifests(1);
    three_nodes(narrow, RESTART);
}

#[test]
fn three_nodes_keep_promises_to_clients() {
    let links = Setup::three_nodes("three nodes, links", LINKS).with_replication(1, 1);
    let links = links.with_links_after_delete();
    assert_safe_exhaustively(&links.clone().with_manifests(1).with_bounds(2, 1));
    if is_long() {
        assert_safe_up_to_limit(links);
    }
}

#[test]
fn early_collection_loses_no_referenced_blob() {
    let budgets = [(Uploads, UNLIMITED), (EarlySweeps, UNLIMITED)];
    let setup = Setup::two_nodes("early collection", &budgets);
    assert_safe_exhaustively(&bounded(setup, (2, 1), (3, 2)));
    let budgets = [
        budgets[0],
        budgets[1],
        (Crashes, 1),
        (Snapshots, 1),
        (Holds, UNLIMITED),
    ];
    assert_safe_up_to_limit(Setup::two_nodes("early collection, faults", &budgets).with_links());
}
