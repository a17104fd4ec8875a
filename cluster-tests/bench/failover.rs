//! Benchmarks the pause of pushes after the leader crashes or is silently partitioned.
//!
//! `ROADSTEAD_ROUNDS` sets the number of failovers for each row.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use crate::harness::client::Image;
use crate::harness::rounds;
use crate::load::concurrently;
use crate::report::Row;
use crate::three_regions::{REGIONS, REPOSITORY, ThreeRegions, push_until_acknowledged};
use crate::{Testbed, median, pause};

/// Lets a region that has just returned renew its lease and connections.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Each fault comes this much later than the previous one, at another point between two heartbeats.
const PHASE_STEP: Duration = Duration::from_millis(130);

#[derive(Clone, Copy)]
enum Fault {
    Crash,
    Partition,
}

/// A Raft profile, a round trip in milliseconds, and the target for the pause in seconds.
type Distance = (&'static str, u64, f64);

const DISTANCES: [Distance; 2] = [("continental", 80, 3.0), ("global", 150, 3.3)];

/// Makes the leader fail while each survivor starts a push, and then repairs the cluster. Returns the
/// seconds from the fault to the first and to the second acknowledgment.
fn fail_over(
    bed: &Testbed,
    regions: &mut ThreeRegions,
    fault: Fault,
    image: &Image,
    round: usize,
) -> (f64, f64) {
    let (term, leader) = (regions.term(), regions.leader());
    let survivors = [1, 2].map(|offset| {
        let client = regions.cluster.client((leader + offset) % REGIONS);
        (client, format!("v{round}-{offset}"))
    });
    pause(SETTLE_TIME + PHASE_STEP * round as u32);
    let started = Instant::now();
    match fault {
        Fault::Crash => regions.cluster.kill(leader),
        Fault::Partition => regions.cluster.partition(leader),
    }
    let pushes = survivors.iter().map(|(client, tag)| async move {
        push_until_acknowledged(client, tag, image).await;
        started.elapsed().as_secs_f64()
    });
    let pauses = bed.run(join_all(pushes));
    match fault {
        Fault::Crash => regions.cluster.run(leader),
        Fault::Partition => regions.cluster.heal(),
    }
    regions.wait_until_recovered(image);
    assert!(regions.term() > term, "the fault caused no election");
    for (_, tag) in &survivors {
        regions.verify_manifest(REPOSITORY, tag, &image.manifest);
    }
    (pauses[0].min(pauses[1]), pauses[0].max(pauses[1]))
}

fn measure(bed: &Testbed, fault: Fault, (profile, ms, target): Distance) -> Row {
    let round_trip = Duration::from_millis(ms);
    let mut regions = ThreeRegions::start(bed, &bed.binary, profile, round_trip, round_trip);
    let image = Image::small("failover");
    regions.store(&image);
    let samples = (0..rounds(3)).map(|round| fail_over(bed, &mut regions, fault, &image, round));
    let (first, second): (Vec<f64>, Vec<f64>) = samples.unzip();
    let shortest = first.iter().copied().fold(f64::MAX, f64::min);
    let longest = first.iter().copied().fold(0.0, f64::max);
    let event = match fault {
        Fault::Crash => "crashes",
        Fault::Partition => "is partitioned",
    };
    let label = format!("Pause of pushes after the leader {event}, {ms} ms apart");
    Row::new(label, median(first), "s")
        .note(format!("between {shortest:.2} and {longest:.2} s"))
        .note(format!("the other survivor after {:.2} s", median(second)))
        .target_at_most(target)
}

/// Measures each fault at each distance. The clusters mostly wait for timers, so they run concurrently.
pub fn failover(bed: &Testbed) {
    let faults = [Fault::Crash, Fault::Partition].into_iter();
    let cases = faults.flat_map(|fault| DISTANCES.map(|distance| (fault, distance)));
    for row in concurrently(cases, |(fault, distance)| measure(bed, fault, distance)) {
        bed.report(row);
    }
}
