//! Races pushes against garbage collection while nodes are killed and partitioned. No push may
//! fail, no referenced blob may be deleted, and no garbage may remain.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reqwest::{Method, StatusCode};
use tokio::task::JoinSet;

use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::damage::PROBE_NAME;
use crate::harness::wait::eventually;
use crate::harness::{is_long_run, rounds, seed};

const REPOSITORY: &str = "race/app";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Size of the shared layer pool, chosen so that layers often lose and regain their last reference.
const SHARED_LAYERS: u64 = 40;
const PUSHERS: usize = 16;
/// Number of live images above which workers delete one.
const MAX_LIVE_IMAGES: usize = 12;

/// The grace period in `FAST_GC_ENV`. The blobs of a push that takes longer may be collected.
const GRACE: Duration = Duration::from_secs(2);

/// State shared by the pushing workers.
#[derive(Default)]
struct Race {
    is_early: bool,
    next: AtomicUsize,
    is_over: AtomicBool,
    clients: Mutex<Vec<Client>>,
    live: Mutex<Vec<(String, Image)>>,
    deleted: Mutex<Vec<Image>>,
    pushes: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

impl Race {
    fn client(&self, rng: &mut StdRng) -> Client {
        let clients = self.clients.lock().unwrap();
        clients[rng.random_range(0..clients.len())].clone()
    }

    /// Returns a previously deleted image, or a new one with layers from the shared pool.
    fn choose(&self, rng: &mut StdRng, n: usize) -> Image {
        let mut deleted = self.deleted.lock().unwrap();
        if !deleted.is_empty() && rng.random_ratio(1, 4) {
            let index = rng.random_range(0..deleted.len());
            return deleted.swap_remove(index);
        }
        deleted.truncate(20);
        let own = Bytes::from(format!("layer of {n}"));
        let layers = [
            rng.random_range(0..SHARED_LAYERS),
            rng.random_range(0..SHARED_LAYERS),
        ];
        let layers: BTreeSet<u64> = layers.into();
        let layers = layers.into_iter().map(|layer| random_bytes(layer, 3000));
        Image::new(&format!("race {n}"), layers.chain([own]).collect())
    }

    async fn work(&self, rng: &mut StdRng, total_pushes: usize) {
        loop {
            let n = self.next.fetch_add(1, Ordering::Relaxed);
            if n >= total_pushes {
                return;
            }
            let (tag, image) = (format!("t{n}"), self.choose(rng, n));
            while !self.push(rng, &tag, &image).await {}
            self.pushes.fetch_add(1, Ordering::Relaxed);
            self.live.lock().unwrap().push((tag, image));
            self.delete_excess_image(rng).await;
        }
    }

    /// Pushes like a real client, skipping blobs that the registry reports as present. Returns
    /// `false` if the region is unavailable or the push outlasted [`GRACE`], so it should be retried.
    async fn push(&self, rng: &mut StdRng, tag: &str, image: &Image) -> bool {
        let (client, started) = (self.client(rng), Instant::now());
        for (digest, bytes) in &image.blobs {
            let path = format!("/v2/{REPOSITORY}/blobs/{digest}");
            let Ok(head) = client.request(Method::HEAD, &path).send().await else {
                return false;
            };
            if head.status() == 200 {
                continue;
            }
            match client.push_blob(REPOSITORY, digest, bytes.clone()).await {
                Ok(StatusCode::CREATED) => {}
                Ok(status) if !status.is_server_error() => {
                    self.record_failure(format!("{tag}: blob {digest}: {status}"));
                    return true;
                }
                _ => return false,
            }
        }
        let put = client.put_manifest(REPOSITORY, tag, image.manifest.clone());
        match put.await {
            Ok(response) if response.status() == 201 => true,
            Ok(response) if !response.status().is_server_error() => {
                let (status, text) = (response.status(), response.text().await.unwrap_or_default());
                // A long run has the machine to itself, so it excuses no push.
                let is_excused = self.is_early || started.elapsed() > GRACE && !is_long_run();
                if text.contains("MANIFEST_BLOB_UNKNOWN") && is_excused {
                    return false;
                }
                self.record_failure(format!("{tag}: {status} {text}"));
                true
            }
            _ => false,
        }
    }

    /// Waits for `more` further pushes. Returns `false` if the race has ended.
    async fn wait_for_pushes(&self, more: usize) -> bool {
        let until = self.pushes.load(Ordering::Relaxed) + more;
        let is_over = || self.is_over.load(Ordering::Relaxed);
        while !is_over() && self.pushes.load(Ordering::Relaxed) < until {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        !is_over()
    }

    fn record_failure(&self, reason: String) {
        println!("broken: {reason}");
        self.failures.lock().unwrap().push(reason);
    }

    /// Deletes a random image by digest if more than [`MAX_LIVE_IMAGES`] are live.
    async fn delete_excess_image(&self, rng: &mut StdRng) {
        let image = {
            let mut live = self.live.lock().unwrap();
            if live.len() <= MAX_LIVE_IMAGES {
                return;
            }
            let index = rng.random_range(0..live.len());
            let (_, image) = live.swap_remove(index);
            live.retain(|(_, other)| other.digest != image.digest);
            image
        };
        let path = format!("/v2/{REPOSITORY}/manifests/{}", image.digest);
        let mut is_unambiguous = true;
        loop {
            let client = self.client(rng);
            let request = client.request(Method::DELETE, &path);
            match request.send().await.map(|response| response.status()) {
                Ok(status) if [202, 404].contains(&status.as_u16()) => break,
                Ok(status) if !status.is_server_error() => panic!("delete: {status}"),
                // The deletion may still take effect later, so the image must not be reused.
                _ => is_unambiguous = false,
            }
        }
        if is_unambiguous {
            self.deleted.lock().unwrap().push(image);
        }
    }

    /// Returns the blobs referenced by live images.
    fn referenced_blobs(&self) -> BTreeSet<String> {
        let live = self.live.lock().unwrap();
        let blobs = live.iter().flat_map(|(_, image)| &image.blobs);
        blobs.map(|(digest, _)| digest.hex().to_owned()).collect()
    }
}

/// Runs the race on three regions without a recycle bin. If collection `is_early`, `gc run --now` runs
/// repeatedly, and a push may have to upload a layer again.
pub async fn run(cluster: &mut Cluster, is_early: bool) {
    let (total_pushes, seed) = (rounds(40), seed("garbage"));
    let race = Arc::new(Race {
        is_early,
        ..Race::default()
    });
    *race.clients.lock().unwrap() = (0..3).map(|i| cluster.client(i)).collect();
    let mut collector = JoinSet::new();
    if is_early {
        let (race, mut rng) = (race.clone(), StdRng::seed_from_u64(seed));
        collector.spawn(async move {
            loop {
                let _ = race
                    .client(&mut rng)
                    .request(Method::POST, "/api/v1/garbage/now")
                    .send()
                    .await;
                tokio::time::sleep(Duration::from_millis(rng.random_range(..6000))).await;
            }
        });
    }
    let mut workers = JoinSet::new();
    for n in 0..PUSHERS {
        let race = race.clone();
        workers.spawn(async move {
            let mut rng = StdRng::seed_from_u64(seed.wrapping_add(n as u64));
            race.work(&mut rng, total_pushes).await;
            race.is_over.store(true, Ordering::Relaxed);
        });
    }
    let mut rng = StdRng::seed_from_u64(seed.wrapping_add(99));
    let (mut kills, mut partitions) = (0, 0);
    // Long runs space faults further apart, because recovery dominates the run time.
    let fault_spacing = 10.max(total_pushes / 400);
    while race
        .wait_for_pushes(rng.random_range(fault_spacing..3 * fault_spacing))
        .await
    {
        let unlucky = rng.random_range(0..3);
        if rng.random() {
            cluster.kill(unlucky);
            cluster.run(unlucky);
            kills += 1;
        } else {
            cluster.partition(unlucky);
            race.wait_for_pushes(5).await;
            cluster.heal();
            partitions += 1;
        }
        cluster.wait_ready(TIMEOUT).await;
    }
    workers.join_all().await;
    let collected = || async {
        let mut blobs = 0.0;
        for i in 0..3 {
            blobs += cluster
                .metric(i, "roadstead_garbage_collected_blobs_total")
                .await;
        }
        blobs
    };
    let referenced_blobs = race.referenced_blobs();
    cluster.wait_healthy(TIMEOUT).await;
    for i in 0..3 {
        let what = format!("{} has exactly the referenced blobs", cluster.name(i));
        eventually(&what, TIMEOUT, || async {
            (blobs(cluster, i) == referenced_blobs).then_some(())
        })
        .await;
    }
    // Compare the metadata between regions, and the blob files with the metadata.
    for what in ["--metadata", "--blobs"] {
        let verified = roadstead(cluster, &["verify", what]);
        assert!(verified.status.success(), "{}", output_text(&verified));
    }
    let live = race.live.lock().unwrap().clone();
    for (tag, image) in &live {
        for i in 0..3 {
            cluster
                .client(i)
                .pull(REPOSITORY, tag, image)
                .await
                .unwrap();
        }
    }
    let failures = race.failures.lock().unwrap().clone();
    println!(
        "garbage: {total_pushes} pushes, {} images left, {kills} nodes killed, {partitions} cut off, {} files collected since their last starts; \
         {} pushes broken, 0 live blobs lost, 0 bytes of garbage left",
        live.len(),
        collected().await,
        failures.len()
    );
    assert!(failures.is_empty(), "{failures:?}");
}

/// Returns the names of the blob files in region `i`, excluding checksum files.
pub fn blobs(cluster: &Cluster, i: usize) -> BTreeSet<String> {
    fn names(dir: &Path, found: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            if path.is_dir() {
                names(&path, found);
            } else if !name.ends_with(".crc") && name != PROBE_NAME {
                found.insert(name);
            }
        }
    }
    let mut found = BTreeSet::new();
    names(&cluster.data_dir(i).join("blobs/sha256"), &mut found);
    found
}
