//! Long random walks with all rules enabled. They go deeper than the exhaustive searches, and
//! combine actions that those searches keep apart.
//!
//! Each walk enables a random subset of the actions. With all of them enabled, one action can mask
//! a bug in another: for example, a HEAD request renews a link and so keeps the blob alive. With
//! subsets, walks also find most injected faults, though more slowly than the search.

use crate::exhaustive::rounds;
use crate::search;
use crate::setup::Action::{self, *};
use crate::setup::{Setup, UNLIMITED};

/// The number of walks in CI. `just long model` multiplies it by `ROADSTEAD_ROUNDS`.
const WALKS: usize = 1_500;
const STEPS: usize = 120;

const OPTIONAL_ACTIONS: &[(Action, u8)] = &[
    (Fetches, UNLIMITED),
    (Evictions, UNLIMITED),
    (Holds, UNLIMITED),
    (Releases, UNLIMITED),
    (Snapshots, UNLIMITED),
    (Crashes, 4),
    (EntryLosses, 2),
    (Gone, 2),
    (Drains, 1),
    (Retags, 1),
    (Heads, UNLIMITED),
    (Mounts, UNLIMITED),
    (Destroyed, 1),
    (FileLosses, 1),
    (DiskReverts, 1),
];

fn any_setup(rng: &mut fastrand::Rng) -> Setup {
    let mut budgets = vec![(Uploads, UNLIMITED)];
    budgets.extend(OPTIONAL_ACTIONS.iter().filter(|_| rng.bool()));
    let (ack, copies) = [(1, 1), (1, 2), (2, 2)][rng.usize(..3)];
    let setup = Setup {
        nodes: rng.usize(2..=3),
        links: rng.bool(),
        links_after_delete: rng.bool(),
        begins_pushed: rng.bool(),
        convergence_interval: 8,
        ..Setup::three_nodes("walks", &budgets)
    };
    let (unapplied, proposals) = (rng.usize(1..=5), rng.usize(1..=4));
    setup
        .with_replication(ack, copies)
        .with_manifests(6)
        .with_bounds(unapplied, proposals)
}

#[test]
fn random_walks_find_no_violation() {
    let seed = std::env::var("ROADSTEAD_SEED").ok();
    let seed = seed.and_then(|n| n.parse().ok());
    let seed = seed.unwrap_or_else(|| if rounds() > 1 { fastrand::u64(..) } else { 1 });
    println!("walks: ROADSTEAD_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let walks = WALKS * rounds();
    for _ in 0..walks {
        let setup = any_setup(&mut rng);
        if let Some(found) = search::walk(&setup, STEPS, |count| rng.usize(..count)) {
            panic!("{:?}\n{}", found.violation, found.trace);
        }
    }
    println!("walks: {walks} of {STEPS} steps; no violation");
}
