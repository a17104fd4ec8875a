//! The faults of a chaos run, and their seeded combinations.

use std::fmt;

use rand::RngExt;
use rand::rngs::StdRng;

/// The number of simultaneous faults in successive rounds.
const ROUND_SIZES: [usize; 5] = [3, 2, 3, 1, 2];

/// The rates of slow links, in bytes per second. The workload's large layers saturate the lower ones.
const SLOW_RATES: [u64; 3] = [250_000, 1_000_000, 5_000_000];

/// A fault of one region or one link. Regions are given by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    SlowLink(usize, usize, u64),
    BrokenLink(usize, usize),
    /// Connections that the first region dials to the second are black-holed.
    DroppedDials(usize, usize),
    /// Data from the first region to the second is dropped on all connections.
    DroppedData(usize, usize),
    Isolated(usize),
    FrozenBlobs(usize),
    FrozenDisks(usize),
    Killed(usize),
    Paused(usize),
}

impl Fault {
    fn random(rng: &mut StdRng, regions: usize) -> Fault {
        let a = rng.random_range(0..regions);
        let b = (a + rng.random_range(1..regions)) % regions;
        let (low, high) = (a.min(b), a.max(b));
        match rng.random_range(0..9) {
            0 => Fault::SlowLink(low, high, SLOW_RATES[rng.random_range(0..SLOW_RATES.len())]),
            1 => Fault::BrokenLink(low, high),
            2 => Fault::DroppedDials(a, b),
            3 => Fault::DroppedData(a, b),
            4 => Fault::Isolated(a),
            5 => Fault::FrozenBlobs(a),
            6 => Fault::FrozenDisks(a),
            7 => Fault::Killed(a),
            _ => Fault::Paused(a),
        }
    }

    pub fn kind(self) -> &'static str {
        match self {
            Fault::SlowLink(..) => "slow link",
            Fault::BrokenLink(..) => "broken link",
            Fault::DroppedDials(..) => "one-way loss of connections",
            Fault::DroppedData(..) => "one-way loss of data",
            Fault::Isolated(_) => "isolation",
            Fault::FrozenBlobs(_) => "frozen blob volume",
            Fault::FrozenDisks(_) => "all disks frozen",
            Fault::Killed(_) => "SIGKILL",
            Fault::Paused(_) => "SIGSTOP",
        }
    }

    /// Returns the region whose process or disks the fault affects.
    fn host(self) -> Option<usize> {
        match self {
            Fault::FrozenBlobs(i) | Fault::FrozenDisks(i) | Fault::Killed(i) | Fault::Paused(i) => {
                Some(i)
            }
            _ => None,
        }
    }

    /// Returns whether one of the two faults would repeat or undo the other.
    pub fn conflicts_with(self, other: Fault) -> bool {
        match (self, other) {
            (Fault::SlowLink(a, b, _), Fault::SlowLink(c, d, _)) => (a, b) == (c, d),
            _ => self == other || self.host().is_some() && self.host() == other.host(),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.kind())?;
        match *self {
            Fault::SlowLink(a, b, rate) => {
                write!(f, "r{}-r{} at {} kB/s", a + 1, b + 1, rate / 1000)
            }
            Fault::BrokenLink(a, b) => write!(f, "r{}-r{}", a + 1, b + 1),
            Fault::DroppedDials(a, b) | Fault::DroppedData(a, b) => {
                write!(f, "r{}->r{}", a + 1, b + 1)
            }
            Fault::Isolated(i)
            | Fault::FrozenBlobs(i)
            | Fault::FrozenDisks(i)
            | Fault::Killed(i)
            | Fault::Paused(i) => write!(f, "r{}", i + 1),
        }
    }
}

/// Returns `count` random faults, grouped into rounds of simultaneous faults.
pub fn schedule(rng: &mut StdRng, regions: usize, mut count: usize) -> Vec<Vec<Fault>> {
    let mut rounds = Vec::new();
    while count > 0 {
        let size = ROUND_SIZES[rounds.len() % ROUND_SIZES.len()].min(count);
        let mut round: Vec<Fault> = Vec::new();
        while round.len() < size {
            let fault = Fault::random(rng, regions);
            if !round.iter().any(|other| fault.conflicts_with(*other)) {
                round.push(fault);
            }
        }
        count -= size;
        rounds.push(round);
    }
    rounds
}
