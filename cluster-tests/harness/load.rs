//! Generates a steady load of pushes and pulls through the regions that are in service, like a load
//! balancer, and records which operations were acknowledged and which failed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use super::client::{Client, Image};
use super::cluster::Cluster;
use super::layouts::Layout;
use super::tools::Tool;
use super::wait::eventually;

const REPOSITORY: &str = "load/app";
const PUSHERS: usize = 2;
const PULLERS: usize = 3;
const PAUSE: Duration = Duration::from_millis(200);

/// Pauses between two operations of a background client, so that it leaves CPU time to other tests.
/// A long run applies the full load.
pub async fn pace() {
    if !super::is_long_run() {
        tokio::time::sleep(PAUSE).await;
    }
}

/// A running load. It sends no requests until a region is put into service.
pub struct Load {
    inner: Arc<Inner>,
    workers: JoinSet<()>,
}

#[derive(Default)]
struct Inner {
    in_service: Mutex<BTreeMap<usize, Region>>,
    stop: AtomicBool,
    next_tag: AtomicUsize,
    acknowledged: Mutex<Vec<(String, Image)>>,
    pulls: AtomicUsize,
    external_operations: AtomicUsize,
    slowest_push: Mutex<Duration>,
    failed: Mutex<Vec<String>>,
}

struct Region {
    client: Client,
    registry: String,
    /// Cloned for each operation in flight, so the reference count shows when the region is idle.
    in_flight: Arc<()>,
}

/// The results of a finished load.
#[derive(Default)]
pub struct LoadReport {
    pub pushes: usize,
    pub pulls: usize,
    /// The number of successful pushes and pulls by external clients.
    pub external_operations: usize,
    pub slowest_push: Duration,
    pub failed: Vec<String>,
    pub images: Vec<(String, Image)>,
}

impl Load {
    pub fn start(seed: u64) -> Load {
        Load::start_with(seed, !super::is_long_run())
    }

    /// Starts a load that pauses between operations if `is_paced` is set.
    pub fn start_with(seed: u64, is_paced: bool) -> Load {
        let inner = Arc::new(Inner::default());
        let mut workers = JoinSet::new();
        for n in 0..PUSHERS + PULLERS {
            let (inner, seed) = (inner.clone(), seed.wrapping_add(n as u64));
            workers.spawn(async move {
                let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
                while !inner.stop.load(Ordering::Relaxed) {
                    if is_paced {
                        tokio::time::sleep(PAUSE).await;
                    }
                    let choice = rng.random::<u64>();
                    if n < PUSHERS {
                        inner.push(choice).await
                    } else {
                        inner.pull(choice).await
                    }
                }
            });
        }
        Load { inner, workers }
    }

    /// Adds an external client that repeatedly pushes `image` under a new tag and pulls it back.
    pub fn add_external_client(&mut self, tool: impl Tool + Send + Sync + 'static, image: Layout) {
        let (inner, tool) = (self.inner.clone(), Arc::new((tool, image)));
        self.workers.spawn(async move {
            for n in 0u64.. {
                if inner.stop.load(Ordering::Relaxed) {
                    return;
                }
                pace().await;
                inner.round_trip(&tool, n).await;
            }
        });
    }

    /// Starts sending requests to `region`.
    pub fn put_in_service(&self, cluster: &Cluster, region: usize) {
        self.send_to(region, cluster.client(region), cluster.registry(region));
    }

    /// Like [`Self::put_in_service`], for a region at the address `registry`.
    pub fn send_to(&self, region: usize, client: Client, registry: String) {
        let in_flight = Arc::new(());
        let mut regions = self.inner.in_service.lock().expect("no panic while held");
        let region_in_service = Region {
            client,
            registry,
            in_flight,
        };
        regions.insert(region, region_in_service);
    }

    /// Stops sending requests to `region` and waits for those in flight to finish.
    pub async fn take_out_of_service(&self, region: usize) {
        let taken = self
            .inner
            .in_service
            .lock()
            .expect("no panic while held")
            .remove(&region);
        let Some(taken) = taken else { return };
        eventually(
            "the region's requests have finished",
            Duration::from_secs(60),
            || async { (Arc::strong_count(&taken.in_flight) == 1).then_some(()) },
        )
        .await;
    }

    /// Waits until `count` more pushes are acknowledged.
    pub async fn wait_for_pushes(&self, count: usize) {
        let before = self
            .inner
            .acknowledged
            .lock()
            .expect("no panic while held")
            .len();
        eventually("more pushes succeed", Duration::from_secs(60), || async {
            (self
                .inner
                .acknowledged
                .lock()
                .expect("no panic while held")
                .len()
                >= before + count)
                .then_some(())
        })
        .await;
    }

    /// Returns a report with only the images that have been acknowledged so far.
    pub fn acknowledged(&self) -> LoadReport {
        let images = self.inner.acknowledged.lock();
        LoadReport {
            images: images.expect("no panic while held").clone(),
            ..LoadReport::default()
        }
    }

    pub async fn finish(self) -> LoadReport {
        self.inner.stop.store(true, Ordering::Relaxed);
        self.workers.join_all().await;
        let images =
            std::mem::take(&mut *self.inner.acknowledged.lock().expect("no panic while held"));
        LoadReport {
            pushes: images.len(),
            pulls: self.inner.pulls.load(Ordering::Relaxed),
            external_operations: self.inner.external_operations.load(Ordering::Relaxed),
            slowest_push: *self.inner.slowest_push.lock().expect("no panic while held"),
            failed: std::mem::take(&mut *self.inner.failed.lock().expect("no panic while held")),
            images,
        }
    }
}

impl LoadReport {
    /// Pulls every acknowledged image through `client`, and returns one message per failure.
    pub async fn pull_all(&self, client: &Client) -> Vec<String> {
        let pulls = stream::iter(&self.images).map(|(tag, image)| async move {
            let reason = client.pull(REPOSITORY, tag, image).await.err()?;
            Some(format!("{tag}: {reason}"))
        });
        let failures: Vec<Option<String>> = pulls.buffered(8).collect().await;
        failures.into_iter().flatten().collect()
    }
}

impl Inner {
    fn choose(&self, choice: u64) -> Option<(usize, Client, Arc<()>)> {
        let regions = self.in_service.lock().expect("no panic while held");
        let index = choice as usize % regions.len().max(1);
        let (region, chosen) = regions.iter().nth(index)?;
        Some((*region, chosen.client.clone(), chosen.in_flight.clone()))
    }

    async fn push(&self, choice: u64) {
        let Some((region, client, _in_flight)) = self.choose(choice) else {
            tokio::task::yield_now().await;
            return;
        };
        let tag = format!("t{}", self.next_tag.fetch_add(1, Ordering::Relaxed));
        let image = Image::small(&tag);
        let started = Instant::now();
        match client.push(REPOSITORY, &tag, &image).await {
            Ok(status) if status == 201 => {
                let mut slowest = self.slowest_push.lock().expect("no panic while held");
                *slowest = started.elapsed().max(*slowest);
                drop(slowest);
                self.acknowledged
                    .lock()
                    .expect("no panic while held")
                    .push((tag, image));
            }
            other => self.record_failure(format!("push {tag} through region {region}: {other:?}")),
        }
    }

    async fn pull(&self, choice: u64) {
        let image = {
            let images = self.acknowledged.lock().expect("no panic while held");
            let index = (choice >> 8) as usize % images.len().max(1);
            images.get(index).cloned()
        };
        let (Some((tag, image)), Some((region, client, _in_flight))) = (image, self.choose(choice))
        else {
            tokio::task::yield_now().await;
            return;
        };
        match client.pull(REPOSITORY, &tag, &image).await {
            Ok(()) => drop(self.pulls.fetch_add(1, Ordering::Relaxed)),
            Err(reason) => {
                self.record_failure(format!("pull {tag} through region {region}: {reason}"))
            }
        }
    }

    /// Pushes tag `n` with an external client, and pulls it back, possibly from another region.
    async fn round_trip<T: Tool + Send + Sync + 'static>(&self, tool: &Arc<(T, Layout)>, n: u64) {
        for (choice, is_push) in [(n, true), (n / 2, false)] {
            let chosen = {
                let regions = self.in_service.lock().expect("no panic while held");
                let at = choice as usize % regions.len().max(1);
                let region = regions.values().nth(at);
                region.map(|region| (region.registry.clone(), region.in_flight.clone()))
            };
            let Some((registry, _in_flight)) = chosen else {
                tokio::task::yield_now().await;
                return;
            };
            let (tool, name) = (tool.clone(), tool.0.name());
            let at = format!("{registry}/{REPOSITORY}-{name}:t{n}");
            let task = tokio::task::spawn_blocking(move || {
                if is_push {
                    tool.0.push(&tool.1, &at)
                } else {
                    tool.0.pull(&at, &tool.1)
                }
            });
            match task.await.expect("the client ran") {
                Ok(()) => drop(self.external_operations.fetch_add(1, Ordering::Relaxed)),
                Err(reason) => self.record_failure(format!("{name} through {registry}: {reason}")),
            }
        }
    }

    fn record_failure(&self, reason: String) {
        self.failed
            .lock()
            .expect("no panic while held")
            .push(reason);
    }
}
