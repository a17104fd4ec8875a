//! Generates pushes at a fixed rate, and records when each manifest is acknowledged.
//!
//! Pushes do not wait for each other. Otherwise they would synchronize, and every measured gap
//! would include the duration of a whole push.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::harness::client::{Client, Image};

/// The interval between the starts of two pushes to a region. Three unoptimized nodes must keep up
/// on two cores, or the gaps measure their backlog.
const PUSH_INTERVAL: Duration = Duration::from_millis(200);
/// The per-region limit, large enough for all pushes that start during the longest election.
const MAX_IN_FLIGHT: usize = 64;

#[derive(Default)]
struct PushLog {
    /// Region and time of each acknowledged manifest.
    acknowledged: Vec<(usize, Instant)>,
    failed: Vec<String>,
}

pub struct Load {
    log: Arc<Mutex<PushLog>>,
    regions: Vec<usize>,
    stop: CancellationToken,
    clients: JoinSet<()>,
}

/// The clients' measurements over a period.
pub struct Measurements {
    /// The end of the longest gap between two acknowledgments in one region.
    pub resumed: Instant,
    /// The length of that gap.
    pub gap: Duration,
    pub pushes: usize,
    pub failed: Vec<String>,
}

async fn generate_pushes(
    region: usize,
    client: Client,
    log: Arc<Mutex<PushLog>>,
    stop: CancellationToken,
) {
    let mut in_flight = JoinSet::new();
    let mut ticks = tokio::time::interval(PUSH_INTERVAL);
    while !stop.is_cancelled() {
        ticks.tick().await;
        while in_flight.try_join_next().is_some() {}
        if in_flight.len() >= MAX_IN_FLIGHT {
            in_flight.join_next().await;
        }
        in_flight.spawn(push(region, client.clone(), log.clone()));
    }
    while in_flight.join_next().await.is_some() {}
}

async fn push(region: usize, client: Client, log: Arc<Mutex<PushLog>>) {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let id = NEXT.fetch_add(1, Ordering::Relaxed);
    let image = Image::small(&format!("distance {id}"));
    let pushed = client.push("far/away", &format!("c{id}"), &image).await;
    let mut log = log.lock().unwrap();
    match pushed {
        Ok(status) if status == 201 => log.acknowledged.push((region, Instant::now())),
        Ok(status) => log.failed.push(format!("r{}: {status}", region + 1)),
        Err(error) => log.failed.push(format!("r{}: {error:?}", region + 1)),
    }
}

impl Load {
    pub fn start(regions: &[(usize, Client)]) -> Load {
        let (log, stop) = (Arc::<Mutex<PushLog>>::default(), CancellationToken::new());
        let mut clients = JoinSet::new();
        for (region, client) in regions {
            let (region, client) = (*region, client.clone());
            clients.spawn(generate_pushes(region, client, log.clone(), stop.clone()));
        }
        Load {
            log,
            regions: regions.iter().map(|(region, _)| *region).collect(),
            stop,
            clients,
        }
    }

    /// Returns whether every region has acknowledged at least `pushes` pushes after `since`.
    pub fn has_progressed(&self, since: Instant, pushes: usize) -> bool {
        let log = self.log.lock().unwrap();
        self.regions.iter().all(|region| {
            let later = log
                .acknowledged
                .iter()
                .filter(|(push_region, when)| push_region == region && *when > since);
            later.count() >= pushes
        })
    }

    /// Stops the clients and returns the measurements for the period after `since`.
    pub async fn finish(mut self, since: Instant) -> Measurements {
        let until = Instant::now();
        self.stop.cancel();
        while self.clients.join_next().await.is_some() {}
        let mut log = self.log.lock().unwrap();
        let mut longest = (Duration::ZERO, since);
        let mut pushes = 0;
        for region in &self.regions {
            let mut last = since;
            let acknowledged = log.acknowledged.iter();
            let in_region =
                acknowledged.filter(|(push_region, when)| push_region == region && *when > since);
            for (_, when) in in_region.filter(|(_, when)| *when <= until) {
                longest = longest.max((*when - last, *when));
                last = *when;
                pushes += 1;
            }
            longest = longest.max((until - last, until));
        }
        Measurements {
            resumed: longest.1,
            gap: longest.0,
            pushes,
            failed: std::mem::take(&mut log.failed),
        }
    }
}
