//! Tests a node whose disks are all frozen. It keeps serving its images, rejects writes promptly,
//! does not hold up the other regions, and catches up after the thaw.

use std::net::TcpStream;
use std::time::Duration;

use reqwest::{Method, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, timeout};

use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::rounds;
use crate::harness::wait::eventually;

const REPOSITORY: &str = "frozen/app";
/// The time within which the cluster must have adapted to a fault.
const ADAPTATION_TIMEOUT: Duration = Duration::from_secs(20);
/// Far below the 15 s for which a request may be held.
const PROMPT: Duration = Duration::from_secs(5);
/// A single blocked worker stops the whole runtime.
const ONE_WORKER: (&str, &str) = ("TOKIO_WORKER_THREADS", "1");

async fn promptly<T>(what: &str, request: impl Future<Output = T>) -> T {
    let response = timeout(PROMPT, request).await;
    response.unwrap_or_else(|_| panic!("{what} took more than {PROMPT:?}"))
}

/// Pushes an image under `v1` to region `i`, which then stores it.
async fn store_image(cluster: &Cluster, i: usize) -> Image {
    let image = Image::new("stored", vec![random_bytes(1, 1 << 20)]);
    let pushed = cluster.client(i).push(REPOSITORY, "v1", &image).await;
    assert_eq!(pushed.unwrap(), StatusCode::CREATED);
    image
}

/// Checks the probes of region `i`, and that it serves `image`.
async fn assert_serves_reads(cluster: &Cluster, i: usize, image: &Image) {
    let (client, ops) = (cluster.client(i), Client::new(&cluster.ops(i)));
    let manifest = format!("/v2/{REPOSITORY}/manifests/v1");
    for (client, method, path) in [
        (&ops, Method::GET, "/livez"),
        (&ops, Method::GET, "/metrics"),
        (&client, Method::GET, "/healthz?for=pulls"),
        (&client, Method::HEAD, manifest.as_str()),
    ] {
        let response = promptly(path, client.request(method, path).send()).await;
        assert_eq!(response.unwrap().status(), StatusCode::OK, "{path}");
    }
    for reference in ["v1".to_owned(), image.digest.to_string()] {
        let pull = client.pull(REPOSITORY, &reference, image);
        promptly("a pull", pull).await.unwrap();
    }
}

/// Moves the tag `latest` to a new image through region `from`, and checks that region `reader`
/// returns that image or marks its response as stale (P3).
async fn move_tag(cluster: &Cluster, from: usize, reader: usize, salt: &str) -> Image {
    // Large manifests fill the buffers of the log and the state quickly.
    let image = Image::with_long_manifest(salt, 300_000);
    let pushed = cluster
        .client(from)
        .push(REPOSITORY, "latest", &image)
        .await;
    assert_eq!(pushed.unwrap(), StatusCode::CREATED, "{salt}");
    let client = cluster.client(reader);
    let response = promptly("a tag read", client.manifest(REPOSITORY, "latest")).await;
    let response = response.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    let is_stale = response.headers().contains_key("roadstead-staleness-ms");
    assert!(is_stale || response.bytes().await.unwrap() == image.manifest);
    image
}

/// Waits until region `i` reports its stall, and checks that it then rejects requests promptly.
async fn assert_rejects_writes(cluster: &Cluster, i: usize, image: &Image) {
    let client = cluster.client(i);
    eventually("the stall is reported", ADAPTATION_TIMEOUT, || async {
        let status = cluster.status(i).await?;
        let pushes = client.get("/healthz?for=pushes").await.ok()?.status();
        (status["leader"].is_null() && !pushes.is_success()).then_some(())
    })
    .await;
    let (new, tag) = (
        Image::small("new"),
        format!("/v2/{REPOSITORY}/manifests/v1"),
    );
    let pushed = promptly("a push", client.push(REPOSITORY, "new", &new)).await;
    let tagged = client.put_manifest(REPOSITORY, "new", image.manifest.clone());
    let tagged = promptly("a manifest PUT", tagged).await;
    let deleted = promptly("a delete", client.request(Method::DELETE, &tag).send()).await;
    let missed = promptly("a miss", client.manifest(REPOSITORY, "unknown")).await;
    let [tagged, deleted, missed] = [tagged, deleted, missed].map(|r| r.unwrap().status());
    assert_eq!(
        [pushed.unwrap(), tagged, deleted, missed],
        [StatusCode::SERVICE_UNAVAILABLE; 4]
    );
    for (method, path, expected) in [
        (Method::GET, "/api/v1/backup/metadata", "is stalled"),
        (Method::POST, "/api/v1/probe", "NODE_STALLED"),
    ] {
        let response = promptly(path, client.request(method, path).send()).await;
        let response = response.unwrap();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE, "{path}");
        let body = response.text().await.unwrap();
        assert!(body.contains(expected), "{path}: {body}");
    }
}

/// Waits until region `i` serves `latest` and accepts a push.
async fn wait_until_recovered(cluster: &Cluster, i: usize, latest: &Image) {
    let (client, image) = (cluster.client(i), Image::small("thawed"));
    eventually("the region recovers", 2 * ADAPTATION_TIMEOUT, || async {
        client.pull(REPOSITORY, "latest", latest).await.ok()?;
        let pushed = client.push(REPOSITORY, "thawed", &image).await.ok()?;
        (pushed == StatusCode::CREATED).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_follower_serves_reads_and_catches_up() {
    let env = [ONE_WORKER, ("ROADSTEAD_ADMIN_PASSWORD", ADMIN_PASSWORD)];
    let cluster = Cluster::start_on_volumes(3, &env).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let image = store_image(&cluster, follower).await;
    let mut latest = move_tag(&cluster, leader, follower, "before").await;
    let client = cluster.client(follower);

    let (frozen, started) = (cluster.freeze_all(follower), Instant::now());
    let mut pushes = 0;
    while pushes < 10 || started.elapsed() < ADAPTATION_TIMEOUT * rounds(1) as u32 {
        pushes += 1;
        latest = move_tag(&cluster, leader, follower, &pushes.to_string()).await;
        assert_serves_reads(&cluster, follower, &image).await;
        // Logins and denials are written to the audit log.
        let path = format!("/token?scope=repository:{REPOSITORY}:pull");
        let token = promptly("a login", client.get(&path)).await;
        assert_eq!(token.unwrap().status(), StatusCode::OK);
    }
    let stranger = client.logged_in("stranger", "wrong password");
    let denied = promptly("a failed login", stranger.get("/token")).await;
    assert_eq!(denied.unwrap().status(), StatusCode::UNAUTHORIZED);
    assert_rejects_writes(&cluster, follower, &image).await;
    let blob = format!("/v2/{REPOSITORY}/blobs/{}", image.blobs[1].0);
    let head = promptly("a blob HEAD", client.request(Method::HEAD, &blob).send()).await;
    assert_eq!(head.unwrap().status(), StatusCode::OK);
    let log = std::fs::read_to_string(cluster.log_file(leader)).unwrap();
    let delays = log
        .lines()
        .filter(|line| line.contains("writes were delayed"));
    assert!(delays.count() <= 1, "{log}");
    println!("{pushes} pushes elsewhere in {:?}", started.elapsed());

    drop(frozen);
    let thawed = Instant::now();
    wait_until_recovered(&cluster, follower, &latest).await;
    println!("recovered {:?} after the thaw", thawed.elapsed());
    let audit = std::fs::read_to_string(cluster.data_dir(follower).join("audit/audit.log"));
    assert!(audit.unwrap().contains("stranger"));
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_leader_is_replaced_and_stops_listening_on_sigterm() {
    let mut cluster = Cluster::start_on_volumes(5, &[ONE_WORKER]).await;
    let leader = cluster.leader().await;
    let image = store_image(&cluster, leader).await;
    move_tag(&cluster, leader, leader, "before").await;

    let (frozen, started) = (cluster.freeze_all(leader), Instant::now());
    let push = async |i: usize| {
        let image = Image::small(cluster.name(i));
        let client = cluster.client(i);
        let pushed = client.push(REPOSITORY, cluster.name(i), &image).await;
        assert_eq!(pushed.unwrap(), StatusCode::CREATED, "{}", cluster.name(i));
    };
    futures_util::future::join_all((0..5).filter(|i| *i != leader).map(push)).await;
    println!("all other regions took a push in {:?}", started.elapsed());
    assert!(started.elapsed() < ADAPTATION_TIMEOUT);
    let latest = move_tag(&cluster, (leader + 1) % 5, leader, "during").await;
    assert_serves_reads(&cluster, leader, &image).await;
    assert_rejects_writes(&cluster, leader, &image).await;
    assert_serves_reads(&cluster, leader, &image).await;
    drop(frozen);
    wait_until_recovered(&cluster, leader, &latest).await;

    let frozen = cluster.freeze_all(leader);
    move_tag(&cluster, (leader + 1) % 5, leader, "stopping").await;
    let pid = Pid::from_raw(cluster.pid(leader).try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    for address in [cluster.registry(leader), cluster.ops(leader)] {
        let is_closed = || async { TcpStream::connect(&address).err() };
        eventually("the listener closes", 2 * ADAPTATION_TIMEOUT, is_closed).await;
    }
    drop(frozen);
    let exit = cluster.wait_for_exit(leader, ADAPTATION_TIMEOUT).await;
    assert!(exit.success(), "{exit}");
    cluster.run(leader);
    cluster.wait_ready(3 * ADAPTATION_TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_unmet_accept_does_not_wait_for_a_frozen_follower() {
    let cluster = Cluster::start_on_volumes(3, &[]).await;
    let leader = cluster.leader().await;
    let (client, follower) = (cluster.client(leader), (leader + 1) % 3);
    let policy = serde_json::json!({"ack": 3, "on-unmet": "accept"});
    put_policy(&client, "frozen", policy).await;
    let stored = store_image(&cluster, follower).await;
    let _frozen = cluster.freeze_all(follower);
    assert_rejects_writes(&cluster, follower, &stored).await;

    let image = Image::small("two of three");
    let pushed = client.push(REPOSITORY, "v2", &image).await;
    assert_eq!(pushed.unwrap(), StatusCode::CREATED);
    assert_eq!(cluster.status(leader).await.unwrap()["unmet_pushes"], 1);
}
