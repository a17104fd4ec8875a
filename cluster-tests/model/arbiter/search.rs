//! A breadth-first search of every state within the bounds of a setup.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher};

use super::raft::initial_world;
use super::setup::Setup;
use super::state::{Change, NODES, Phase, Role, Step, Successors, Violation, World};
use super::{old_copy, protocol, raft};

/// A fast hash. The search stores only hashes, and a collision would skip a state. With a million
/// states, the chance of that is less than one in ten million.
#[derive(Default)]
struct Fingerprint(u64);

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            let input = self.0.wrapping_add(0x2545_f491_4f6c_dd1d) ^ u64::from_le_bytes(word);
            let product = u128::from(input) * 0x9e37_79b9_7f4a_7c15;
            self.0 = product as u64 ^ (product >> 64) as u64;
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Returns a violation and a shortest sequence of steps to it, or else the number of states.
fn explore(setup: &Setup) -> Result<usize, (Violation, Vec<Step>)> {
    let hasher = BuildHasherDefault::<Fingerprint>::default();
    let mut seen = HashSet::with_hasher(hasher.clone());
    // For each state after the first, the number of its predecessor and the step from there.
    let mut origins: Vec<(usize, Step)> = Vec::new();
    let mut queue = VecDeque::from([(0, initial_world())]);
    let mut found = Vec::new();
    while let Some((number, world)) = queue.pop_front() {
        let mut next = Successors {
            world: &world,
            found: &mut found,
        };
        raft::add_steps(setup, &mut next);
        protocol::add_steps(setup, &mut next);
        old_copy::add_steps(setup, &mut next);
        for (step, mut successor) in found.drain(..) {
            normalize(setup, &mut successor);
            if !seen.insert(hasher.hash_one(successor)) {
                continue;
            }
            origins.push((number, step));
            if let Some(violation) = checked_violation(setup, &successor) {
                return Err((violation, steps_to_last(&origins)));
            }
            queue.push_back((origins.len(), successor));
        }
    }
    Ok(origins.len())
}

/// Clears details that cannot affect any later step, so that equivalent states are merged.
fn normalize(setup: &Setup, world: &mut World) {
    for id in 0..NODES {
        let node = &mut world.nodes[id];
        if setup.restore.is_none() {
            node.is_vote_committed = false;
            if let Role::Leader { matched } = &mut node.role {
                let committed = node.log.common_len(world.committed);
                *matched = matched.map(|len| if len > committed { len } else { 0 });
            }
        }
        let is_outdated = |change: Change| {
            change.tenure.leader != node.vote && !matches!(change.phase, Phase::Reading { .. })
        };
        if node.change.is_some_and(is_outdated) {
            world.abandon_change(setup, id);
        }
    }
}

fn checked_violation(setup: &Setup, world: &World) -> Option<Violation> {
    let is_checked =
        |found: &Violation| *found == Violation::LostEntry || !world.checks_only_survival(setup);
    world.find_violation().filter(is_checked)
}

fn steps_to_last(origins: &[(usize, Step)]) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut number = origins.len();
    while number > 0 {
        let (predecessor, step) = origins[number - 1];
        steps.push(step);
        number = predecessor;
    }
    steps.reverse();
    steps
}

#[track_caller]
pub fn assert_safe(setup: Setup) {
    match explore(&setup) {
        Ok(states) => println!("no violation in {states} states"),
        Err((violation, steps)) => panic!("{violation:?} after {steps:?}"),
    }
}

/// Replaces a search that would take too long with one of fewer terms and one of fewer entries.
#[track_caller]
pub fn assert_safe_in_slices(setup: Setup) {
    let max_term = setup.max_term - 1;
    assert_safe(Setup { max_term, ..setup });
    let max_entries = setup.max_entries - 1;
    assert_safe(Setup {
        max_entries,
        ..setup
    });
}

/// Asserts that `expected` is the violation with the shortest sequence of steps.
#[track_caller]
pub fn assert_finds(expected: Violation, setup: Setup) {
    let (violation, steps) = explore(&setup).expect_err("the search must find a violation");
    println!("{violation:?} after {steps:?}");
    assert_eq!(violation, expected);
}
