//! Measures regions in separate network namespaces at round-trip times of 80 and 150 ms.
//!
//! The tests measure how long pushes stall after a leader failure, a planned leader change and a
//! healed partition, and how much a second replica slows a push. They assert the limits in
//! `docs/reference/guarantees.md`.
//!
//! `.ci/run --full` runs one round at 80 ms. `just long distance` runs five at each distance.

mod load;
pub mod wan;

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use load::{Load, Measurements};
use serde_json::{Value, json};

use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::ADMIN_PASSWORD;
use crate::harness::is_long_run;
use crate::harness::rounds;
use crate::harness::wait::eventually;
use crate::regions::joining::machines::Machines;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of pushes that each region must acknowledge before and after a disruption.
const STEADY_PUSHES: usize = 12;

/// A round-trip time, its Raft profile, and the longest push stall allowed after a leader failure.
#[derive(Clone, Copy)]
struct Distance {
    round_trip: Duration,
    profile: &'static str,
    max_failover_stall: Duration,
}

const CONTINENT: Distance = Distance {
    round_trip: Duration::from_millis(80),
    profile: "continental",
    max_failover_stall: Duration::from_secs(5),
};
const GLOBE: Distance = Distance {
    round_trip: Duration::from_millis(150),
    profile: "global",
    max_failover_stall: Duration::from_secs(8),
};
const MAX_PLANNED_STALL: Duration = Duration::from_secs(2);
const MAX_HEAL_STALL: Duration = Duration::from_secs(1);

struct WanCluster {
    machines: Machines,
    /// The command line of each region, for restarts.
    commands: Vec<Vec<String>>,
}

impl WanCluster {
    async fn start(distance: Distance) -> WanCluster {
        let env = [
            ("ROADSTEAD_TEST__PREFER_AFTER", "500"),
            // Background replication would compete for the measured link.
            ("ROADSTEAD_TEST__REPAIR", "off"),
        ];
        let mut machines = Machines::with_latency(3, &env, distance.round_trip, distance.profile);
        let mut commands = vec![machines.bootstrap()];
        machines.wait_voters(0, 1).await;
        for i in 1..3 {
            let command = machines.join_command(0, i);
            machines.start(i, &command);
            machines.wait_voters(0, i + 1).await;
            commands.push(command);
        }
        let cluster = WanCluster { machines, commands };
        cluster.wait_healthy().await;
        cluster
    }

    fn client(&self, i: usize) -> Client {
        Client::new(&self.machines.registry(i)).logged_in("admin", ADMIN_PASSWORD)
    }

    fn load(&self, regions: &[usize]) -> Load {
        let clients: Vec<_> = regions.iter().map(|i| (*i, self.client(*i))).collect();
        Load::start(&clients)
    }

    async fn wait_healthy(&self) {
        for i in 0..3 {
            let what = format!("r{} is healthy", i + 1);
            eventually(&what, TIMEOUT, || async {
                let status = self.machines.status(i).await?;
                let health = self.client(i).get("/healthz?for=pushes").await.ok()?;
                (is_healthy(&status) && health.status() == 200).then_some(())
            })
            .await;
        }
    }

    async fn leader(&self, candidates: &[usize]) -> usize {
        eventually("one of the regions leads", TIMEOUT, || async {
            for i in candidates {
                let status = self.machines.status(*i).await;
                let leader = status.and_then(|s| Some(s["leader"].as_str()?.to_owned()));
                let at = leader.and_then(|name| name.strip_prefix('r')?.parse::<usize>().ok());
                if let Some(at) = at.filter(|at| candidates.contains(&(at - 1))) {
                    return Some(at - 1);
                }
            }
            None
        })
        .await
    }

    async fn prefer(&self, region: usize) {
        let body = json!({ "region": format!("r{}", region + 1) });
        let call = self.client(region);
        let call = call.request(reqwest::Method::PUT, "/api/v1/preferred-leader");
        let response = call.json(&body).send().await.unwrap();
        assert_eq!(response.status(), 200, "{:?}", response.text().await);
    }

    async fn membership(&self, region: usize, call: &str) {
        let path = format!("/api/v1/regions/r{}/{call}", region + 1);
        let call = self.client(0).request(reqwest::Method::POST, &path);
        let response = call.json(&json!({})).send().await.unwrap();
        let status = response.status();
        assert!(status.is_success(), "{status}: {:?}", response.text().await);
    }

    async fn prefer_none(&self) {
        let call = self.client(0);
        let call = call.request(reqwest::Method::DELETE, "/api/v1/preferred-leader");
        assert_eq!(call.send().await.unwrap().status(), 200);
    }

    async fn wait_for_progress(&self, load: &Load, since: Instant) {
        eventually("pushes make progress", TIMEOUT, || async {
            load.has_progressed(since, STEADY_PUSHES).then_some(())
        })
        .await;
    }
}

/// Returns whether the cluster is healthy, ignoring replica counts because repair is off.
fn is_healthy(status: &Value) -> bool {
    let is_up = |region: &Value| region["state"] == "up" && region["lag"].as_u64() < Some(20);
    let regions = status["regions"].as_array();
    status["leader"].is_string()
        && status["writable"] == true
        && regions.is_some_and(|regions| regions.iter().all(is_up))
}

fn others(region: usize) -> [usize; 2] {
    [(region + 1) % 3, (region + 2) % 3]
}

/// The measurements of one kind of disruption over all rounds.
struct StallStats {
    label: String,
    limit: Duration,
    durations: Vec<Duration>,
    pushes: usize,
    failed: Vec<String>,
}

impl StallStats {
    fn new(label: &str, distance: Distance, limit: Duration) -> StallStats {
        StallStats {
            label: format!("{} ms, {label}", distance.round_trip.as_millis()),
            limit,
            durations: Vec::new(),
            pushes: 0,
            failed: Vec::new(),
        }
    }

    fn add(&mut self, durations: Duration, measured: Measurements) {
        self.durations.push(durations);
        self.pushes += measured.pushes;
        self.failed.extend(measured.failed);
    }

    fn print(&self) {
        let mut sorted = self.durations.clone();
        sorted.sort();
        let (min, max) = (sorted[0], sorted[sorted.len() - 1]);
        println!(
            "distance: {}: min {:.2} s, median {:.2} s, max {:.2} s of {} (limit {:.1} s); {} pushes, {} failed",
            self.label,
            min.as_secs_f64(),
            sorted[sorted.len() / 2].as_secs_f64(),
            max.as_secs_f64(),
            sorted.len(),
            self.limit.as_secs_f64(),
            self.pushes,
            self.failed.len(),
        );
    }

    fn check(&self) {
        assert_eq!(self.failed, Vec::<String>::new(), "{}", self.label);
        let longest = self.durations.iter().max();
        assert!(
            longest <= Some(&self.limit),
            "{}: {:?}",
            self.label,
            self.durations
        );
    }
}

/// Applies every disruption once per round, and asserts the stall limits.
async fn check_stall_limits(distance: Distance) {
    let mut cluster = WanCluster::start(distance).await;
    let mut killed = StallStats::new(
        "the leader is killed, until pushes go on",
        distance,
        distance.max_failover_stall,
    );
    let mut partitioned = StallStats::new(
        "the leader is cut off, until pushes go on",
        distance,
        distance.max_failover_stall,
    );
    let mut stopped = StallStats::new(
        "the leader is stopped, longest gap",
        distance,
        MAX_PLANNED_STALL,
    );
    let mut moved = StallStats::new("leadership moves, longest gap", distance, MAX_PLANNED_STALL);
    let mut drained = StallStats::new(
        "the leader drains, longest gap",
        distance,
        MAX_PLANNED_STALL,
    );
    let mut healed = StallStats::new("a region is back, longest gap", distance, MAX_HEAL_STALL);
    for _ in 0..rounds(1) {
        let leader = cluster.leader(&[0, 1, 2]).await;
        let load = cluster.load(&others(leader));
        cluster.wait_for_progress(&load, Instant::now()).await;
        let lost = Instant::now();
        cluster.machines.kill(leader);
        cluster.wait_for_progress(&load, lost).await;
        let measured = load.finish(lost).await;
        killed.add(measured.resumed - lost, measured);
        cluster.machines.start(leader, &cluster.commands[leader]);
        cluster.wait_healthy().await;

        let leader = cluster.leader(&[0, 1, 2]).await;
        let load = cluster.load(&others(leader));
        cluster.wait_for_progress(&load, Instant::now()).await;
        let lost = Instant::now();
        cluster.machines.partition(leader);
        cluster.wait_for_progress(&load, lost).await;
        let measured = load.finish(lost).await;
        partitioned.add(measured.resumed - lost, measured);
        // The old leader is still partitioned and falls behind.
        let load = cluster.load(&others(leader));
        cluster.wait_for_progress(&load, Instant::now()).await;
        let back = Instant::now();
        cluster.machines.heal();
        cluster.wait_healthy().await;
        cluster.wait_for_progress(&load, Instant::now()).await;
        let measured = load.finish(back).await;
        healed.add(measured.gap, measured);

        let leader = cluster.leader(&[0, 1, 2]).await;
        let follower = others(leader)[0];
        let load = cluster.load(&others(follower));
        cluster.machines.partition(follower);
        // Pushes wait once for a partitioned region, for as long as it may count as up to date.
        for _ in 0..2 {
            cluster.wait_for_progress(&load, Instant::now()).await;
        }
        let back = Instant::now();
        cluster.machines.heal();
        cluster.wait_healthy().await;
        cluster.wait_for_progress(&load, Instant::now()).await;
        let measured = load.finish(back).await;
        healed.add(measured.gap, measured);

        let leader = cluster.leader(&[0, 1, 2]).await;
        let load = cluster.load(&others(leader));
        cluster.wait_for_progress(&load, Instant::now()).await;
        let gone = Instant::now();
        cluster.machines.stop(leader);
        cluster.wait_for_progress(&load, Instant::now()).await;
        let measured = load.finish(gone).await;
        stopped.add(measured.gap, measured);
        cluster.machines.start(leader, &cluster.commands[leader]);
        cluster.wait_healthy().await;

        let leader = cluster.leader(&[0, 1, 2]).await;
        let to = others(leader)[1];
        let load = cluster.load(&[0, 1, 2]);
        cluster.wait_for_progress(&load, Instant::now()).await;
        let requested_at = Instant::now();
        cluster.prefer(to).await;
        eventually("the preferred region leads", TIMEOUT, || async {
            (cluster.leader(&[0, 1, 2]).await == to).then_some(())
        })
        .await;
        cluster.wait_for_progress(&load, Instant::now()).await;
        let measured = load.finish(requested_at).await;
        moved.add(measured.gap, measured);
        cluster.prefer_none().await;

        let load = cluster.load(&others(to));
        cluster.wait_for_progress(&load, Instant::now()).await;
        let requested_at = Instant::now();
        cluster.membership(to, "drain").await;
        eventually("another region leads", TIMEOUT, || async {
            (cluster.leader(&[0, 1, 2]).await != to).then_some(())
        })
        .await;
        cluster.wait_for_progress(&load, Instant::now()).await;
        let measured = load.finish(requested_at).await;
        drained.add(measured.gap, measured);
        cluster.membership(to, "resume").await;
        cluster.wait_healthy().await;
    }
    let all = [&killed, &partitioned, &stopped, &moved, &drained, &healed];
    all.iter().for_each(|stats| stats.print());
    all.iter().for_each(|stats| stats.check());
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_changes_meet_limits_at_80_ms() {
    check_stall_limits(CONTINENT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_changes_meet_limits_at_150_ms() {
    if is_long_run() {
        check_stall_limits(GLOBE).await;
    }
}

/// The client's upload rate in bytes per second, equal to that of the links between regions.
const UPLOAD_RATE: usize = 16 << 20;
const CHUNK_SIZE: usize = 64 << 10;

/// Pushes an image at [`UPLOAD_RATE`] and returns the elapsed time.
async fn push_rate_limited(client: &Client, repository: &str, image: &Image) -> Duration {
    let started = Instant::now();
    for (digest, bytes) in &image.blobs {
        let path = format!("/v2/{repository}/blobs/uploads/");
        let opened = client
            .request(reqwest::Method::POST, &path)
            .send()
            .await
            .unwrap();
        let location = opened.headers()["location"].to_str().unwrap().to_owned();
        let chunks: Vec<_> = (0..bytes.len())
            .step_by(CHUNK_SIZE)
            .map(|at| bytes.slice(at..bytes.len().min(at + CHUNK_SIZE)))
            .collect();
        let sent_from = tokio::time::Instant::now();
        let paced =
            futures_util::stream::iter(chunks)
                .enumerate()
                .then(move |(n, chunk)| async move {
                    let due = Duration::from_secs_f64((n * CHUNK_SIZE) as f64 / UPLOAD_RATE as f64);
                    tokio::time::sleep_until(sent_from + due).await;
                    Ok::<_, std::io::Error>(chunk)
                });
        let put = client
            .request(reqwest::Method::PUT, &location)
            .query(&[("digest", digest.to_string())])
            .header("content-length", bytes.len())
            .body(reqwest::Body::wrap_stream(paced));
        assert_eq!(put.send().await.unwrap().status(), 201);
    }
    let put = client.put_manifest(repository, "v1", image.manifest.clone());
    assert_eq!(put.await.unwrap().status(), 201);
    started.elapsed()
}

/// Asserts that a push with `ack=2` takes at most 1.1 times as long as with `ack=1`, plus two round
/// trips.
async fn check_second_replica_overhead(distance: Distance, layer: usize, runs: usize) {
    let cluster = WanCluster::start(distance).await;
    let client = cluster.client(0);
    for (prefix, ack) in [("once", 1), ("twice", 2)] {
        let call = client.request(reqwest::Method::PUT, &format!("/api/v1/policies/{prefix}"));
        let set = call.json(&json!({ "ack": ack })).send().await.unwrap();
        assert_eq!(set.status(), 200);
    }
    // Warm up the connections between regions so that their TCP windows have grown.
    for warm in 0..3 {
        let layers = vec![random_bytes(1000 + warm, 16 << 20)];
        let image = Image::new(&format!("warm {warm}"), layers);
        push_rate_limited(&client, "twice/warm", &image).await;
    }
    let mut durations = [Vec::new(), Vec::new()];
    for run in 0..runs {
        for (at, prefix) in ["once", "twice"].into_iter().enumerate() {
            let seed = (run * 2 + at) as u64;
            let image = Image::new(&format!("copy {seed}"), vec![random_bytes(seed, layer)]);
            durations[at].push(push_rate_limited(&client, &format!("{prefix}/app"), &image).await);
        }
    }
    durations.iter_mut().for_each(|durations| durations.sort());
    // Compare the fastest runs, because other load on the machine only adds time.
    let [once, twice] = durations.map(|durations| durations[0]);
    let limit = once.mul_f64(1.1) + distance.round_trip * 2;
    println!(
        "distance: {} ms, push of {} MiB at {} MiB/s, fastest of {runs}: ack=1 {:.2} s, ack=2 {:.2} s (limit {:.2} s)",
        distance.round_trip.as_millis(),
        layer >> 20,
        UPLOAD_RATE >> 20,
        once.as_secs_f64(),
        twice.as_secs_f64(),
        limit.as_secs_f64(),
    );
    assert!(twice <= limit, "{twice:?} is more than {limit:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn second_replica_overhead_is_small_at_80_ms() {
    for layer in [1 << 20, 32 << 20] {
        check_second_replica_overhead(CONTINENT, layer, rounds(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_replica_overhead_is_small_at_150_ms() {
    if is_long_run() {
        for layer in [1 << 20, 32 << 20] {
            check_second_replica_overhead(GLOBE, layer, rounds(5)).await;
        }
    }
}
