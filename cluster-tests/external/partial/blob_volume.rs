//! Tests a region whose blob volume is frozen, so that writes to it hang. Requires root.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until, timeout};

use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::mock_upstream::MockUpstream;
use crate::harness::replicas::{MIB, REPOSITORY, blob_file, push_to_two_holders};
use crate::harness::wait::eventually;

const DETECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// Shorter than the 5 s that a push waits for a region that does not respond.
const PROMPT: Duration = Duration::from_secs(4);
const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a volume may go without progress.
const PAUSE_DURATION: Duration = Duration::from_secs(11);
const PASSED_METRIC: &str = "roadstead_blob_fetches_total{result=\"passed\"}";
const FAILED_COPIES_METRIC: &str = "roadstead_blob_copies_total{result=\"failed\"}";
const STALL_MESSAGE: &str = "volume is stalled: writes do not complete";
const RECOVERY_MESSAGE: &str = "volume has recovered";

async fn health(cluster: &Cluster, i: usize, check: &str) -> u16 {
    let (client, path) = (cluster.client(i), format!("/healthz?for={check}"));
    client.get(&path).await.unwrap().status().as_u16()
}

fn count_log_lines(cluster: &Cluster, i: usize, text: &str) -> usize {
    let log = std::fs::read_to_string(cluster.log_file(i)).unwrap();
    log.lines().filter(|line| line.contains(text)).count()
}

fn stalled_volumes(status: &Value, region: &str) -> Value {
    let mut regions = status["regions"].as_array().unwrap().iter();
    let region = regions.find(|found| found["name"] == region).unwrap();
    region["nodes"][0]["stalled_volumes"].clone()
}

/// Starts an upload session, and returns its URL.
async fn start_upload(client: &Client) -> String {
    let path = format!("/v2/{REPOSITORY}/blobs/uploads/");
    let started = client.request(Method::POST, &path).send().await.unwrap();
    started.headers()["location"].to_str().unwrap().to_owned()
}

async fn assert_refused(request: reqwest::RequestBuilder, limit: Duration) {
    let response = request.timeout(limit).send().await.unwrap();
    assert_eq!(response.status(), 503);
    let text = response.text().await.unwrap();
    assert!(text.contains("disk is stalled"), "{text}");
}

/// Sends the part of `bytes` that the session lacks, and completes the upload.
async fn resume_upload(client: &Client, location: &str, bytes: &Bytes) {
    let progress = client.get(location).await.unwrap();
    let last = progress.headers()["range"].to_str().unwrap();
    let last: usize = last.strip_prefix("0-").unwrap().parse().unwrap();
    let put = client.request(Method::PUT, location);
    let put = put.query(&[("digest", sha256(bytes).to_string())]);
    let put = put.body(bytes.slice(last + 1..)).send().await;
    assert_eq!(put.unwrap().status(), 201);
}

/// Returns a registry that has `image`, and adds it to `cluster` as the upstream `hub`.
async fn add_upstream(cluster: &Cluster, image: &Image) -> (Cluster, MockUpstream) {
    let origin = Cluster::start(1).await;
    let pushed = origin.client(0).push("team/app", "v1", image).await;
    assert_eq!(pushed.unwrap(), 201);
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let added = roadstead(cluster, &["upstream", "add", "hub", &upstream.url()]);
    assert!(added.status.success(), "{}", output_text(&added));
    (origin, upstream)
}

#[tokio::test(flavor = "multi_thread")]
async fn region_with_a_frozen_blob_volume_serves_pulls_and_is_avoided() {
    let env = [("ROADSTEAD_CACHE__PREFETCH", "false")];
    let mut cluster = Cluster::start_on_volumes(3, &env).await;
    cluster.wait_healthy(TIMEOUT).await;
    put_policy(&cluster.client(0), "lazy", json!({"copies": 2})).await;
    let remote = Image::new("remote", vec![random_bytes(1, 24 * MIB)]);
    let (a, b, stalled) = push_to_two_holders(&cluster, &remote).await;
    let client = cluster.client(stalled);
    let local = Image::new("local", vec![random_bytes(2, MIB)]);
    assert_eq!(client.push("all/app", "local", &local).await.unwrap(), 201);
    let cached = Image::new("cached", vec![random_bytes(3, MIB)]);
    let (origin, _upstream) = add_upstream(&cluster, &cached).await;
    cluster.wait_healthy(TIMEOUT).await;

    // The volume freezes during a fetch and an upload.
    let (location, upload) = (start_upload(&client).await, random_bytes(4, 4000));
    let patch = |bytes| client.request(Method::PATCH, &location).body(bytes);
    let first_chunk = patch(upload.slice(..1000)).send().await;
    assert_eq!(first_chunk.unwrap().status(), 202);
    cluster.links.limit_ingress(2 << 20);
    let download = client.blob(REPOSITORY, &remote.blobs[1].0).await.unwrap();
    let frozen = cluster.freeze_blobs(stalled);
    let frozen_at = Instant::now();
    origin.pause(0);
    cluster.links.limit_ingress(0);
    let before_detection = async {
        let pull = timeout(PROMPT, client.pull("all/app", "local", &local));
        pull.await.expect("local blobs are served").unwrap();
    };
    let detection = async {
        let fails = || async { (health(&cluster, stalled, "pushes").await == 503).then_some(()) };
        eventually("the stall is detected", DETECTION_TIMEOUT, fails).await;
        println!("detected after {:?}", frozen_at.elapsed());
    };
    let (downloaded, new_pull, ..) = tokio::join!(
        timeout(TIMEOUT, download.bytes()),
        timeout(TIMEOUT, client.pull(REPOSITORY, "v1", &remote)),
        assert_refused(patch(upload.slice(1000..2000)), DETECTION_TIMEOUT),
        before_detection,
        detection,
    );
    assert!(downloaded.unwrap().unwrap() == remote.blobs[1].1);
    new_pull.unwrap().unwrap();
    assert!(cluster.metric(stalled, PASSED_METRIC).await >= 2.0);

    assert_eq!(health(&cluster, stalled, "pulls").await, 200);
    let post = client.request(Method::POST, "/v2/all/app/blobs/uploads/");
    assert_refused(post, PROMPT).await;
    client.pull("all/app", "local", &local).await.unwrap();
    for i in [a, b] {
        let status = eventually("the stall is shared", PROMPT, || async {
            let status = cluster.status(i).await?;
            (status["healthy"] == false).then_some(status)
        })
        .await;
        let volumes = stalled_volumes(&status, cluster.name(stalled));
        assert_eq!(volumes[0]["kind"], "blobs", "{status}");
        assert!(volumes[0]["directory"].as_str().unwrap().ends_with("blobs"));
        assert_eq!(status["failure_tolerance"], 0, "{status}");
        assert_eq!(health(&cluster, i, "pushes").await, 200);
    }

    // A paused process does not blame its disk.
    sleep_until(frozen_at + PAUSE_DURATION).await;
    origin.resume(0);
    let pull = timeout(TIMEOUT, client.pull("hub/team/app", "v1", &cached));
    pull.await.unwrap().unwrap();

    let mut pushed = Vec::new();
    for (n, i) in [a, b, a, b].into_iter().enumerate() {
        let (tag, pusher) = (format!("v{n}"), cluster.client(i));
        let image = Image::new(&tag, vec![random_bytes(10 + n as u64, MIB)]);
        let failed_copies = cluster.metric(i, FAILED_COPIES_METRIC).await;
        let push = timeout(PROMPT, pusher.push("all/app", &tag, &image)).await;
        assert_eq!(push.expect("the push is not delayed").unwrap(), 201);
        assert_eq!(cluster.metric(i, FAILED_COPIES_METRIC).await, failed_copies);
        let pull = timeout(PROMPT, client.pull("all/app", &tag, &image)).await;
        pull.expect("new layers are streamed").unwrap();
        pushed.push(image);
    }
    let repair_failure = "failed to replicate a blob to this node";
    assert_eq!(count_log_lines(&cluster, stalled, repair_failure), 0);

    drop(frozen);
    cluster.wait_healthy(TIMEOUT).await;
    assert_eq!(health(&cluster, stalled, "pushes").await, 200);
    resume_upload(&client, &location, &upload).await;
    let staging = cluster.data_dir(stalled).join("blobs/staging");
    eventually(
        "repair catches up and staging is empty",
        TIMEOUT,
        || async {
            let mut blobs = pushed.iter().flat_map(|image| &image.blobs);
            let is_repaired =
                blobs.all(|(digest, _)| blob_file(&cluster, stalled, digest.hex()).exists());
            (is_repaired && staging.read_dir().unwrap().count() == 0).then_some(())
        },
    )
    .await;
    assert_eq!(count_log_lines(&cluster, stalled, STALL_MESSAGE), 1);
    assert_eq!(count_log_lines(&cluster, stalled, RECOVERY_MESSAGE), 1);
    assert_eq!(count_log_lines(&cluster, stalled, "are missing"), 0);
    assert_eq!(count_log_lines(&origin, 0, STALL_MESSAGE), 0);

    // A node that starts on a frozen volume reports the stall, and continues after the thaw.
    cluster.stop(stalled);
    let frozen = cluster.freeze_blobs(stalled);
    cluster.run(stalled);
    let ops = Client::new(&cluster.ops(stalled));
    eventually("startup reports the stall", TIMEOUT, || async {
        let response = ops.get("/readyz?for=writes").await.ok()?;
        let text = response.text().await.ok()?;
        let is_logged = count_log_lines(&cluster, stalled, STALL_MESSAGE) > 1;
        (is_logged && text.contains("the blob volume is stalled")).then_some(())
    })
    .await;
    drop(frozen);
    cluster.wait_ready(TIMEOUT).await;
}
