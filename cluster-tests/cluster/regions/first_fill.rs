//! Tests the first fill: a new region fails the load balancer's health checks until it has the
//! running and the recently used images.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use reqwest::Method;
use roadstead::util::durability::volume_space;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok};
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{roadstead, run_line};
use crate::harness::replicas::blob_file;
use crate::harness::report_duration;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The region that has the only replica of the image `held`.
const HOLDER: usize = 1;

/// Returns the status code of a GET request, or 0 if there is no response.
async fn code(client: &Client, path: &str) -> u16 {
    let response = client.get(path).await;
    response.map_or(0, |response| response.status().as_u16())
}

async fn wait_for_code(client: &Client, path: &str, expected: u16) {
    let description = format!("{path} returns {expected}");
    eventually(&description, TIMEOUT, || async {
        (code(client, path).await == expected).then_some(())
    })
    .await;
}

async fn report_running(cluster: &Cluster, images: Vec<String>) {
    let client = cluster.client(0);
    let body = json!({"images": images});
    expect_ok(call(&client, Method::PUT, "/api/v1/in-use/prod", &body).await);
}

fn has_image(cluster: &Cluster, i: usize, image: &Image) -> bool {
    let mut digests = image.blobs.iter().map(|(digest, _)| digest);
    digests.all(|digest| blob_file(cluster, i, digest.hex()).exists())
}

/// Starts a cluster in which no first fill can finish. Of its three images, `open` is running,
/// `forbidden` is running but restricted to r1, and `held` is only on the stopped learner r2.
async fn start_with_unreachable_image(has_witness: bool) -> Cluster {
    let mut cluster = Cluster::start(1).await;
    cluster.add_region("r2", "learner").await;
    if has_witness {
        cluster.add_region("witness", "witness").await;
    }
    // A region that joins an empty cluster has nothing to wait for.
    cluster.wait_ready(TIMEOUT).await;
    cluster.wait_healthy(TIMEOUT).await;
    run_line(&cluster, "policy set open ack=1", true);
    run_line(&cluster, "policy set forbidden regions=r1 ack=1", true);
    run_line(&cluster, "policy set held regions=r2 ack=1", true);
    for (i, name) in [(0, "open"), (0, "forbidden"), (HOLDER, "held")] {
        let client = cluster.client(i);
        let image = Image::small(name);
        assert_eq!(client.push(name, "v1", &image).await.unwrap(), 201);
    }
    report_running(&cluster, vec!["open:v1".into(), "forbidden:v1".into()]).await;
    cluster.kill(HOLDER);
    run_line(&cluster, "policy set held regions=*", true);
    cluster
}

/// Waits until r1 shows that region `i` is up and has one of the two images of its set. Returns
/// that status.
async fn wait_until_stuck(cluster: &Cluster, i: usize) -> Value {
    eventually("the new region has one of two images", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let mut regions = status["regions"].as_array()?.iter();
        let region = regions.find(|region| region["name"] == cluster.name(i))?;
        let fill = &region["first_fill"];
        let is_stuck =
            region["state"] == "up" && fill["done_images"] == 1 && fill["total_images"] == 2;
        is_stuck.then_some(status)
    })
    .await
}

/// Kills and starts region `i`, and waits until it has registered its start.
async fn restart(cluster: &mut Cluster, i: usize) {
    cluster.kill(i);
    cluster.run(i);
    wait_for_code(&Client::new(&cluster.ops(i)), "/readyz?for=writes", 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_region_is_a_planned_outage_until_an_operator_ends_the_wait() {
    let mut cluster = start_with_unreachable_image(false).await;
    let new = cluster.add_region("r3", "learner").await;
    let status = wait_until_stuck(&cluster, new).await;
    let mut conditions = status["conditions"].as_array().unwrap().iter();
    let condition = conditions.find(|condition| condition["code"] == "first_fill");
    assert_eq!(condition.unwrap()["severity"], "notice");
    assert!(has_image(&cluster, new, &Image::small("open")));
    assert!(!has_image(&cluster, new, &Image::small("forbidden")));

    let client = cluster.client(new);
    for purpose in ["pulls", "fresh", "pushes"] {
        wait_for_code(&client, &format!("/healthz?for={purpose}&planned=404"), 404).await;
        assert_eq!(code(&client, &format!("/healthz?for={purpose}")).await, 503);
    }
    assert_eq!(code(&client, "/healthz?for=rollout").await, 200);
    assert_eq!(code(&Client::new(&cluster.ops(new)), "/readyz").await, 200);
    let open = Image::small("open");
    client.pull("open", "v1", &open).await.unwrap();

    // The set is fixed, so neither this push nor the restart changes it.
    let later = Image::small("later");
    assert_eq!(client.push("open", "v2", &later).await.unwrap(), 201);
    restart(&mut cluster, new).await;
    assert_eq!(code(&cluster.client(new), "/healthz").await, 503);
    wait_until_stuck(&cluster, new).await;

    run_line(&cluster, "region end-wait nowhere", false);
    let output = run_line(&cluster, "region end-wait r3", true);
    assert!(output.contains("r3 no longer waits"), "{output}");
    assert_eq!(code(&cluster.client(new), "/healthz").await, 200);
    restart(&mut cluster, new).await;
    assert_eq!(code(&cluster.client(new), "/healthz").await, 200);
    let output = run_line(&cluster, "region end-wait r3", true);
    assert!(output.contains("nothing was changed"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unfilled_region_passes_only_with_a_quorum_and_no_other_region() {
    let mut cluster = start_with_unreachable_image(true).await;
    let new = cluster.add_region("r3", "voter").await;
    wait_until_stuck(&cluster, new).await;
    let client = cluster.client(new);

    cluster.partition(new);
    eventually("the new region has lost its quorum", TIMEOUT, || async {
        assert_eq!(code(&client, "/healthz?for=pulls").await, 503);
        (code(&client, "/healthz?for=pushes&planned=404").await == 503).then_some(())
    })
    .await;
    assert_eq!(code(&client, "/healthz?for=pulls").await, 503);
    cluster.heal();

    // The witness and the new region are a quorum.
    cluster.kill(0);
    wait_for_code(&client, "/healthz?for=pulls", 200).await;
    cluster.run(0);
    wait_for_code(&client, "/healthz?for=pulls", 503).await;

    cluster.run(HOLDER);
    run_line(&cluster, "status --wait-healthy --timeout 3m", true);
    assert_eq!(code(&client, "/healthz?for=pulls").await, 200);
    assert!(has_image(&cluster, new, &Image::small("held")));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn wait_ends_for_a_remote_learner_and_when_the_missing_image_is_deleted() {
    let mut cluster = start_with_unreachable_image(false).await;
    let remote = cluster.add_region("r3", "learner").await;
    wait_until_stuck(&cluster, remote).await;
    let new = cluster.add_region("r4", "learner").await;
    wait_until_stuck(&cluster, new).await;

    eventually("r3 is remote", TIMEOUT, || async {
        let output = roadstead(&cluster, &["region", "remote", "r3"]);
        output.status.success().then_some(())
    })
    .await;
    wait_for_code(&cluster.client(remote), "/healthz", 200).await;
    assert_eq!(code(&cluster.client(new), "/healthz").await, 503);

    let path = format!("/v2/held/manifests/{}", Image::small("held").digest);
    let (status, body) = call(&cluster.client(0), Method::DELETE, &path, &Value::Null).await;
    assert_eq!(status, 202, "{body}");
    wait_for_code(&cluster.client(new), "/healthz", 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_fill_leaves_disk_space_for_pushes_and_resumes_when_it_fits() {
    let mut cluster = Cluster::start(1).await;
    run_line(&cluster, "policy set app ack=1 copies=1", true);
    let image = Image::small("app");
    let pushed = cluster.client(0).push("app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);

    // Blob writes leave twice the reserve free. This leaves half of the headroom on top of that.
    let (total, free) = volume_space(cluster.dir()).unwrap();
    let headroom = (total / 20).min(10 << 30);
    let reserve = free.saturating_sub(headroom / 2) / 2;
    let new = cluster.add_stopped("r2", "learner").await;
    let setting = ("ROADSTEAD_TEST__RESERVE".to_owned(), reserve.to_string());
    cluster.set_region_env(new, vec![setting]);
    cluster.run(new);
    eventually("the status reports the full disk", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let mut conditions = status["conditions"].as_array()?.iter();
        let fill = conditions.find(|condition| condition["code"] == "first_fill")?;
        let message = fill["message"].as_str()?;
        message.contains("its disk is full").then_some(())
    })
    .await;
    assert!(!has_image(&cluster, new, &image));
    assert_eq!(code(&cluster.client(new), "/healthz").await, 503);

    cluster.set_region_env(new, Vec::new());
    restart(&mut cluster, new).await;
    wait_for_code(&cluster.client(new), "/healthz", 200).await;
    assert!(has_image(&cluster, new, &image));
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_the_set_as_stored_when_the_first_fill_ends() {
    let mut cluster = Cluster::start(1).await;
    for (repository, tag, image) in (0..10).map(numbered_image) {
        let pushed = cluster.client(0).push(&repository, &tag, &image).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    let new = cluster.add_stopped("r2", "learner").await;
    cluster.run(new);
    wait_for_code(&cluster.client(new), "/healthz?for=pulls", 200).await;
    let status = cluster.status(new).await.unwrap();
    assert_eq!(status["regions"][1]["share"]["ratio"], 1.0, "{status}");
}

const IMAGES: u64 = 10_000;
const REPOSITORIES: u64 = 100;
const LAYER_BYTES: usize = 24 << 10;
const LINK_BYTES_PER_SECOND: u64 = 2 << 20;

/// Returns the repository, the tag and the content of image `n`. All images have the same config.
fn numbered_image(n: u64) -> (String, String, Image) {
    let image = Image::new("shared", vec![random_bytes(n + 1, LAYER_BYTES)]);
    (format!("app{}", n % REPOSITORIES), format!("v{n}"), image)
}

/// Pushes the layer and the manifest of image `n`, whose repository must have the config.
async fn push_without_config(client: Client, n: u64) {
    let (repository, tag, image) = numbered_image(n);
    let (digest, layer) = image.blobs[1].clone();
    let path = format!("/v2/{repository}/blobs/uploads/?digest={digest}");
    let uploaded = client.request(Method::POST, &path).body(layer).send().await;
    assert_eq!(uploaded.unwrap().status(), 201);
    let put = client.put_manifest(&repository, &tag, image.manifest).await;
    assert_eq!(put.unwrap().status(), 201);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn region_behind_a_slow_link_enters_service_in_a_tenth_of_its_fill() {
    let mut cluster = Cluster::start_with(1, &[("ROADSTEAD_RAFT__PROFILE", "continental")]).await;
    let first = cluster.client(0);
    // The running images are the oldest, so they are not among the recent ones.
    let running = Vec::from_iter((0..REPOSITORIES).map(numbered_image));
    for (repository, tag, image) in &running {
        assert_eq!(first.push(repository, tag, image).await.unwrap(), 201);
    }
    stream::iter(REPOSITORIES..IMAGES)
        .for_each_concurrent(32, |n| push_without_config(first.clone(), n))
        .await;
    let names = running
        .iter()
        .map(|(repository, tag, _)| format!("{repository}:{tag}"));
    report_running(&cluster, names.collect()).await;

    let new = cluster.add_stopped("r2", "learner").await;
    cluster.set_round_trip(Duration::from_millis(80));
    cluster.slow_link(0, new, LINK_BYTES_PER_SECOND);
    let started_at = Instant::now();
    cluster.run(new);
    wait_for_code(&Client::new(&cluster.ops(new)), "/readyz?for=writes", 200).await;
    println!("until the node has caught up: {:.2?}", started_at.elapsed());
    wait_for_code(&cluster.client(new), "/healthz?for=pulls", 200).await;
    let until_healthy = started_at.elapsed();
    let status = cluster.status(0).await.unwrap();
    let missing = status["under_replicated_blobs"].as_u64().unwrap();
    assert!(missing >= IMAGES / 10 * 9, "only {missing} blobs are left");
    for (repository, _, image) in &running {
        assert!(has_image(&cluster, new, image), "{repository}");
    }
    assert!(has_image(&cluster, new, &numbered_image(IMAGES - 1).2));

    cluster.wait_healthy(Duration::from_secs(600)).await;
    let whole_fill = started_at.elapsed();
    println!("the whole fill: {whole_fill:.2?}");
    report_duration(
        "until the health checks pass",
        until_healthy,
        whole_fill / 10,
    );
}
