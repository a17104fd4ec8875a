//! Counts the elections while the leader is alive but its heartbeats are late: on overloaded CPUs, and
//! over links that lose packets or stall. The regions have the `global` profile.
//!
//! `ROADSTEAD_ROUNDS` repeats each fault, which makes the counts less random.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, setpriority_process};

use crate::harness::client::{Client, Image};
use crate::harness::rounds;
use crate::load::concurrently;
use crate::report::Row;
use crate::three_regions::{REGIONS, REPOSITORY, ROUND_TRIP, ThreeRegions, try_push};
use crate::{Testbed, pause, seconds};

const FAULT_DURATION: Duration = Duration::from_secs(24);
const PUSH_INTERVAL: Duration = Duration::from_secs(1);
/// The load rises in steps, so that it passes through the range in which two releases may differ.
const BUSY_THREADS_PER_CORE: [usize; 4] = [1, 2, 4, 8];
const MAX_NICE: i32 = 19;
const PACKET_LOSS: f64 = 0.3;
/// With the interval between two heartbeats, this is just below the time for which a node withholds its vote.
const SHORT_STALL: Duration = Duration::from_millis(1500);
const LONG_STALL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
enum Fault {
    OverloadedCpus,
    PacketLoss,
    LeaderStalls(Duration),
    FollowerStalls(Duration),
}

impl Fault {
    fn description(self) -> String {
        let stalls = |stall: Duration, node: &str| {
            format!("stalls of {} s on the links of {node}", stall.as_secs_f64())
        };
        match self {
            Fault::OverloadedCpus => "overloaded CPUs".to_owned(),
            Fault::PacketLoss => format!("{:.0}% packet loss", PACKET_LOSS * 100.0),
            Fault::LeaderStalls(stall) => stalls(stall, "the leader"),
            Fault::FollowerStalls(stall) => stalls(stall, "a follower"),
        }
    }

    /// Applies the fault for [`FAULT_DURATION`].
    fn apply(self, regions: &ThreeRegions) {
        match self {
            Fault::OverloadedCpus => overload_cpus(regions),
            Fault::PacketLoss => {
                regions.cluster.links.lose_packets(PACKET_LOSS);
                pause(FAULT_DURATION);
                regions.cluster.links.lose_packets(0.0);
            }
            Fault::LeaderStalls(stall) => stall_repeatedly(regions, stall, 0),
            Fault::FollowerStalls(stall) => stall_repeatedly(regions, stall, 1),
        }
    }
}

/// Gives every thread of a process the lowest priority. New threads inherit it.
fn lower_priority(pid: u32) {
    for entry in std::fs::read_dir(format!("/proc/{pid}/task")).expect("list the threads") {
        let name = entry.expect("a directory entry").file_name();
        let id: i32 = name.to_string_lossy().parse().expect("a thread ID");
        let result = setpriority_process(Pid::from_raw(id), MAX_NICE);
        // The thread may have ended.
        assert!(matches!(result, Ok(()) | Err(Errno::SRCH)), "{result:?}");
    }
}

fn overload_cpus(regions: &ThreeRegions) {
    // At the same priority, the scheduler would run the mostly idle nodes ahead of the busy threads.
    for region in 0..REGIONS {
        lower_priority(regions.cluster.pid(region));
    }
    let cores = std::thread::available_parallelism().expect("count the cores");
    for threads in BUSY_THREADS_PER_CORE {
        let end = Instant::now() + FAULT_DURATION / BUSY_THREADS_PER_CORE.len() as u32;
        concurrently(0..threads * cores.get(), |_| {
            while Instant::now() < end {
                std::hint::spin_loop();
            }
        });
    }
}

/// Stalls, for half of the time, the links of the region that comes `offset` after the current leader.
fn stall_repeatedly(regions: &ThreeRegions, stall: Duration, offset: usize) {
    let cycle = stall * 2;
    for _ in 0..FAULT_DURATION.as_millis() / cycle.as_millis() {
        let node = regions
            .cluster
            .peer_ip((regions.leader() + offset) % REGIONS);
        regions.cluster.links.stall(node, stall);
        pause(cycle);
    }
}

struct Push {
    tag: String,
    is_acknowledged: bool,
    seconds: f64,
}

/// Pushes to the regions in turn, until the sender of `ended` is dropped.
fn keep_pushing(
    bed: &Testbed,
    clients: &[Client],
    image: &Image,
    ended: Receiver<()>,
) -> Vec<Push> {
    let mut pushes = Vec::new();
    while ended.recv_timeout(PUSH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let client = &clients[pushes.len() % clients.len()];
        let tag = format!("during-{}", pushes.len());
        let started = Instant::now();
        let is_acknowledged = bed.run(try_push(client, &tag, image));
        pushes.push(Push {
            tag,
            is_acknowledged,
            seconds: started.elapsed().as_secs_f64(),
        });
    }
    pushes
}

/// Returns the number of terms that began during a fault, and a note that shows its effect on pushes.
fn count_elections(bed: &Testbed, regions: &ThreeRegions, fault: Fault) -> (f64, String) {
    let image = Image::small("elections");
    regions.store(&image);
    let clients = Vec::from_iter((0..REGIONS).map(|region| regions.cluster.client(region)));
    let term = regions.term();
    let (running, ended) = mpsc::channel();
    let (elapsed, mut pushes) = std::thread::scope(|scope| {
        let pushes = scope.spawn(|| keep_pushing(bed, &clients, &image, ended));
        let elapsed = seconds(|| (0..rounds(1)).for_each(|_| fault.apply(regions)));
        drop(running);
        (elapsed, pushes.join().expect("no panic in the client"))
    });
    regions.wait_until_recovered(&image);
    let elections = regions.term() - term;
    let attempts = pushes.len();
    let slowest = pushes.iter().map(|push| push.seconds).fold(0.0, f64::max);
    pushes.retain(|push| push.is_acknowledged);
    for push in &pushes {
        regions.verify_manifest(REPOSITORY, &push.tag, &image.manifest);
    }
    let note = format!(
        "{} of {attempts} pushes succeeded in {elapsed:.0} s (slowest {slowest:.1} s)",
        pushes.len()
    );
    (elections as f64, note)
}

fn measure(bed: &Testbed, fault: Fault) -> Row {
    let label = format!("Elections with {}", fault.description());
    let row = bed.beside_previous(&label, "elections", |binary| {
        let regions = ThreeRegions::start(bed, &binary, "global", ROUND_TRIP, ROUND_TRIP);
        count_elections(bed, &regions, fault)
    });
    // The failover target requires an election within this time, and a stall looks like a partition.
    let needs_election = matches!(fault, Fault::LeaderStalls(stall) if stall >= LONG_STALL);
    match row.baselines.first().copied() {
        Some((_, previous)) if !needs_election => row.target_at_most(previous),
        _ => row,
    }
}

pub fn overloaded_cpus(bed: &Testbed) {
    bed.report(measure(bed, Fault::OverloadedCpus));
}

/// Measures each fault of the links. The clusters are mostly idle, so they run concurrently.
pub fn bad_links(bed: &Testbed) {
    let faults = [
        Fault::PacketLoss,
        Fault::LeaderStalls(SHORT_STALL),
        Fault::FollowerStalls(LONG_STALL),
        Fault::LeaderStalls(LONG_STALL),
    ];
    for row in concurrently(faults, |fault| measure(bed, fault)) {
        bed.report(row);
    }
}
