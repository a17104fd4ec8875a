//! Tests nearly full and completely full disks. Pushes are rejected with a reason, other operations
//! continue, and no repair is needed once space is freed.

use std::cell::Cell;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::{Method, StatusCode};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::disks::{Disk, Host};
use crate::harness::rounds;
use crate::harness::wait::eventually;

pub const GIB: u64 = 1 << 30;
const REPOSITORY: &str = "full/app";

pub fn free_bytes() -> u64 {
    let stat = statvfs(std::env::temp_dir()).unwrap();
    stat.f_bavail * stat.f_frsize
}

/// A file that occupies 2 GiB until it is dropped.
pub struct Filler(PathBuf);

impl Filler {
    pub fn new(cluster: &Cluster) -> Filler {
        let path = cluster.dir().join("filler");
        let file = File::create(&path).unwrap();
        fallocate(file, FallocateFlags::empty(), 0, 2 * GIB).unwrap();
        Filler(path)
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Starts one region that keeps `reserve` bytes free.
pub async fn region(reserve: u64) -> Cluster {
    let reserve = reserve.to_string();
    Cluster::start_with(1, &[("ROADSTEAD_TEST__RESERVE", &reserve)]).await
}

async fn put(client: &Client, tag: &str, image: &Image) -> StatusCode {
    let manifest = image.manifest.clone();
    let response = client.put_manifest(REPOSITORY, tag, manifest).await;
    response.unwrap().status()
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_rejects_blobs_first_and_upload_resumes() {
    // Blobs require twice the reserve, which is 1 GiB more than the filler leaves free.
    let cluster = region((free_bytes() - GIB) / 2).await;
    let client = cluster.client(0);
    let image = Image::small("full disk");
    assert_eq!(client.push(REPOSITORY, "v1", &image).await.unwrap(), 201);

    let uploads = format!("/v2/{REPOSITORY}/blobs/uploads/");
    let started = client.request(Method::POST, &uploads).send().await.unwrap();
    let location = started.headers()["location"].to_str().unwrap().to_owned();
    let bytes = random_bytes(1, 8 << 20);

    let filler = Filler::new(&cluster);
    let refused = client.request(Method::POST, &uploads).send().await.unwrap();
    assert_eq!(refused.status(), 507);
    let text = refused.text().await.unwrap();
    assert!(text.contains("nearly full"), "{text}");
    let patch = client.request(Method::PATCH, &location).body(bytes.clone());
    assert_eq!(patch.send().await.unwrap().status(), 507);
    assert_eq!(
        put(&client, "v2", &image).await,
        201,
        "manifests are still accepted"
    );
    client.pull(REPOSITORY, "v2", &image).await.unwrap();

    drop(filler);
    let upload_status = client.get(&location).await.unwrap();
    let range = upload_status.headers()["range"]
        .to_str()
        .unwrap()
        .to_owned();
    let next: usize = range.strip_prefix("0-").unwrap().parse::<usize>().unwrap() + 1;
    let digest = sha256(&bytes);
    let rest = client
        .request(Method::PUT, &location)
        .query(&[("digest", digest.to_string())])
        .body(bytes.slice(next..));
    assert_eq!(rest.send().await.unwrap().status(), 201);
    let downloaded = client.blob(REPOSITORY, &digest).await.unwrap();
    assert!(
        downloaded.bytes().await.unwrap() == bytes,
        "content differs"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn full_metadata_volume_rejects_pushes_and_accepts_deletes() {
    let filled = region(free_bytes() - GIB).await;
    let client = filled.client(0);
    // There is never enough space for blobs here, so push an empty index.
    let index = serde_json::json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [],
    });
    let put = |tag: &str| {
        client
            .request(Method::PUT, &format!("/v2/{REPOSITORY}/manifests/{tag}"))
            .header("content-type", "application/vnd.oci.image.index.v1+json")
            .body(index.to_string())
            .send()
    };
    assert_eq!(put("v1").await.unwrap().status(), 201);
    assert_eq!(put("v2").await.unwrap().status(), 201);

    let filler = Filler::new(&filled);
    assert_eq!(put("v3").await.unwrap().status(), 507);
    let tag = |tag: &str| format!("/v2/{REPOSITORY}/manifests/{tag}");
    let read = client.get(&tag("v1")).await.unwrap();
    assert_eq!(read.status(), 200);
    let delete = client.request(Method::DELETE, &tag("v2")).send().await;
    assert_eq!(delete.unwrap().status(), 202);

    drop(filler);
    assert_eq!(put("v3").await.unwrap().status(), 201);
}

const TIMEOUT: Duration = Duration::from_secs(60);

/// Writes to `file` until the volume is full, also taking any space that is freed meanwhile.
fn fill(file: &Path) {
    let (mut file, zeros) = (File::create(file).unwrap(), vec![0; 1 << 20]);
    while file.write_all(&zeros).is_ok() {}
    file.sync_all().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_survives_a_completely_full_disk() {
    let rounds = rounds(2);
    let mut cluster = Cluster::start(3).await;
    let host = Host::new(cluster.dir());
    let mut disks: Vec<Disk> = Vec::new();
    for i in 0..3 {
        cluster.stop(i);
        disks.push(host.disk(&cluster.data_dir(i), 256));
        cluster.run(i);
    }
    cluster.wait_ready(TIMEOUT).await;
    let (mut images, mut leader_rounds) = (Vec::new(), 0);
    for round in 0..rounds {
        let victim = round % 3;
        leader_rounds += usize::from(cluster.leader().await == victim);
        let (full, other) = (cluster.client(victim), cluster.client((victim + 1) % 3));
        let filler = cluster.data_dir(victim).join("filler");
        fill(&filler);
        for n in 0..10 {
            let tag = format!("r{round}-{n}");
            let image = Image::with_long_manifest(&tag, 20_000);
            assert_eq!(other.push(REPOSITORY, &tag, &image).await.unwrap(), 201);
            // The full region also serves blobs that it lacks and cannot store.
            full.pull(REPOSITORY, &tag, &image).await.unwrap();
            images.push((tag, image));
        }
        let more = Image::small(&format!("refused {round}"));
        let refused = full.push(REPOSITORY, "refused", &more).await;
        assert_eq!(refused.unwrap(), 507);
        assert!(cluster.try_wait(victim).is_none(), "the node exited");
        std::fs::remove_file(filler).unwrap();
        let image = Image::small(&format!("room again {round}"));
        eventually("pushes resume", TIMEOUT, || async {
            let pushed = full
                .push(REPOSITORY, &format!("again-{round}"), &image)
                .await;
            (pushed.ok()? == 201).then_some(())
        })
        .await;
        cluster.wait_healthy(TIMEOUT).await;
    }
    for i in 0..3 {
        let client = cluster.client(i);
        for (tag, image) in &images {
            client.pull(REPOSITORY, tag, image).await.unwrap();
        }
    }
    println!(
        "full disk: {rounds} times, {leader_rounds} of them at the leader; {} pushes meanwhile, 0 failed, 0 lost",
        images.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_rejected_without_space_for_snapshot() {
    // The snapshot needs over 32 MiB. At any moment, compaction can free a log segment of 17 MiB or
    // allocate the next one, so each limit below needs that margin.
    let settings = [
        ("ROADSTEAD_TEST__SNAPSHOT_ENTRIES", "20"),
        ("ROADSTEAD_TEST__RESERVE", "1048576"),
    ];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let host = Host::new(cluster.dir());
    let mut disks: Vec<Disk> = Vec::new();
    for i in 0..3 {
        cluster.stop(i);
        disks.push(host.disk(&cluster.data_dir(i), 512));
        cluster.run(i);
    }
    cluster.wait_ready(TIMEOUT).await;
    for n in 0..30 {
        let name = format!("state{n}-");
        push_to_all(
            &cluster,
            &name,
            1,
            &Image::with_long_manifest(&name, 1 << 20),
        )
        .await;
    }
    for i in 0..3 {
        assert_eq!(backup(&cluster, i).await.status(), 200);
    }
    push_to_all(&cluster, "meanwhile", 3, &Image::small("meanwhile")).await;
    for i in 0..3 {
        fill_until_free(&cluster.data_dir(i), "filler", 8);
        let refused = backup(&cluster, i).await;
        assert_eq!(refused.status(), 507);
        let reason = refused.text().await.unwrap();
        assert!(reason.contains("a snapshot needs"), "{reason}");
        std::fs::remove_file(cluster.data_dir(i).join("filler")).unwrap();
    }
    for i in 0..3 {
        assert_eq!(backup(&cluster, i).await.status(), 200);
        assert!(cluster.try_wait(i).is_none(), "the node exited");
    }
}

/// Normal use fills the volume. An operator frees space by deleting an unrelated file, and then by
/// deleting images.
#[tokio::test(flavor = "multi_thread")]
async fn recovers_after_metadata_fills_small_volume() {
    let mut cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__SNAPSHOT_ENTRIES", "50")]).await;
    let host = Host::new(cluster.dir());
    cluster.stop(0);
    let _disk = host.disk(&cluster.data_dir(0), 256);
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    let spare = cluster.data_dir(0).join("spare");
    let file = File::create(&spare).unwrap();
    fallocate(file, FallocateFlags::empty(), 0, 56 << 20).unwrap();

    let client = cluster.client(0);
    let base = Image::small("small volume");
    assert_eq!(client.push(REPOSITORY, "base", &base).await.unwrap(), 201);
    // Reuse the blobs, because new ones would be rejected before the manifests are.
    let manifest = |n: usize| base.annotated(&n.to_string(), &"x".repeat(100_000));
    let mut count = 0;
    let refused = loop {
        let tag = format!("v{count}");
        let put = client.put_manifest(REPOSITORY, &tag, manifest(count).into());
        let put = put.await.unwrap();
        if put.status() != 201 {
            break put;
        }
        count += 1;
        assert!(count < 5000, "200 MB are more than the volume has");
        if count % 20 == 0 {
            let backup = backup(&cluster, 0).await;
            assert_eq!(backup.status(), 200, "the next snapshot always fits");
        }
    };
    assert_eq!(refused.status(), 507);
    let reason = refused.text().await.unwrap();
    assert!(reason.contains("nearly full"), "{reason}");
    assert_eq!(backup(&cluster, 0).await.status(), 200);
    assert!(cluster.try_wait(0).is_none(), "the node exited");

    std::fs::remove_file(spare).unwrap();
    eventually("pushes resume", TIMEOUT, || async {
        let put = client.put_manifest(REPOSITORY, "again", base.manifest.clone());
        (put.await.ok()?.status() == 201).then_some(())
    })
    .await;
    // Crash recovery also needs space for the index.
    cluster.kill(0);
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    let client = cluster.client(0);
    for n in 0..count {
        let read = client.manifest(REPOSITORY, &format!("v{n}")).await.unwrap();
        assert!(read.bytes().await.unwrap() == manifest(n), "v{n}");
    }

    put_policy(&client, "*", serde_json::json!({"bin": "none"})).await;
    let put = |n: usize| client.put_manifest(REPOSITORY, "more", manifest(n).into());
    // A rejection is final once the log is purged, which happens some time after a snapshot.
    let count = Cell::new(count);
    eventually("pushes stay rejected", TIMEOUT, || async {
        while put(count.get()).await.unwrap().status() == 201 {
            count.set(count.get() + 1);
        }
        assert_eq!(backup(&cluster, 0).await.status(), 200);
        let log_bytes = cluster.metric(0, "roadstead_metadata_log_bytes").await;
        let status = cluster.status(0).await.unwrap();
        let is_reported = status["healthy"] == false && status["writable"] == false;
        (log_bytes < 100_000.0 && is_reported).then_some(())
    })
    .await;
    let count = count.get();
    for n in 0..count {
        let path = format!("/v2/{REPOSITORY}/manifests/{}", sha256(&manifest(n)));
        let delete = client.request(Method::DELETE, &path).send().await;
        assert_eq!(delete.unwrap().status(), 202);
    }
    let large = Image::new("after the deletions", vec![random_bytes(1, 40 << 20)]);
    eventually("the deletions free space", TIMEOUT, || async {
        (client.push(REPOSITORY, "large", &large).await.ok()? == 201).then_some(())
    })
    .await;
    println!("full disk: {count} manifests of 100 KB on 256 MiB, 0 lost, freed without a restart");
}

/// Creates the file `filler` so that at most `free_mib` remain free on the volume.
fn fill_until_free(volume: &Path, filler: &str, free_mib: u64) {
    let stat = statvfs(volume).unwrap();
    let rest = (stat.f_bavail * stat.f_frsize).saturating_sub(free_mib << 20);
    let filler = File::create(volume.join(filler)).unwrap();
    fallocate(filler, FallocateFlags::empty(), 0, rest.max(1)).unwrap();
}

async fn push_to_all(cluster: &Cluster, name: &str, count: usize, image: &Image) {
    for n in 0..count {
        let (client, tag) = (cluster.client(n % 3), format!("{name}{n}"));
        let pushed = client.push(REPOSITORY, &tag, image).await;
        assert_eq!(pushed.unwrap(), 201, "{tag}");
    }
}

async fn backup(cluster: &Cluster, i: usize) -> reqwest::Response {
    let client = cluster.client(i);
    client.get("/api/v1/backup/metadata").await.unwrap()
}
