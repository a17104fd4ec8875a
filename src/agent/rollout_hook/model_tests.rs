//! A seeded model of three regions under a GitOps tool. The hooks use the real rules, and the nodes
//! the real verifier. Kubernetes, the network and the order of the hook's calls are simulated.

use crate::agent::rollout_hook::rule::{self, Cluster, History, Release, TurnSeconds, Workload};
use crate::api::admin::sample_status;
use crate::api::types::{Maintenance, ObjectStorage, Region, State, StoreOperation, StoreState};
use crate::model::rollout::{self, Endpoint, NodeReport, Phase, Turn, Verifier};
use crate::model::rollout_checks::{Check, Outcome};

const NAMES: [&str; 3] = ["r1", "r2", "r3"];
const STEP: u64 = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Flaw {
    #[default]
    None,
    Crash,
    Bucket,
    Route,
    Partition,
    /// Separates the regions only once all have it, so no turn fails.
    LatePartition,
    Rejected,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Commit {
    pods: u64,
    network: u64,
    flaw: Flaw,
}

#[derive(Default)]
struct Site {
    applied: Commit,
    previous: Commit,
    /// The network revision that the kubelet has delivered, and when it delivers the next.
    mounted: (u64, u64),
    restarts_until: u64,
    evicted_until: u64,
    is_unfinished: bool,
    last_up: u64,
    last_write: u64,
    node: Verifier,
    /// The commit and start of the running hook, and the end of its drain.
    hook: Option<(Commit, u64, Option<u64>)>,
    history: Option<History>,
    retry_at: u64,
    /// Until when the other regions cannot connect, because a load balancer registers the new Pod.
    registers_until: u64,
}

#[derive(Default)]
struct World {
    now: u64,
    log_time: u64,
    head: Commit,
    sites: [Site; 3],
    /// The region, revision and expiry of the turn.
    turn: Option<(usize, String, u64)>,
    /// Pod templates before this one have expired bucket credentials.
    valid_from: u64,
    is_late: bool,
    /// How long a load balancer needs to register a new Pod.
    registration_seconds: u64,
    exempts_reverts: bool,
    slots_used: u32,
    regions: Vec<Region>,
}

impl World {
    fn is_up(&self, i: usize) -> bool {
        let site = &self.sites[i];
        site.applied.flaw != Flaw::Crash && self.now >= site.restarts_until.max(site.evicted_until)
    }

    fn reaches(&self, i: usize, j: usize) -> bool {
        let is_cut = |k: usize| match self.sites[k].applied.flaw {
            _ if self.now < self.sites[k].registers_until => true,
            Flaw::LatePartition => self.is_late,
            flaw => flaw == Flaw::Partition,
        };
        self.is_up(i) && self.is_up(j) && (i == j || !is_cut(i) && !is_cut(j))
    }

    fn has_quorum(&self, i: usize) -> bool {
        (0..3).filter(|j| self.reaches(i, *j)).count() >= 2
    }

    fn has_bucket(&self, i: usize) -> bool {
        let applied = self.sites[i].applied;
        applied.flaw != Flaw::Bucket && applied.pods >= self.valid_from
    }

    fn report(&self, i: usize) -> Option<NodeReport> {
        let site = &self.sites[i];
        self.is_up(i).then(|| {
            site.node
                .report(NAMES[i], self.now - site.last_write, self.now)
        })
    }

    fn cluster(&self, i: usize) -> Cluster {
        let mut regions = self.regions.clone();
        for (j, region) in regions.iter_mut().enumerate() {
            region.nodes[0].state = if self.reaches(i, j) {
                State::Up
            } else {
                State::Unreachable
            };
            let state = if self.has_bucket(j) {
                StoreState::Ok
            } else {
                StoreState::Failing
            };
            let it = || StoreOperation {
                state,
                last_error: None,
                last_error_ms: None,
            };
            region.object_storage = Some(ObjectStorage {
                read: it(),
                write: it(),
                delete: it(),
                ownership_conflict: None,
            });
        }
        let reachable = (0..3).filter(|j| self.reaches(i, *j));
        Cluster {
            has_leader: self.has_quorum(i),
            arbiter_holder: None,
            regions,
            rollouts: reachable.map(|j| self.report(j).unwrap().rollout).collect(),
            maintenance: self.turn.as_ref().map(|(j, revision, _)| Maintenance {
                region: NAMES[*j].into(),
                id: rollout::turn_id(NAMES[*j], revision),
                what: "maintenance".into(),
                peer_region: None,
                bytes_per_second: None,
                by: String::new(),
                seconds_left: 0,
            }),
        }
    }

    fn run_node(&mut self, i: usize) {
        let (now, is_up, has_quorum, has_bucket) = (
            self.now,
            self.is_up(i),
            self.has_quorum(i),
            self.has_bucket(i),
        );
        let site = &mut self.sites[i];
        if !is_up || now >= site.mounted.1 {
            site.mounted.0 = site.applied.network;
        }
        if !is_up {
            site.node = Verifier::new(std::mem::take(&mut site.node.baseline));
            return;
        }
        (site.last_up, site.is_unfinished) = (now, false);
        let turn = self
            .turn
            .clone()
            .filter(|turn| turn.0 == i)
            .map(|(_, revision, until_ms)| Turn { revision, until_ms });
        site.node.see_turn(turn.clone(), now);
        site.node.see_revision(
            &format!("{}-{}", site.applied.pods, site.mounted.0),
            None,
            now,
        );
        let checks = [
            (Check::Quorum, has_quorum),
            (Check::Blobs, has_bucket),
            (Check::Url, site.applied.flaw != Flaw::Route),
        ];
        let results = checks.map(|(check, passes)| match check {
            _ if passes => (check, Outcome::Passed),
            Check::Quorum => (check, Outcome::Pending(String::new())),
            _ => (check, Outcome::Failed(String::new())),
        });
        site.node.see_health(results.into(), turn.is_some(), now);
        if has_quorum {
            site.last_write = now;
            self.turn.take_if(|_| site.node.has_finished_turn());
        }
    }

    /// Advances the hook, and returns whether it succeeded once it ends.
    fn run_hook(&mut self, i: usize) -> Option<bool> {
        let (site, now) = (&self.sites[i], self.now);
        let (commit, started_at, drains_until) = site.hook?;
        if let Some(until) = drains_until {
            if now < until {
                return None;
            }
            let is_held = self.is_up(i) && self.turn.as_ref().is_some_and(|turn| turn.0 == i);
            if is_held && rule::obstacle(NAMES[i], &self.cluster(i)).is_none() {
                return Some(true);
            }
            self.sites[i].hook = Some((commit, started_at, None));
            return None;
        }
        if now > started_at + 215 {
            return Some(false);
        }
        let release = Release {
            region: NAMES[i].into(),
            pods: commit.pods.to_string(),
            network: commit.network.to_string(),
            ..Release::default()
        };
        let workload = Workload {
            pods: site.applied.pods.to_string(),
            network: site.applied.network.to_string(),
            is_unfinished: site.is_unfinished,
            down_seconds: (!self.is_up(i)).then_some(now - site.last_up),
            ..Workload::default()
        };
        let nodes = Vec::from_iter(self.report(i));
        // The rules do not know the previous release, so the model injects that fault.
        let is_revert = commit == site.previous && self.exempts_reverts;
        let is_exempt = rule::exemption(&release, Some(&workload), &nodes).is_some();
        if is_revert || is_exempt && !self.cluster(i).is_one_of_several_failed(NAMES[i]) {
            return Some(true);
        }
        let own = nodes.first()?;
        if rule::has_lost_writes(&nodes) {
            let serves = |j: usize| {
                self.sites[j].applied.flaw != Flaw::Route
                    && self.report(j).is_some_and(|it| it.lets_others_proceed())
            };
            let may_start = (0..3).all(|j| j == i || serves(j))
                && rule::seconds_until_slot(NAMES[i], own, now) == 0;
            self.slots_used += u32::from(may_start);
            return may_start.then_some(true);
        }
        let cluster = self.cluster(i);
        if rule::refusal(&release, &cluster, &nodes).is_some() {
            return Some(false);
        }
        let restarts = commit.pods != site.applied.pods;
        let history = self.sites[i]
            .history
            .get_or_insert_with(|| History::new(started_at));
        history.see(&cluster);
        let is_outdated = history.newer_change(NAMES[i], &cluster).is_some();
        if rule::obstacle(NAMES[i], &cluster).is_none() && self.has_quorum(i) {
            if is_outdated {
                return Some(false);
            }
            let TurnSeconds { wait, length } = rule::turn_seconds(restarts, &nodes);
            self.turn = Some((i, release.revision(), self.log_time + length));
            self.sites[i].hook = Some((commit, started_at, Some(now + wait)));
        }
        None
    }

    fn step(&mut self, rng: &mut fastrand::Rng) {
        self.now += STEP;
        self.log_time += STEP * u64::from((0..3).any(|i| self.has_quorum(i)));
        self.turn.take_if(|turn| turn.2 <= self.log_time);
        (0..3).for_each(|i| self.run_node(i));
        for i in 0..3 {
            let (now, result) = (self.now, self.run_hook(i));
            let site = &mut self.sites[i];
            if let Some(is_success) = result {
                let (commit, ..) = site.hook.take().unwrap();
                site.retry_at = now + rng.u64(10..120);
                if is_success && commit.flaw != Flaw::Rejected {
                    if commit.pods != site.applied.pods {
                        (site.restarts_until, site.is_unfinished) = (now + rng.u64(10..60), true);
                        site.registers_until = site.restarts_until + self.registration_seconds;
                    }
                    (site.previous, site.applied, site.mounted.1) =
                        (site.applied, commit, now + rng.u64(..90));
                }
            } else if site.hook.is_none() && site.applied != self.head && now >= site.retry_at {
                (site.hook, site.history) = (Some((self.head, now, None)), None);
            }
        }
    }

    /// Counts the regions that a rollout has taken out of service.
    fn stopped(&self) -> usize {
        let is_stopped = |site: &&Site| {
            self.now < site.restarts_until
                || matches!(site.applied.flaw, Flaw::Crash | Flaw::Bucket | Flaw::Route)
        };
        self.sites.iter().filter(is_stopped).count()
    }
}

fn simulate(seed: u64, exempts_reverts: bool) -> u32 {
    let (mut rng, mut world) = (fastrand::Rng::with_seed(seed), World::default());
    world.exempts_reverts = exempts_reverts;
    world.regions = sample_status().regions;
    for site in &mut world.sites {
        site.node.baseline.regions = NAMES
            .map(|name| (name.to_owned(), Endpoint::Unknown))
            .into();
    }
    (0..20).for_each(|_| world.step(&mut rng));
    let mut history = vec![world.head];
    let check = |world: &World, history: &[Commit]| {
        let applied = world.sites.each_ref().map(|site| site.applied);
        assert!(
            world.stopped() <= 1,
            "seed {seed} stops two regions at {} s: {applied:?} after {history:?}",
            world.now
        );
    };
    for n in 1..=6 {
        let good = *history.iter().rfind(|it| it.flaw == Flaw::None).unwrap();
        let flaws = [
            Flaw::None,
            Flaw::Crash,
            Flaw::Bucket,
            Flaw::Partition,
            Flaw::Rejected,
        ];
        world.head = match rng.u8(..8) {
            0 | 1 => history[history.len().saturating_sub(2)],
            2 => Commit {
                network: n,
                flaw: Flaw::Route,
                ..good
            },
            3 => Commit { network: n, ..good },
            _ => Commit {
                pods: n,
                flaw: rng.choice(flaws).unwrap(),
                ..good
            },
        };
        history.push(world.head);
        for _ in 0..rng.u32(1..300) {
            let site = &mut world.sites[rng.usize(..3)];
            match rng.u8(..100) {
                0 => site.evicted_until = world.now + rng.u64(10..90),
                1 => site.hook = None,
                _ => {}
            }
            world.step(&mut rng);
            check(&world, &history);
        }
    }
    let mut complete = |world: &mut World, pods, flaw| {
        world.head = Commit {
            pods,
            network: 0,
            flaw,
        };
        let deadline = world.now + 3600;
        while !(0..3).all(|i| {
            let site = &world.sites[i];
            site.applied == world.head
                && !site.is_unfinished
                && site.node.is_accepted()
                && world.turn.is_none()
        }) {
            assert!(
                world.now < deadline,
                "seed {seed}: commit {pods} is stuck after {history:?}"
            );
            world.step(&mut rng);
            check(world, &history);
        }
    };
    complete(&mut world, 10, Flaw::None);
    complete(&mut world, 11, Flaw::LatePartition);
    (world.is_late, world.valid_from) = if seed.is_multiple_of(2) {
        (true, 0)
    } else {
        (false, 12)
    };
    complete(&mut world, 12, Flaw::None);
    world.slots_used
}

#[test]
fn rollouts_stop_at_most_one_region_and_good_commits_complete() {
    let rounds = std::env::var("ROADSTEAD_ROUNDS").map_or(100, |it| it.parse().unwrap());
    assert!(
        (0..rounds).map(|seed| simulate(seed, false)).sum::<u32>() > 0,
        "no run needed the fixed order"
    );
}

#[test]
#[should_panic = "stops two regions"]
fn a_revert_without_a_turn_stops_two_regions() {
    for seed in 0..100 {
        simulate(seed, true);
    }
}

#[test]
fn two_failed_regions_are_repaired_in_turn() {
    let (mut rng, mut world) = (fastrand::Rng::with_seed(1), World::default());
    world.regions = sample_status().regions;
    (0..20).for_each(|_| world.step(&mut rng));
    world.head = Commit {
        pods: 1,
        network: 0,
        flaw: Flaw::Route,
    };
    (world.sites[0].applied, world.sites[1].applied) = (world.head, world.head);
    (0..20).for_each(|_| world.step(&mut rng));
    world.head = Commit::default();
    for _ in 0..200 {
        world.step(&mut rng);
        assert!((0..3).any(|i| world.has_quorum(i)));
    }
    assert!(
        world
            .sites
            .iter()
            .all(|it| it.applied == world.head && it.node.is_accepted())
    );
}

/// Returns three regions that have accepted their first commit.
fn settled(rng: &mut fastrand::Rng) -> World {
    let mut world = World {
        regions: sample_status().regions,
        ..World::default()
    };
    (0..20).for_each(|_| world.step(rng));
    world
}

#[test]
fn a_load_balancer_that_needs_minutes_fails_no_rollout() {
    let rng = &mut fastrand::Rng::with_seed(1);
    let mut world = settled(rng);
    (world.head.pods, world.registration_seconds) = (1, 420);
    for _ in 0..600 {
        world.step(rng);
        assert!((0..3).any(|i| world.has_quorum(i)), "at {} s", world.now);
        let mut reports = (0..3).filter_map(|i| world.report(i));
        assert!(reports.all(|it| it.rollout.phase != Phase::Failed));
    }
    assert!(
        world
            .sites
            .iter()
            .all(|it| it.applied == world.head && it.node.is_accepted())
    );
}

#[test]
fn a_correction_reaches_a_slow_region_and_stops_the_hooks_that_wait_for_it() {
    for seed in 0..20 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let mut world = settled(rng);
        let (good, bad) = (
            world.head,
            Commit {
                pods: 1,
                network: 0,
                flaw: Flaw::Partition,
            },
        );
        world.head = bad;
        (0..60).for_each(|_| world.step(rng));
        assert!(world.turn.is_none(), "the turn has lapsed");
        assert!(world.report(0).unwrap().rollout.is_slow);
        (world.sites[1].hook, world.sites[1].history) = (Some((bad, world.now, None)), None);
        (world.head, world.sites[0].retry_at) = (good, 0);
        (0..2).for_each(|_| world.step(rng));
        assert_eq!(world.sites[0].applied, good);
        for _ in 0..100 {
            world.step(rng);
            assert!(
                world.sites.iter().all(|it| it.applied == good),
                "seed {seed}"
            );
        }
    }
}
