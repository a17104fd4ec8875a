//! Tests how three regions with small volumes reclaim space.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::harness::admin::put_policy;
use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::daemons::Docker;
use crate::harness::disks::{Disk, Host};
use crate::harness::gc_race::{self, blobs};
use crate::harness::images::run_checked;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const SHORT_RECEIPTS: [(&str, &str); 2] = [
    ("ROADSTEAD_TEST__RECEIPT_TTL", "3"),
    ("ROADSTEAD_TEST__TICK", "100"),
];

/// The fields are in the order in which they must be dropped.
struct Site {
    _disks: Vec<Disk>,
    _hosts: Vec<Host>,
    cluster: Cluster,
}

impl Site {
    /// Starts three regions, each with about 45 MiB for blobs.
    async fn start(env: &[(&str, &str)]) -> Site {
        let mut cluster = Cluster::start_with(3, env).await;
        let (mut hosts, mut disks) = (Vec::new(), Vec::new());
        for i in 0..3 {
            cluster.stop(i);
            let dir = cluster.dir().join(format!("host{i}"));
            std::fs::create_dir(&dir).unwrap();
            hosts.push(Host::new(&dir));
            disks.push(hosts[i].disk(&cluster.data_dir(i).join("blobs"), 64));
            cluster.run(i);
        }
        cluster.wait_healthy(TIMEOUT).await;
        Site {
            _disks: disks,
            _hosts: hosts,
            cluster,
        }
    }

    /// Writes and returns a file that leaves region `i` with `mib` for blobs. A negative number uses
    /// part of the reserve.
    fn fill(&self, i: usize, mib: i64) -> PathBuf {
        let dir = self.cluster.data_dir(i).join("blobs");
        let stat = rustix::fs::statvfs(&dir).unwrap();
        let usable = (stat.f_bavail - stat.f_blocks / 10) * stat.f_frsize;
        let (filler, size) = (dir.join("filler"), usable as i64 - (mib << 20));
        std::fs::write(&filler, vec![0; size as usize]).unwrap();
        filler
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        (0..3).for_each(|i| self.cluster.kill(i));
    }
}

/// Forwards connections to `target`, and breaks each after `limit` bytes from the client.
async fn breaking_proxy(listener: TcpListener, target: String, limit: u64) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let (mut from_server, mut to_server) =
            TcpStream::connect(&target).await.unwrap().into_split();
        let (from_client, mut to_client) = client.into_split();
        connections.spawn(async move {
            let mut from_client = from_client.take(limit);
            tokio::select! {
                _ = copy(&mut from_client, &mut to_server) => {}
                _ = copy(&mut from_server, &mut to_client) => {}
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_docker_pushes_leave_room_for_another_team() {
    let (site, docker) = (Site::start(&[]).await, Docker::start().await);
    let (registry, dir, mut seed) = (site.cluster.registry(0), site.cluster.dir(), 0);
    put_policy(&site.cluster.client(0), "team", json!({"quota": "6MB"})).await;
    let mut push = |name: String, layers_mib: &[usize]| {
        let (mut files, mut ids) = (Vec::new(), Vec::new());
        for mib in layers_mib {
            seed += 1;
            let file = format!("{seed}.tar");
            std::fs::write(dir.join("data"), random_bytes(seed, mib << 20)).unwrap();
            run_checked(
                Command::new("tar")
                    .current_dir(dir)
                    .args(["-cf", &file, "data"]),
            );
            ids.push(sha256(&std::fs::read(dir.join(&file)).unwrap()).to_string());
            files.push(file);
        }
        let config = json!({"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": ids}});
        let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": files}]);
        std::fs::write(dir.join("config.json"), config.to_string()).unwrap();
        std::fs::write(dir.join("manifest.json"), manifest.to_string()).unwrap();
        run_checked(
            Command::new("tar")
                .current_dir(dir)
                .args(["-cf", "image.tar", "config.json", "manifest.json"])
                .args(&files),
        );
        docker
            .cli(&["load", "-i", dir.join("image.tar").to_str().unwrap()])
            .unwrap();
        docker.cli(&["push", &name])
    };
    let error = push(format!("{registry}/team/huge:v1"), &[70]).unwrap_err();
    assert!(error.contains("quota exceeded"), "{error}");
    push(format!("{registry}/other/app:a"), &[3]).unwrap();

    let (listener, mut proxy) = (
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        JoinSet::new(),
    );
    let broken = listener.local_addr().unwrap();
    proxy.spawn(breaking_proxy(listener, registry.clone(), 14 << 20));
    push(format!("{broken}/unlimited/app:v1"), &[20]).unwrap_err();
    push(format!("{registry}/other/app:b"), &[3]).unwrap();

    for n in 0..4 {
        let error = push(format!("{registry}/team/app:{n}"), &[4, 4, 4]).unwrap_err();
        assert!(error.contains("quota"), "{error}");
    }
    push(format!("{registry}/other/app:c"), &[3]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn region_without_room_for_large_layers_is_not_healthy() {
    let site = Site::start(&[]).await;
    let (cluster, client) = (&site.cluster, site.cluster.client(0));
    let filler = site.fill(0, 2);
    eventually("status names the region", TIMEOUT, || async {
        let status = output_text(&roadstead(cluster, &["status"]));
        status
            .contains("not healthy: the disk of region r1 is nearly full")
            .then_some(())
    })
    .await;
    let small = Image::new("small", vec![random_bytes(1, 1000)]);
    assert_eq!(client.push("app", "v1", &small).await.unwrap(), 201);

    std::fs::remove_file(filler).unwrap();
    cluster.wait_healthy(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_unmet_accept_does_not_wait_for_full_regions() {
    let site = Site::start(&[]).await;
    let (cluster, client) = (&site.cluster, site.cluster.client(0));
    put_policy(&client, "app", json!({"on-unmet": "accept"})).await;
    // r2 is full, and r3 has room only for the small image.
    let fillers = [site.fill(1, -1), site.fill(2, 2)];
    for (size, under_replicated) in [(1000, 0), (16 << 20, 1)] {
        let image = Image::new(&size.to_string(), vec![random_bytes(1, size)]);
        assert_eq!(client.push("app", "v1", &image).await.unwrap(), 201);
        let status = cluster.status(0).await.unwrap();
        assert_eq!(status["unmet_pushes"], under_replicated, "{status}");
        cluster.client(1).pull("app", "v1", &image).await.unwrap();
    }

    for filler in fillers {
        std::fs::remove_file(filler).unwrap();
    }
    cluster.wait_healthy(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_unmet_hold_backs_off_from_full_regions() {
    const FAILED: &str = "roadstead_blob_copies_total{result=\"failed\"}";
    let site = Site::start(&[]).await;
    let (cluster, client) = (&site.cluster, site.cluster.client(0));
    let fillers = [site.fill(1, -1), site.fill(2, -1)];
    let image = Image::new("held", vec![random_bytes(1, 1000)]);
    assert_eq!(client.push("app", "v1", &image).await.unwrap(), 503);
    // The push is held for 15 s, in which each of its two blobs is sent about 25 times.
    let failed = cluster.metric(0, FAILED).await;
    assert!((4.0..100.0).contains(&failed), "{failed} transfers failed");

    for filler in fillers {
        std::fs::remove_file(filler).unwrap();
    }
    assert_eq!(client.push("app", "v1", &image).await.unwrap(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn following_the_advice_restores_pushes() {
    let site = Site::start(&SHORT_RECEIPTS).await;
    let (cluster, client) = (&site.cluster, site.cluster.client(0));
    let run = |line: &str| output_text(&roadstead(cluster, &Vec::from_iter(line.split(' '))));
    let health = async |i| {
        cluster
            .client(i)
            .get("/healthz?for=pushes")
            .await
            .unwrap()
            .status()
    };
    let filler = |i| cluster.data_dir(i).join("blobs/filler");
    let abandoned = random_bytes(99, 1 << 20);
    let digest = sha256(&abandoned);
    assert_eq!(
        client
            .push_blob("abandoned", &digest, abandoned)
            .await
            .unwrap(),
        201
    );
    for n in 0..3 {
        let image = Image::new("large", vec![random_bytes(n, 12 << 20)]);
        assert_eq!(
            client.push("team/app", "latest", &image).await.unwrap(),
            201
        );
    }
    eventually("status warns about every region", TIMEOUT, || async {
        (run("status").matches("is left for pushes").count() == 3).then_some(())
    })
    .await;
    assert!(blobs(cluster, 0).contains(digest.hex()));

    // Leaves too little space for any blob.
    let fill = |i| {
        let stat = rustix::fs::statvfs(cluster.data_dir(i).join("blobs")).unwrap();
        std::fs::write(
            filler(i),
            vec![0; (stat.f_bavail * stat.f_frsize) as usize - (1 << 20)],
        )
        .unwrap();
    };
    fill(0);
    eventually("r1 sends pushes away", TIMEOUT, || async {
        (health(0).await == 503).then_some(())
    })
    .await;
    eventually("r1 reclaims the abandoned push", TIMEOUT, || async {
        (!blobs(cluster, 0).contains(digest.hex())).then_some(())
    })
    .await;
    (1..3).for_each(fill);
    eventually("r1 explains the failure again", TIMEOUT, || async {
        (health(0).await == 200).then_some(())
    })
    .await;
    let refused = client
        .request(reqwest::Method::POST, "/v2/other/blobs/uploads/")
        .send()
        .await
        .unwrap();
    let advice = refused.text().await.unwrap();
    for step in ["repo delete REPO", "recycle-bin empty REPO", "gc run --now"] {
        assert!(
            advice.contains(step) && advice.contains("irreversible"),
            "{advice}"
        );
        println!("{}", run(&(step.replace("REPO", "team/app") + " --yes")));
    }
    let image = Image::new("after", vec![random_bytes(50, 12 << 20)]);
    assert_eq!(client.push("other", "v1", &image).await.unwrap(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_image_loses_a_blob_under_constant_pressure() {
    let mut site = Site::start(&SHORT_RECEIPTS).await;
    put_policy(&site.cluster.client(0), "*", json!({"bin": "none"})).await;
    for i in 0..3 {
        // Pressure starts 4 MiB above the reserve, which is a tenth of the volume.
        let dir = site.cluster.data_dir(i).join("blobs");
        let stat = rustix::fs::statvfs(&dir).unwrap();
        let usable = (stat.f_bavail - stat.f_blocks / 10) * stat.f_frsize;
        std::fs::write(dir.join("filler"), vec![0; usable as usize - (3900 << 10)]).unwrap();
    }
    gc_race::run(&mut site.cluster, true).await;
}
