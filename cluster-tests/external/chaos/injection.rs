//! Applies faults to a cluster, repairs them, and waits for the cluster to recover.

use std::time::{Duration, Instant};

use reqwest::StatusCode;

use super::faults::Fault;
use super::report::Report;
use super::requests::send;
use crate::harness::cluster::Cluster;
use crate::harness::freeze::Frozen;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The faults that are in effect.
pub struct Injected<'a> {
    faults: &'a [Fault],
    frozen: Vec<Frozen>,
}

impl<'a> Injected<'a> {
    pub fn new(cluster: &mut Cluster, faults: &'a [Fault]) -> Injected<'a> {
        let mut frozen = Vec::new();
        for fault in faults {
            match *fault {
                Fault::SlowLink(a, b, rate) => cluster.slow_link(a, b, rate),
                Fault::BrokenLink(a, b) => cluster.break_link(a, b),
                Fault::DroppedDials(from, to) => cluster.break_link_one_way(from, to),
                Fault::DroppedData(from, to) => cluster.drop_data(from, to),
                Fault::Isolated(i) => cluster.partition(i),
                Fault::FrozenBlobs(i) => frozen.push(cluster.freeze_blobs(i)),
                Fault::FrozenDisks(i) => frozen.push(cluster.freeze_all(i)),
                Fault::Killed(i) => cluster.kill(i),
                Fault::Paused(i) => cluster.pause(i),
            }
        }
        Injected { faults, frozen }
    }

    pub fn repair(self, cluster: &mut Cluster) {
        drop(self.frozen);
        cluster.heal();
        for fault in self.faults {
            match *fault {
                Fault::Killed(i) => cluster.run(i),
                Fault::Paused(i) => cluster.resume(i),
                _ => {}
            }
        }
    }
}

/// Waits until every region is fresh and accepts pushes. If that fails, reports a violation and
/// restarts all nodes, so that the run can continue.
pub async fn wait_for_recovery(cluster: &mut Cluster, report: &Report) {
    let (started, mut poll) = (Instant::now(), tokio::time::interval(POLL_INTERVAL));
    loop {
        poll.tick().await;
        for i in 0..cluster.len() {
            if let Some(status) = cluster.try_wait(i) {
                report.violation(format!("{} exited by itself: {status}", cluster.name(i)));
                cluster.run(i);
            }
        }
        match check_health(cluster).await {
            Ok(()) => return report.measure("recovery after a round", started.elapsed()),
            Err(error) if started.elapsed() > RECOVERY_TIMEOUT => {
                report.violation(format!("no recovery within {RECOVERY_TIMEOUT:?}: {error}"));
                break;
            }
            Err(_) => {}
        }
    }
    for i in 0..cluster.len() {
        cluster.kill(i);
        cluster.run(i);
    }
    cluster.wait_ready(RECOVERY_TIMEOUT).await;
}

async fn check_health(cluster: &Cluster) -> Result<(), String> {
    for i in 0..cluster.data_regions() {
        let client = cluster.client(i);
        for path in ["/healthz?for=pushes", "/healthz?for=fresh"] {
            let reply = send(client.get(path))
                .await
                .and_then(|reply| reply.require(StatusCode::OK));
            reply.map_err(|error| format!("{path} in {}: {error}", cluster.name(i)))?;
        }
    }
    Ok(())
}
