//! Derives from a set of faults alone what each region must still serve.

use super::faults::Fault;

/// The default `ack` policy, which the run does not change.
const ACK: usize = 2;

/// The least that a region must serve. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// The process is not running.
    Nothing,
    Liveness,
    /// Pulls of the newest images, which a region with a frozen blob volume streams from its peers.
    CurrentPulls,
    Pushes,
}

/// Returns whether region `i` is a witness, as the last of five is.
pub fn is_witness(i: usize) -> bool {
    i == 4
}

/// Returns the number of voters. In a cluster of four regions, the last is a remote learner.
pub fn voters(regions: usize) -> usize {
    if regions == 4 { 3 } else { regions }
}

fn is_running(faults: &[Fault], i: usize) -> bool {
    !faults.contains(&Fault::Killed(i)) && !faults.contains(&Fault::Paused(i))
}

/// Returns whether a connection that `from` dials to `to` works.
fn can_dial(faults: &[Fault], from: usize, to: usize) -> bool {
    let breaks_link = |fault: &Fault| match *fault {
        Fault::BrokenLink(a, b) | Fault::DroppedData(a, b) => {
            (a, b) == (from, to) || (a, b) == (to, from)
        }
        Fault::DroppedDials(a, b) => (a, b) == (from, to),
        Fault::Isolated(i) => i == from || i == to,
        _ => false,
    };
    is_running(faults, from) && is_running(faults, to) && !faults.iter().any(breaks_link)
}

/// Returns `from` and the regions that it can dial, directly or through relays.
fn reachable(faults: &[Fault], regions: usize, from: usize) -> Vec<usize> {
    let mut found = vec![from];
    while let Some(next) = (0..regions)
        .find(|to| !found.contains(to) && found.iter().any(|relay| can_dial(faults, *relay, *to)))
    {
        found.push(next);
    }
    found
}

/// Returns the service that each region must provide under `faults`.
pub fn expected_service(faults: &[Fault], regions: usize) -> Vec<Service> {
    let can_vote = |i: usize| !faults.contains(&Fault::FrozenDisks(i));
    let can_store =
        |i: usize| can_vote(i) && !is_witness(i) && !faults.contains(&Fault::FrozenBlobs(i));
    let service = |i: usize| {
        // Regions call each other, so a path must exist in both directions.
        let mut peers = reachable(faults, regions, i);
        peers.retain(|peer| reachable(faults, regions, *peer).contains(&i));
        peers.retain(|peer| *peer < voters(regions));
        let has_majority =
            peers.iter().filter(|peer| can_vote(**peer)).count() > voters(regions) / 2;
        let has_ack = peers.iter().filter(|peer| can_store(**peer)).count() >= ACK;
        if !is_running(faults, i) {
            Service::Nothing
        } else if is_witness(i) || !(can_vote(i) && has_majority && has_ack) {
            Service::Liveness
        } else if can_store(i) {
            Service::Pushes
        } else {
            Service::CurrentPulls
        }
    };
    (0..regions).map(service).collect()
}

#[test]
fn service_requires_a_disk_a_majority_and_ack_regions() {
    use Fault::*;
    use Service::*;
    let cases: &[(&[Fault], &[Service])] = &[
        (&[SlowLink(0, 1, 1)], &[Pushes; 3]),
        (&[BrokenLink(0, 2)], &[Pushes; 3]),
        (&[Isolated(2)], &[Pushes, Pushes, Liveness]),
        (
            &[BrokenLink(0, 2), DroppedData(2, 1)],
            &[Pushes, Pushes, Liveness],
        ),
        (
            &[BrokenLink(0, 2), Paused(1)],
            &[Liveness, Nothing, Liveness],
        ),
        (
            &[Killed(3), Isolated(0)],
            &[Liveness, Pushes, Pushes, Nothing],
        ),
        (
            &[FrozenBlobs(0), Killed(1)],
            &[Liveness, Nothing, Liveness, Liveness],
        ),
        // The remaining connections form a ring.
        (
            &[DroppedDials(0, 1), DroppedDials(1, 2), DroppedDials(2, 0)],
            &[Pushes; 3],
        ),
        (
            &[DroppedDials(0, 2), DroppedDials(1, 2)],
            &[Pushes, Pushes, Liveness],
        ),
        (&[FrozenBlobs(0)], &[CurrentPulls, Pushes, Pushes]),
        (&[FrozenBlobs(0), Killed(1)], &[Liveness, Nothing, Liveness]),
        // A region without disks still relays.
        (
            &[FrozenDisks(1), BrokenLink(0, 2)],
            &[Pushes, Liveness, Pushes],
        ),
        // The fifth region is a witness, which completes a majority but stores no replica.
        (
            &[Killed(0), Isolated(1)],
            &[Nothing, Liveness, Pushes, Pushes, Liveness],
        ),
        (
            &[Killed(0), Isolated(1), FrozenBlobs(2)],
            &[Nothing, Liveness, Liveness, Liveness, Liveness],
        ),
        (
            &[Killed(0), Isolated(1), FrozenDisks(2)],
            &[Nothing, Liveness, Liveness, Liveness, Liveness],
        ),
    ];
    for (faults, expected) in cases {
        assert_eq!(
            expected_service(faults, expected.len()),
            *expected,
            "{faults:?}"
        );
    }
}
