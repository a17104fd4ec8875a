//! Counts the round trips of writes between distant regions. The simulated clock advances only
//! through the latency of links and through timers, so the counts do not depend on the machine.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use roadstead::consensus::Metadata;
use roadstead::model::proto::state::v1::command::Body;
use roadstead::util::budget::Budget;
use tokio::time::{Instant, sleep};

use super::traffic::put_manifest;
use super::world::{Failure, POLL_INTERVAL, World};

pub const TEST: &str = "writes_take_no_extra_round_trips";
/// That of `Layout::Distant`.
const ROUND_TRIP: Duration = Duration::from_millis(150);
/// The simulated time for all nodes to become voters, obtain leases and measure their links.
const SETTLING_TIME: Duration = Duration::from_secs(20);
const WRITES_PER_WRITER: u64 = 10;
/// The number of round trips by which a write may differ from a lone write.
const TOLERANCE: f64 = 0.3;

/// Starts after `delay`, and makes one write right after another. Returns the longest duration.
async fn write_in_sequence(metadata: &Metadata, tag: String, delay: Duration) -> Duration {
    sleep(delay).await;
    let mut longest = Duration::ZERO;
    for version in 1..=WRITES_PER_WRITER {
        let body = Body::PutManifest(put_manifest(&tag, version, Vec::new(), Vec::new()));
        let started_at = Instant::now();
        metadata.commit(body, Budget::default()).await.unwrap();
        longest = longest.max(started_at.elapsed());
    }
    longest
}

/// Returns the round trips of the slowest write of `writers` that start within one round trip.
async fn count_round_trips(metadata: Metadata, node: &'static str, writers: u32) -> f64 {
    let write = |writer: u32| {
        let tag = format!("{node}-{writers}-{writer}");
        write_in_sequence(&metadata, tag, ROUND_TRIP * writer / writers)
    };
    let writes = join_all((0..writers).map(write));
    let longest = writes.await.into_iter().max().unwrap();
    longest.div_duration_f64(ROUND_TRIP)
}

/// Checks that consecutive and overlapping writes take one round trip at the leader, and two at a
/// follower. Returns a summary.
pub async fn run_scenario(world: Arc<World>) -> Result<String, Failure> {
    while world.job_queues.lock().unwrap().len() < world.layout.nodes().len() {
        sleep(POLL_INTERVAL).await;
    }
    sleep(SETTLING_TIME).await;
    let leader = world.leader().await;
    let follower = world.others(leader)[0];
    let mut counts = Vec::new();
    for (node, lone) in [(leader, 1.0), (follower, 2.0)] {
        for writers in [1, 2, 3, 20] {
            let job = move |metadata: Metadata| count_round_trips(metadata, node, writers);
            let count: f64 = world.run_on(node, job).await.ok_or("a write failed")?;
            assert!(
                (lone - TOLERANCE..=lone + TOLERANCE).contains(&count),
                "with {writers} writer(s), a write at {node} took {count} round trips, not {lone}"
            );
            counts.push(format!("{count:.2}"));
        }
    }
    Ok(format!("round trips {}", counts.join(" ")))
}
