//! Corrupts the metadata store of a stopped region by truncating a file, zeroing a range or
//! flipping a bit. Acknowledged pushes must survive and the other regions must keep serving. The
//! damaged region must either converge to their state or exit with recovery instructions. It must
//! also exit if its store is intact but rolled back, or has diverged from the majority.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use roadstead::consensus::StateMachine;
use roadstead::db::kv::{Batch, Kv};
use roadstead::state::keys;
use roadstead::state::machine::StateHash;
use roadstead::util::telemetry::Metrics;
use tokio::time::Instant;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{json, output_text, roadstead};
use crate::harness::{rounds, seed};

const REPOSITORY: &str = "damaged/app";
const VICTIM: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Manifest size in bytes. Large enough to span several pages of the store.
const MANIFEST_BYTES: usize = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    /// Truncates the file.
    Truncate,
    /// Zeroes a range of up to 4 KiB, or of up to half the file.
    ZeroRange,
    /// Flips one bit.
    FlipBit,
}

const DAMAGE_KINDS: [Damage; 3] = [Damage::Truncate, Damage::ZeroRange, Damage::FlipBit];

impl Damage {
    /// Damages `file` and returns a description of the damage. Picks a non-zero byte, because the
    /// files end in preallocated space that is never read.
    fn apply(self, file: &Path, rng: &mut StdRng) -> String {
        let bytes = std::fs::read(file).unwrap();
        let used: Vec<usize> = (0..bytes.len())
            .filter(|offset| bytes[*offset] != 0)
            .collect();
        let offset = used[rng.random_range(0..used.len())];
        let out = File::options().write(true).open(file).unwrap();
        match self {
            Damage::Truncate => out.set_len(offset as u64).unwrap(),
            Damage::ZeroRange => {
                let max_len = [4096, bytes.len() / 2][rng.random_range(0..2)];
                let len = rng.random_range(1..=max_len.min(bytes.len() - offset));
                out.write_all_at(&vec![0; len], offset as u64).unwrap();
            }
            Damage::FlipBit => {
                let flipped = bytes[offset] ^ 1 << rng.random_range(0..8);
                out.write_all_at(&[flipped], offset as u64).unwrap();
            }
        }
        format!(
            "{self:?} at {offset} of {} in {}",
            bytes.len(),
            file.display()
        )
    }
}

/// Recursively collects the files under `dir` that contain a non-zero byte.
fn collect_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_files(&path, found);
        } else {
            let bytes = std::fs::read(&path).unwrap();
            // A comparison of slices is fast even without optimization.
            if bytes != vec![0; bytes.len()] {
                found.push(path);
            }
        }
    }
}

/// Picks the main database file half of the time, and otherwise a random file of the store.
fn random_store_file(meta: &Path, rng: &mut StdRng) -> PathBuf {
    let mut found = Vec::new();
    collect_files(meta, &mut found);
    found.sort();
    if rng.random_bool(0.5) {
        meta.join("db")
    } else {
        found.swap_remove(rng.random_range(0..found.len()))
    }
}

fn replace_dir(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    let copied = std::process::Command::new("cp")
        .arg("-r")
        .args([from, to])
        .status();
    assert!(copied.unwrap().success());
}

#[derive(Debug, PartialEq, Eq)]
enum StartOutcome {
    /// The node runs, has verified its snapshot and has the same state as its peers.
    Converged,
    /// The node exited with recovery instructions.
    Exited,
}

/// Waits until the restarted victim converges or exits. Reads its log from `log_offset`.
async fn start_outcome(cluster: &mut Cluster, log_offset: usize) -> StartOutcome {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let exited = cluster.try_wait(VICTIM);
        let log = std::fs::read(cluster.log_file(VICTIM)).unwrap();
        let log = String::from_utf8_lossy(&log[log_offset..]).into_owned();
        if let Some(status) = exited {
            assert!(!status.success());
            let has_instructions = log.contains("is corrupt") && log.contains("rejoin");
            assert!(has_instructions, "the node exited with {status}:\n{log}");
            return StartOutcome::Exited;
        }
        let (status, other) = (cluster.status(VICTIM).await, cluster.status(0).await);
        if let (Some(status), Some(other)) = (status, other)
            && status["state_hash"]["index"].as_u64() > Some(0)
            && status["state_hash"] == other["state_hash"]
            && log.contains("verified the metadata snapshot")
        {
            return StartOutcome::Converged;
        }
        assert!(
            Instant::now() < deadline,
            "the node neither converged nor exited within {TIMEOUT:?}"
        );
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
}

async fn assert_has_manifests(cluster: &Cluster, i: usize, images: &BTreeMap<String, Image>) {
    let client = cluster.client(i);
    for (tag, image) in images {
        let response = client.manifest(REPOSITORY, tag).await.unwrap();
        let (status, bytes) = (response.status(), response.bytes().await.unwrap());
        let is_served = status == 200 && bytes == image.manifest;
        assert!(is_served, "{tag} from {}: {status}", cluster.name(i));
    }
}

async fn assert_peers_keep_serving(cluster: &Cluster, images: &BTreeMap<String, Image>) {
    for i in (0..3).filter(|i| *i != VICTIM) {
        assert_has_manifests(cluster, i, images).await;
    }
    let image = Image::small("they go on");
    let pushed = cluster.client(1).push(REPOSITORY, "later", &image).await;
    assert_eq!(pushed.unwrap(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_store_is_never_trusted() {
    let (rounds, mut rng) = (rounds(1), StdRng::seed_from_u64(seed("damage")));
    // Take snapshots often, so that the log is also purged.
    let env = [("ROADSTEAD_TEST__SNAPSHOT_ENTRIES", "20")];
    let mut cluster = Cluster::start_with(3, &env).await;
    cluster.allow_error("is corrupt");
    // sled reports corruption by logging an error or by panicking.
    cluster.allow_error("sled::");
    cluster.allow_error("/sled-0.34.7/src/");
    let (mut images, mut outcomes) = (BTreeMap::new(), BTreeMap::new());
    let undamaged = cluster.dir().join("good");
    for round in 0..rounds * DAMAGE_KINDS.len() {
        for _ in 0..10 {
            let tag = format!("v{}", images.len());
            let image = Image::with_long_manifest(&tag, MANIFEST_BYTES);
            let client = cluster.client(images.len() % 3);
            assert_eq!(client.push(REPOSITORY, &tag, &image).await.unwrap(), 201);
            images.insert(tag, image);
        }
        if rng.random() {
            cluster.kill(VICTIM);
        } else {
            cluster.stop(VICTIM);
        }
        let meta = cluster.data_dir(VICTIM).join("meta");
        replace_dir(&meta, &undamaged);
        let (damage, file) = (
            DAMAGE_KINDS[round % DAMAGE_KINDS.len()],
            random_store_file(&meta, &mut rng),
        );
        let description = damage.apply(&file, &mut rng);
        println!("damage: round {round}: {description}");
        let log_offset = std::fs::metadata(cluster.log_file(VICTIM)).unwrap().len();
        cluster.run(VICTIM);
        // The other regions keep accepting pushes.
        let (tag, image) = (format!("v{}", images.len()), Image::small(&description));
        let client = cluster.client(round % 2);
        assert_eq!(client.push(REPOSITORY, &tag, &image).await.unwrap(), 201);
        images.insert(tag, image);
        let start_outcome = start_outcome(&mut cluster, usize::try_from(log_offset).unwrap()).await;
        println!("damage: round {round}: {start_outcome:?}");
        if start_outcome == StartOutcome::Exited {
            // Restore the undamaged store instead of rejoining, which makes the next round faster.
            replace_dir(&undamaged, &meta);
            cluster.run(VICTIM);
        }
        cluster.wait_ready(TIMEOUT).await;
        for i in 0..3 {
            assert_has_manifests(&cluster, i, &images).await;
        }
        let verified = roadstead(&cluster, &["verify", "--metadata", "-o", "json"]);
        assert_eq!(
            json(&verified)["verdict"],
            "equal",
            "{}",
            output_text(&verified)
        );
        *outcomes
            .entry((damage, format!("{start_outcome:?}")))
            .or_insert(0) += 1;
    }
    println!(
        "damage: {rounds} times each; {outcomes:?}; {} images, 0 lost",
        images.len()
    );
}

/// Injects a tag into the victim's state and updates the state hash to match. This simulates a
/// release that applies a log entry differently. The state is written as an earlier release would
/// leave it, in the tree `state-0`.
async fn inject_tag(cluster: &Cluster) {
    let meta = cluster.data_dir(VICTIM).join("meta");
    let kv = Kv::open_sled(&meta, 64).unwrap();
    let machine = StateMachine::open(&kv, &meta.join("snapshots"), Metrics::new()).unwrap();
    let (current, state) = (machine.handle().current(), kv.tree("state-0").unwrap());
    let mut batch = Batch::default();
    for (key, value) in current.prefix_page(b"", None, usize::MAX).unwrap() {
        batch.put(key, value);
    }
    let (key, value) = (keys::tag(REPOSITORY, "planted"), b"nobody's".to_vec());
    let mut hash = StateHash::read(current.get(keys::HASH.prefix()).unwrap()).unwrap();
    hash.add(&key, &value);
    batch.put(key, value);
    batch.put(keys::HASH.prefix(), hash.as_bytes().to_vec());
    state.apply(batch).unwrap();
    kv.sync().await.unwrap();
    drop((machine, current, state));
    kv.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn diverged_node_exits_and_refuses_to_restart() {
    let mut cluster = Cluster::start_with(3, &[("ROADSTEAD_TEST__TICK", "200")]).await;
    cluster.allow_error("metadata on other nodes differs from this node's");
    cluster.allow_error("this node's metadata differs from the majority's");
    let mut images = BTreeMap::new();
    let image = Image::small("before");
    let pushed = cluster.client(0).push(REPOSITORY, "before", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    images.insert("before".to_owned(), image);
    cluster.wait_healthy(TIMEOUT).await;
    cluster.stop(VICTIM);
    inject_tag(&cluster).await;
    // The first start detects the divergence, and the second remembers it.
    for _ in 0..2 {
        let log_offset = std::fs::metadata(cluster.log_file(VICTIM)).unwrap().len();
        cluster.run(VICTIM);
        let start_outcome = start_outcome(&mut cluster, usize::try_from(log_offset).unwrap()).await;
        assert_eq!(start_outcome, StartOutcome::Exited);
    }
    assert_peers_keep_serving(&cluster, &images).await;
}

/// Simulates a volume restored from an old snapshot, or a disk that lost acknowledged writes.
#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_store_exits_with_recovery_instructions() {
    let mut cluster = Cluster::start(3).await;
    let mut images = BTreeMap::new();
    let meta = cluster.data_dir(VICTIM).join("meta");
    let earlier = cluster.dir().join("earlier");
    for tag in ["before", "after"] {
        let image = Image::small(tag);
        let pushed = cluster.client(0).push(REPOSITORY, tag, &image).await;
        assert_eq!(pushed.unwrap(), 201);
        images.insert(tag.to_owned(), image);
        cluster.wait_healthy(TIMEOUT).await;
        assert_has_manifests(&cluster, VICTIM, &images).await;
        cluster.stop(VICTIM);
        if tag == "before" {
            replace_dir(&meta, &earlier);
            cluster.run(VICTIM);
            cluster.wait_healthy(TIMEOUT).await;
        }
    }
    replace_dir(&earlier, &meta);
    cluster.allow_error("this node's metadata store is corrupt");
    let log_offset = std::fs::metadata(cluster.log_file(VICTIM)).unwrap().len();
    cluster.run(VICTIM);
    let start_outcome = start_outcome(&mut cluster, usize::try_from(log_offset).unwrap()).await;
    assert_eq!(start_outcome, StartOutcome::Exited);
    assert_peers_keep_serving(&cluster, &images).await;
}
