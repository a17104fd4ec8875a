//! Tests data residency (the `regions` policy). Excluded regions serve pulls and accept pushes, but
//! store no blobs.

use std::time::Duration;

use reqwest::Method;

use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::damage::files_under;
use crate::harness::replicas::blob_file;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::{policy, set};

const REPOSITORY: &str = "eu/app";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns how many of the image's blobs have a file in region `i`.
fn stored_blob_count(cluster: &Cluster, i: usize, image: &Image) -> usize {
    let blobs = image.blobs.iter();
    let stored = blobs.filter(|(digest, _)| blob_file(cluster, i, digest.hex()).exists());
    stored.count()
}

/// Pulls a blob and returns its `roadstead-source` header.
async fn source(client: &Client, image: &Image, blob: usize) -> String {
    let response = client.blob(REPOSITORY, &image.blobs[blob].0).await.unwrap();
    assert_eq!(response.status(), 200);
    response.headers()["roadstead-source"]
        .to_str()
        .unwrap()
        .to_owned()
}

/// Waits until every region has every blob of the image.
async fn wait_everywhere(cluster: &Cluster, image: &Image) {
    for i in 0..cluster.len() {
        let has_all_blobs =
            || async { (stored_blob_count(cluster, i, image) == image.blobs.len()).then_some(()) };
        eventually("the image is in every region", TIMEOUT, has_all_blobs).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn excluded_region_stores_no_blobs() {
    let mut cluster = Cluster::start(3).await;
    set(&cluster, 0, &["set", "eu", "regions=r2,r1"]);
    let pulled = Image::new("pulled", vec![random_bytes(1, 3 << 20)]);
    let allowed = cluster.client(0);
    assert_eq!(allowed.push(REPOSITORY, "v1", &pulled).await.unwrap(), 201);
    let excluded = cluster.client(2);
    excluded.pull(REPOSITORY, "v1", &pulled).await.unwrap();
    for blob in 0..2 {
        let from = source(&excluded, &pulled, blob).await;
        assert!(from.starts_with("peer:"), "{from}");
    }
    assert_eq!(stored_blob_count(&cluster, 2, &pulled), 0);

    // Pushes are forwarded, whether a blob arrives in one request or several.
    let pushed = Image::new("pushed", vec![random_bytes(2, 5 << 20), random_bytes(3, 9)]);
    assert_eq!(excluded.push(REPOSITORY, "v2", &pushed).await.unwrap(), 201);
    let single = random_bytes(4, 70_000);
    let digest = crate::harness::client::sha256(&single);
    let path = format!("/v2/{REPOSITORY}/blobs/uploads/?digest={digest}");
    let posted = excluded
        .request(Method::POST, &path)
        .body(single)
        .send()
        .await;
    assert_eq!(posted.unwrap().status(), 201);
    let path = format!("/v2/{REPOSITORY}/blobs/{digest}");
    let head = excluded.request(Method::HEAD, &path).send().await.unwrap();
    assert_eq!(
        head.status(),
        200,
        "the blob is visible before a manifest references it"
    );
    assert!(!blob_file(&cluster, 2, digest.hex()).exists());
    for i in 0..3 {
        let client = cluster.client(i);
        client.pull(REPOSITORY, "v2", &pushed).await.unwrap();
        let expected_count = if i == 2 { 0 } else { pushed.blobs.len() };
        assert_eq!(
            stored_blob_count(&cluster, i, &pushed),
            expected_count,
            "r{}",
            i + 1
        );
    }
    assert!(files_under(&cluster.data_dir(2).join("blobs/staging")).is_empty());
    let wrong = excluded
        .push_blob(REPOSITORY, &digest, random_bytes(5, 9))
        .await;
    assert_eq!(wrong.unwrap(), 400, "the content does not match the digest");

    // Neither a restart nor repair copies the blobs to the excluded region.
    cluster.stop(2);
    cluster.run(2);
    cluster.wait_ready(TIMEOUT).await;
    let unrestricted = Image::small("anywhere");
    assert_eq!(
        allowed
            .push("other/app", "v1", &unrestricted)
            .await
            .unwrap(),
        201
    );
    wait_everywhere(&cluster, &unrestricted).await;
    cluster.wait_healthy(TIMEOUT).await;
    let excluded = cluster.client(2);
    excluded.pull(REPOSITORY, "v2", &pushed).await.unwrap();
    assert_eq!(
        stored_blob_count(&cluster, 2, &pulled) + stored_blob_count(&cluster, 2, &pushed),
        0
    );
    let status = cluster.status(0).await.unwrap();
    assert_eq!(status["regions"][2]["blobs_missing"], 0, "{status}");
    // A mount does not copy the blob to the excluded region either.
    let mount = format!(
        "/v2/eu/other/blobs/uploads/?mount={}&from={REPOSITORY}",
        pulled.blobs[1].0
    );
    let mounted = excluded.request(Method::POST, &mount).send().await.unwrap();
    assert_eq!(mounted.status(), 201);
    assert_eq!(stored_blob_count(&cluster, 2, &pulled), 0);
    // The blob may be stored once an unrestricted repository references it.
    assert_eq!(allowed.push("other/app", "v2", &pulled).await.unwrap(), 201);
    wait_everywhere(&cluster, &pulled).await;
    assert_eq!(source(&excluded, &pulled, 1).await, "local");
}

#[tokio::test(flavor = "multi_thread")]
async fn push_to_excluded_region_waits_for_allowed_region() {
    let mut cluster = Cluster::start(3).await;
    set(&cluster, 0, &["set", "eu", "regions=r2", "ack=1"]);
    cluster.kill(1);
    let (excluded, image) = (cluster.client(2), Image::small("held"));
    let (digest, bytes) = &image.blobs[1];
    let push = excluded.push_blob(REPOSITORY, digest, bytes.clone());
    let restart = async {
        let held =
            || async { (cluster.metric(2, "roadstead_held_requests").await > 0.0).then_some(()) };
        eventually("the blob is held", TIMEOUT, held).await;
        cluster.run(1);
    };
    let (pushed, ()) = tokio::join!(push, restart);
    assert_eq!(pushed.unwrap(), 201);
    assert_eq!(
        (
            stored_blob_count(&cluster, 1, &image),
            stored_blob_count(&cluster, 2, &image)
        ),
        (1, 0)
    );
    assert_eq!(excluded.push(REPOSITORY, "v1", &image).await.unwrap(), 201);
    cluster.wait_ready(TIMEOUT).await;
    cluster
        .client(0)
        .pull(REPOSITORY, "v1", &image)
        .await
        .unwrap();
    assert_eq!(stored_blob_count(&cluster, 0, &image), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_policy_with_fewer_regions_than_ack() {
    let cluster = Cluster::start(3).await;
    let assert_rejected = |args: &[&str], text: &[&str]| {
        let output = policy(&cluster, 2, args);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{args:?}: {stderr}");
        for part in text {
            assert!(stderr.contains(part), "{args:?}: {stderr}");
        }
    };
    assert_rejected(
        &["set", "eu", "regions=r1"],
        &["ack=2", "regions=r1", "only 1"],
    );
    assert_rejected(&["set", "eu", "regions=r1,r7"], &["no region r7"]);
    assert_rejected(
        &["set", "eu", "regions="],
        &["regions must be a list of region names"],
    );
    set(&cluster, 0, &["set", "eu", "regions=r1", "ack=1"]);
    assert_rejected(&["set", "eu", "ack=2"], &["ack=2", "only 1"]);
    assert_rejected(&["unset", "eu", "ack"], &["ack=2", "only 1"]);
    assert_rejected(&["set", "eu/x", "ack=3"], &["apply to eu/x"]);
    let text = set(&cluster, 1, &["show", "eu/app"]);
    assert!(text.contains("regions         r1       eu"), "{text}");
    assert!(text.contains("on-unmet        hold     default"), "{text}");
    set(&cluster, 0, &["unset", "eu", "regions", "ack"]);
    let text = set(&cluster, 1, &["show", "eu/app"]);
    assert!(text.contains("regions         *        default"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn narrowing_regions_releases_replicas() {
    let env = [
        ("ROADSTEAD_TEST__RECEIPT_TTL", "2"),
        ("ROADSTEAD_TEST__TICK", "2000"),
    ];
    let cluster = Cluster::start_with(3, &env).await;
    // Disable the recycle bin, because images in it keep their replicas.
    set(&cluster, 0, &["set", "*", "bin=none"]);
    let (image, shared) = (Image::small("narrowed"), Image::small("shared"));
    let client = cluster.client(2);
    assert_eq!(client.push(REPOSITORY, "v1", &image).await.unwrap(), 201);
    assert_eq!(client.push(REPOSITORY, "v2", &shared).await.unwrap(), 201);
    assert_eq!(client.push("other/app", "v1", &shared).await.unwrap(), 201);
    wait_everywhere(&cluster, &image).await;
    wait_everywhere(&cluster, &shared).await;
    // The allowed regions have lost a file without noticing, so r3 must keep it until they repair it.
    cluster.wait_healthy(TIMEOUT).await;
    for i in [0, 1] {
        std::fs::remove_file(blob_file(&cluster, i, image.blobs[1].0.hex())).unwrap();
    }
    set(&cluster, 1, &["set", "eu", "regions=r1,r2"]);
    let is_released = || async { (stored_blob_count(&cluster, 2, &image) == 0).then_some(()) };
    // After a pass, a node pauses for 20 times its duration, which is seconds on a busy machine.
    let next_pass = 5 * TIMEOUT;
    eventually("r3 has released its replicas", next_pass, is_released).await;
    for i in 0..3 {
        cluster
            .client(i)
            .pull(REPOSITORY, "v1", &image)
            .await
            .unwrap();
        assert_eq!(
            stored_blob_count(&cluster, i, &shared),
            shared.blobs.len(),
            "other/app keeps it"
        );
        let kept = if i == 2 { 0 } else { image.blobs.len() };
        assert_eq!(stored_blob_count(&cluster, i, &image), kept);
    }
    cluster.wait_healthy(TIMEOUT).await;
    // Uploads also link the blobs for a while, so delete those links too.
    let mut paths = vec![format!("/v2/other/app/manifests/{}", shared.digest)];
    let blobs = shared.blobs.iter();
    paths.extend(blobs.map(|(digest, _)| format!("/v2/other/app/blobs/{digest}")));
    for path in paths {
        let deleted = client.request(Method::DELETE, &path).send().await.unwrap();
        assert_eq!(deleted.status(), 202, "{path}");
    }
    let is_released = || async { (stored_blob_count(&cluster, 2, &shared) == 0).then_some(()) };
    eventually(
        "r3 releases the blobs that only other/app allowed",
        next_pass,
        is_released,
    )
    .await;
    cluster.wait_healthy(TIMEOUT).await;
    // Removing the restriction replicates the image again.
    set(&cluster, 0, &["unset", "eu", "regions"]);
    wait_everywhere(&cluster, &image).await;
}
