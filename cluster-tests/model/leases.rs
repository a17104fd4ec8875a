//! A separate model of full and partial read leases, and of the misses that they prove (A9, A19).
//!
//! It has a leader, one follower and a log of committed pushes. Any grant may be partial, so the
//! result does not depend on how the leader measures distances. Clocks do not drift. A read that
//! asks the leader is always correct, and is therefore not a step.
//!
//! Invariant: the follower never reports a miss for a push that a client or a webhook was told about.

use std::collections::{HashSet, VecDeque};

const LEASE_TICKS: u8 = 2;
const MAX_PUSHES: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Push {
    /// Whether it has a tag or subject.
    is_tagged: bool,
    /// Whether its client or a webhook has been told about it.
    is_announced: bool,
}

/// The remaining ticks of a full and of a partial lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Leases {
    full: u8,
    partial: u8,
}

impl Leases {
    fn tick(&mut self) {
        self.full = self.full.saturating_sub(1);
        self.partial = self.partial.saturating_sub(1);
    }

    fn extend(&mut self, is_partial: bool, ticks: u8) {
        let lease = if is_partial {
            &mut self.partial
        } else {
            &mut self.full
        };
        *lease = ticks.max(*lease);
    }

    fn has_any(self) -> bool {
        self.full > 0 || self.partial > 0
    }
}

/// A grant on its way to the follower.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Grant {
    /// The number of pushes that the follower must apply first.
    index: usize,
    is_partial: bool,
    ticks: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct World {
    log: [Option<Push>; MAX_PUSHES],
    /// The leader's record of its grants, by their index.
    granted: [Leases; MAX_PUSHES + 1],
    in_flight: Option<Grant>,
    /// The number of pushes that the follower has applied.
    applied: usize,
    held: Leases,
    /// Whether the follower runs a release that knows only full leases.
    is_earlier_release: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Tick,
    Commit {
        is_tagged: bool,
    },
    Apply,
    Grant {
        is_partial: bool,
    },
    ReceiveGrant,
    /// The client of the push at this position gets its response.
    Acknowledge(usize),
    SendWebhook(usize),
    /// Another node becomes the leader, without the record of the grants.
    ChangeLeader,
}

/// The rule that a search disables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DisabledRule {
    Nothing,
    /// A tagged push waits for partial leases.
    TaggedWait,
    /// An untagged push waits for full leases.
    UntaggedWait,
    /// A webhook waits for all leases.
    WebhookWait,
    /// A new leader assumes that the follower has a full lease.
    InheritedCoverage,
    /// An earlier release gets no partial lease.
    Negotiation,
    /// Only a full lease proves that a digest is missing.
    DigestMiss,
}

/// Returns every possible step from `world`, with the resulting state.
fn next(world: &World, disabled: DisabledRule) -> Vec<(Step, World)> {
    let mut successors = Vec::new();
    let mut add = |step, change: &dyn Fn(&mut World)| {
        let mut successor = *world;
        change(&mut successor);
        successors.push((step, successor));
    };
    add(Step::Tick, &|successor| {
        successor.held.tick();
        successor.granted.iter_mut().for_each(Leases::tick);
        if let Some(grant) = &mut successor.in_flight {
            grant.ticks = grant.ticks.saturating_sub(1);
        }
    });
    add(Step::ChangeLeader, &|successor| {
        successor.granted = Default::default();
        let is_partial = disabled == DisabledRule::InheritedCoverage;
        successor.granted[0].extend(is_partial, LEASE_TICKS);
    });
    let committed = world.log.iter().flatten().count();
    if committed < MAX_PUSHES {
        for is_tagged in [false, true] {
            add(Step::Commit { is_tagged }, &|successor| {
                successor.log[committed] = Some(Push {
                    is_tagged,
                    is_announced: false,
                });
            });
        }
    }
    if world.applied < committed {
        add(Step::Apply, &|successor| successor.applied += 1);
    }
    for is_partial in [false, true] {
        if is_partial && world.is_earlier_release && disabled != DisabledRule::Negotiation {
            continue;
        }
        // The follower has given up on any earlier request.
        add(Step::Grant { is_partial }, &|successor| {
            successor.granted[committed].extend(is_partial, LEASE_TICKS);
            successor.in_flight = Some(Grant {
                index: committed,
                is_partial,
                ticks: LEASE_TICKS,
            });
        });
    }
    if let Some(grant) = world.in_flight.filter(|grant| world.applied >= grant.index) {
        add(Step::ReceiveGrant, &|successor| {
            let is_partial = grant.is_partial && !world.is_earlier_release;
            successor.held.extend(is_partial, grant.ticks);
            successor.in_flight = None;
        });
    }
    for (position, push) in world.log.iter().flatten().enumerate() {
        // The grants under which the follower may lack this push.
        let blocking: &[Leases] = if world.applied > position {
            &[]
        } else {
            &world.granted[..=position]
        };
        let has_any_lease = blocking.iter().copied().any(Leases::has_any);
        let has_full_lease = blocking.iter().any(|leases| leases.full > 0);
        let must_wait = if push.is_tagged && disabled != DisabledRule::TaggedWait {
            has_any_lease
        } else {
            has_full_lease && disabled != DisabledRule::UntaggedWait
        };
        let announce = |successor: &mut World| {
            successor.log[position] = Some(Push {
                is_announced: true,
                ..*push
            });
        };
        if !must_wait {
            add(Step::Acknowledge(position), &announce);
        }
        if !has_any_lease || disabled == DisabledRule::WebhookWait {
            add(Step::SendWebhook(position), &announce);
        }
    }
    successors
}

/// Returns whether the follower would report an announced push as missing, without asking the leader.
fn is_broken(world: &World, disabled: DisabledRule) -> bool {
    let proves_tag_miss = world.held.has_any();
    let proves_digest_miss =
        world.held.full > 0 || proves_tag_miss && disabled == DisabledRule::DigestMiss;
    let mut unapplied = world.log[world.applied..].iter().flatten();
    unapplied
        .any(|push| push.is_announced && (proves_digest_miss || push.is_tagged && proves_tag_miss))
}

/// Returns the shortest path to a state that `is_goal` accepts, if any, and the number of states visited.
fn search(disabled: DisabledRule, is_goal: impl Fn(&World) -> bool) -> (Option<Vec<Step>>, usize) {
    let first = [false, true].map(|is_earlier_release| World {
        is_earlier_release,
        ..World::default()
    });
    let mut seen = HashSet::from(first);
    let mut queue = VecDeque::from(first.map(|world| (world, Vec::new())));
    while let Some((world, steps)) = queue.pop_front() {
        if is_goal(&world) {
            return (Some(steps), seen.len());
        }
        for (step, successor) in next(&world, disabled) {
            if seen.insert(successor) {
                let mut steps = steps.clone();
                steps.push(step);
                queue.push_back((successor, steps));
            }
        }
    }
    (None, seen.len())
}

#[test]
fn a9_a_lease_never_proves_a_wrong_miss() {
    let disabled = DisabledRule::Nothing;
    let (found, worlds) = search(disabled, |world| is_broken(world, disabled));
    println!("read leases: {worlds} states, exhaustive");
    assert_eq!(found, None);
}

#[test]
fn a9_an_untagged_push_can_skip_a_fresh_follower() {
    let is_skipped = |world: &World| {
        world.held.has_any()
            && world.applied == 0
            && world.log[0].is_some_and(|push| push.is_announced)
    };
    assert!(search(DisabledRule::Nothing, is_skipped).0.is_some());
}

#[test]
fn a9_every_rule_is_necessary() {
    use DisabledRule::{
        DigestMiss, InheritedCoverage, Negotiation, TaggedWait, UntaggedWait, WebhookWait,
    };
    for rule in [
        TaggedWait,
        UntaggedWait,
        WebhookWait,
        InheritedCoverage,
        Negotiation,
        DigestMiss,
    ] {
        let (found, _) = search(rule, |world| is_broken(world, rule));
        println!("without {rule:?}: {found:?}");
        assert!(found.is_some(), "disabling {rule:?} caused no violation");
    }
}
