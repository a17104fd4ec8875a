//! Tests power loss and disk failure. Acknowledged pushes must be durable on the affected region's
//! own disk (D1, D9). `harness/disks.rs` simulates the hardware.

mod metadata;

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use crate::harness::admin::{call, expect_ok, token};
use crate::harness::bucket_arbiter::wait_for_ready_arbiter;
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::disks::{Disk, FailingDisk, Host};
use crate::harness::wait::eventually;
use crate::harness::{rounds, seed};

const REPOSITORY: &str = "power/app";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of pushes between two power cuts.
const PUSHES_PER_CUT: usize = 12;

type Acknowledged = Arc<Mutex<Vec<(String, Image)>>>;

/// Pushes images until the region goes down, and records the acknowledged ones.
async fn push_until_down(client: Client, name: String, acknowledged: Acknowledged) {
    for n in 0.. {
        let tag = format!("{name}-{n}");
        let layer = random_bytes(crc32fast::hash(tag.as_bytes()).into(), 100_000);
        let image = Image::new(&tag, vec![layer]);
        match client.push(REPOSITORY, &tag, &image).await {
            Ok(status) if status == 201 => acknowledged.lock().unwrap().push((tag, image)),
            _ => return,
        }
    }
}

/// Waits for the startup inventory of node `i`, and asserts that no blob with a receipt is missing.
async fn assert_no_missing_blobs(cluster: &Cluster, i: usize, log_offset: u64) {
    let what = format!("{} has compared its files", cluster.name(i));
    let compared = eventually(&what, TIMEOUT, || async {
        let log = std::fs::read(cluster.log_file(i)).ok()?;
        let log = String::from_utf8_lossy(&log[usize::try_from(log_offset).ok()?..]).into_owned();
        let mut lines = log.lines();
        let line = lines.find(|line| line.contains("compared local blob files with the metadata"));
        line.map(str::to_owned)
    })
    .await;
    assert!(compared.contains(" missing=0 "), "{compared}");
}

async fn assert_pulls(cluster: &Cluster, i: usize, images: &[(String, Image)]) {
    let client = cluster.client(i);
    for (tag, image) in images {
        let pulled = client.pull(REPOSITORY, tag, image).await;
        pulled.unwrap_or_else(|lost| panic!("{tag} from {}: {lost}", cluster.name(i)));
    }
}

/// Moves each region's data directory to its own disk.
async fn attach_disks(cluster: &mut Cluster, host: &Host) -> Vec<Disk> {
    let mut disks = Vec::new();
    for i in 0..cluster.len() {
        cluster.stop(i);
        disks.push(host.disk(&cluster.data_dir(i), 4096));
        cluster.run(i);
    }
    cluster.wait_ready(TIMEOUT).await;
    disks
}

/// Starts the pushers and waits for [`PUSHES_PER_CUT`] acknowledgments. The pushers keep running.
async fn start_pushers(
    cluster: &Cluster,
    regions: Range<usize>,
    cut: usize,
    acknowledged: &Acknowledged,
) -> JoinSet<()> {
    let wanted = acknowledged.lock().unwrap().len() + PUSHES_PER_CUT;
    let mut pushers = JoinSet::new();
    for i in regions {
        let name = format!("c{cut}-{i}");
        pushers.spawn(push_until_down(
            cluster.client(i),
            name,
            acknowledged.clone(),
        ));
    }
    eventually("pushes are acknowledged", TIMEOUT, || async {
        (acknowledged.lock().unwrap().len() >= wanted).then_some(())
    })
    .await;
    pushers
}

/// Cuts the power of region `i` while the pushers run, stops them, and powers the disk on again.
async fn cut_power(cluster: &mut Cluster, disks: &[Disk], i: usize, mut pushers: JoinSet<()>) {
    cluster.pause(i);
    disks[i].lose_power();
    cluster.kill(i);
    pushers.shutdown().await;
    disks[i].power_on();
}

/// Starts region `i`, and asserts that it has every blob for which it has issued a receipt.
async fn restart(cluster: &mut Cluster, i: usize) {
    let log_offset = std::fs::metadata(cluster.log_file(i)).unwrap().len();
    cluster.run(i);
    cluster.wait_ready(TIMEOUT).await;
    assert_no_missing_blobs(cluster, i, log_offset).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pushes_survive_power_loss_of_one_region() {
    check_cuts_of_one_region(Cluster::start(3).await, rounds(2), false).await;
}

/// Each round also cuts the power of the survivor, while only its disk has the newest writes.
#[tokio::test(flavor = "multi_thread")]
async fn pushes_survive_power_loss_of_one_region_with_an_arbiter() {
    let cluster = Cluster::start_with_arbiter(&[]).await;
    check_cuts_of_one_region(cluster, rounds(4).div_ceil(2), true).await;
}

async fn check_cuts_of_one_region(mut cluster: Cluster, round_count: usize, has_arbiter: bool) {
    let mut rng = StdRng::seed_from_u64(seed("power"));
    let regions = cluster.len();
    let host = Host::new(cluster.dir());
    let disks = attach_disks(&mut cluster, &host).await;
    let acknowledged = Acknowledged::default();
    let mut cuts = 0;
    let mut leader_cuts = 0;
    for round in 0..round_count {
        if has_arbiter {
            wait_for_ready_arbiter(&cluster).await;
        }
        let before = acknowledged.lock().unwrap().len();
        let pushers = start_pushers(&cluster, 0..regions, cuts, &acknowledged).await;
        let victim = match round % 2 {
            0 => cluster.leader().await,
            _ if has_arbiter => 1 - cluster.leader().await,
            _ => rng.random_range(0..regions),
        };
        leader_cuts += usize::from(cluster.leader().await == victim);
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..50))).await;
        cut_power(&mut cluster, &disks, victim, pushers).await;
        cuts += 1;
        if has_arbiter {
            let holder = 1 - victim;
            let before = acknowledged.lock().unwrap().len();
            let pushers = start_pushers(&cluster, holder..holder + 1, cuts, &acknowledged).await;
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..50))).await;
            cut_power(&mut cluster, &disks, holder, pushers).await;
            cuts += 1;
            leader_cuts += 1;
            restart(&mut cluster, holder).await;
            let new = acknowledged.lock().unwrap()[before..].to_vec();
            assert_pulls(&cluster, holder, &new).await;
        }
        restart(&mut cluster, victim).await;
        let new = acknowledged.lock().unwrap()[before..].to_vec();
        assert_pulls(&cluster, victim, &new).await;
    }
    let acknowledged = acknowledged.lock().unwrap().clone();
    for i in 0..regions {
        assert_pulls(&cluster, i, &acknowledged).await;
    }
    println!(
        "power: {cuts} cuts, {leader_cuts} of them of the leader; {} pushes acknowledged, 0 lost, 0 copies missing",
        acknowledged.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pushes_survive_power_loss_of_all_nodes() {
    check_cuts_of_all_nodes(Cluster::start_with_witness(2).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pushes_survive_power_loss_of_all_nodes_with_an_arbiter() {
    check_cuts_of_all_nodes(Cluster::start_with_arbiter(&[]).await).await;
}

/// The cluster must have two data regions.
async fn check_cuts_of_all_nodes(mut cluster: Cluster) {
    let (cuts, mut rng) = (rounds(3).div_ceil(3), StdRng::seed_from_u64(seed("all")));
    let host = Host::new(cluster.dir());
    let disks = attach_disks(&mut cluster, &host).await;
    let acknowledged = Acknowledged::default();
    for cut in 0..cuts {
        let before = acknowledged.lock().unwrap().len();
        let mut pushers = start_pushers(&cluster, 0..2, cut, &acknowledged).await;
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..50))).await;
        (0..cluster.len()).for_each(|i| cluster.pause(i));
        disks.iter().for_each(Disk::lose_power);
        (0..cluster.len()).for_each(|i| cluster.kill(i));
        pushers.shutdown().await;
        for (i, disk) in disks.iter().enumerate() {
            disk.power_on();
            cluster.run(i);
        }
        cluster.wait_ready(TIMEOUT).await;
        let new = acknowledged.lock().unwrap()[before..].to_vec();
        for i in 0..2 {
            assert_pulls(&cluster, i, &new).await;
        }
    }
    let acknowledged = acknowledged.lock().unwrap().clone();
    for i in 0..2 {
        assert_pulls(&cluster, i, &acknowledged).await;
    }
    println!(
        "power: {cuts} cuts of all at once; {} pushes acknowledged, 0 lost",
        acknowledged.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn region_stops_on_sync_failure_and_recovers() {
    let mut cluster = Cluster::start(3).await;
    let victim = (cluster.leader().await + 1) % 3;
    cluster.stop(victim);
    let failing = FailingDisk::new(cluster.dir(), &cluster.data_dir(victim), 96);
    cluster.run(victim);
    cluster.wait_ready(TIMEOUT).await;
    cluster.allow_error("failed to sync to disk");
    // sled logs the same failure if its own thread encounters it first.
    cluster.allow_error("sled::");
    let (client, mut images) = (cluster.client((victim + 1) % 3), Vec::new());
    while cluster.try_wait(victim).is_none() {
        let tag = format!("v{}", images.len());
        assert!(images.len() < 40, "200 MB are more than the disk has");
        let layer = random_bytes(images.len() as u64, 5 << 20);
        let image = Image::new(&tag, vec![layer]);
        assert_eq!(client.push(REPOSITORY, &tag, &image).await.unwrap(), 201);
        images.push((tag, image));
    }
    let log = std::fs::read_to_string(cluster.log_file(victim)).unwrap();
    assert!(log.contains("failed to sync to disk"), "{log}");
    let after = Image::small("after the disk failed");
    assert_eq!(client.push(REPOSITORY, "after", &after).await.unwrap(), 201);
    images.push(("after".to_owned(), after));

    failing.repair();
    cluster.run(victim);
    cluster.wait_healthy(TIMEOUT).await;
    for i in 0..3 {
        assert_pulls(&cluster, i, &images).await;
    }
    println!(
        "power: a sync failed after {} images; 0 lost",
        images.len() - 1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_survives_power_loss_without_a_quorum() {
    let mut cluster = Cluster::start_with_accounts(2, &[]).await;
    let host = Host::new(cluster.dir());
    let disks = attach_disks(&mut cluster, &host).await;
    let (admin, mut robots) = (cluster.client(1), Vec::new());
    for name in ["kept", "revoked"] {
        robots.push(admin.logged_in(name, &token(&admin, name, &["a:pull"]).await));
    }
    rustix::fs::syncfs(std::fs::File::open(cluster.data_dir(1)).unwrap()).unwrap();
    expect_ok(
        call(
            &admin,
            reqwest::Method::DELETE,
            "/api/v1/accounts/revoked",
            &serde_json::Value::Null,
        )
        .await,
    );
    (0..2).for_each(|i| cluster.pause(i));
    disks[1].lose_power();
    (0..2).for_each(|i| cluster.kill(i));
    disks[1].power_on();
    cluster.run(1);
    eventually("the other robot works", TIMEOUT, || async {
        (robots[0].get("/v2/").await.ok()?.status() == 200).then_some(())
    })
    .await;
    assert_ne!(robots[1].get("/v2/").await.unwrap().status(), 200);
    cluster.kill(1);
}
