//! Tests blob upload sessions. An upload can continue through any region and survives restarts and
//! broken connections. A rejected request leaves the session unchanged.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use reqwest::{Body, Method, Response};
use roadstead::model::oci::{Algorithm, Digest};
use tokio_util::task::TaskTracker;

use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead};
use crate::harness::wait::eventually;
use crate::replication::replicas::set_copies;

/// Starts an upload and returns its location.
async fn start_upload(client: &Client, query: &str) -> String {
    let path = format!("/v2/uploads/app/blobs/uploads/{query}");
    let started = client.request(Method::POST, &path).send().await.unwrap();
    assert_eq!(started.status(), 202);
    location(&started)
}

fn location(response: &Response) -> String {
    response.headers()["location"].to_str().unwrap().to_owned()
}

async fn patch(client: &Client, path: &str, start_offset: usize, bytes: Bytes) -> Response {
    let range = format!("{start_offset}-{}", start_offset + bytes.len() - 1);
    let request = client.request(Method::PATCH, path);
    let request = request.header("content-range", range).body(bytes);
    request.send().await.unwrap()
}

async fn put(client: &Client, path: &str, digest: &Digest, bytes: Bytes) -> Response {
    let request = client.request(Method::PUT, path);
    let request = request.query(&[("digest", digest.to_string())]).body(bytes);
    request.send().await.unwrap()
}

/// Returns the status code and `Range` header of an upload status request.
async fn upload_status(client: &Client, path: &str) -> (u16, String) {
    let response = client.get(path).await.unwrap();
    let range = response.headers().get("range");
    let range = range.map(|range| range.to_str().unwrap().to_owned());
    (response.status().as_u16(), range.unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_continues_through_any_region() {
    let cluster = Cluster::start(3).await;
    let clients = [0, 1, 2].map(|i| cluster.client(i));
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        let bytes = random_bytes(1, 3_000_000);
        let digest = Digest::of(algorithm, &bytes);
        let path = start_upload(&clients[0], "").await;
        for (i, at) in (0..2_500_000).step_by(500_000).enumerate() {
            let client = &clients[(i + 1) % 3];
            let response = patch(client, &path, at, bytes.slice(at..at + 500_000)).await;
            assert_eq!(response.status(), 202, "chunk {i}");
            assert_eq!(location(&response), path);
            let range = format!("0-{}", at + 499_999);
            assert_eq!(response.headers()["range"].to_str().unwrap(), range);
            assert_eq!(upload_status(&clients[i % 3], &path).await, (204, range));
        }
        for client in &clients {
            let stale = patch(client, &path, 0, bytes.slice(..10)).await;
            assert_eq!(stale.status(), 416);
            assert_eq!(stale.headers()["range"], "0-2499999");
            assert_eq!(location(&stale), path);
        }
        let done = put(&clients[2], &path, &digest, bytes.slice(2_500_000..)).await;
        assert_eq!(done.status(), 201);
        for client in &clients {
            let again = client.blob("uploads/app", &digest).await.unwrap();
            assert_eq!(again.bytes().await.unwrap(), bytes);
            // Simulate a client that missed the response and retries.
            let retried = put(client, &path, &digest, bytes.slice(2_500_000..)).await;
            assert_eq!(retried.status(), 201);
            assert_eq!(upload_status(client, &path).await.0, 404);
        }
    }
    let path = start_upload(&clients[1], "").await;
    let wrong = put(&clients[2], &path, &sha256(b"other"), Bytes::from("some")).await;
    assert_eq!(wrong.status(), 400);
    let path = start_upload(&clients[1], "").await;
    let canceled = clients[0].request(Method::DELETE, &path).send().await;
    assert_eq!(canceled.unwrap().status(), 204);
    for client in &clients {
        assert_eq!(upload_status(client, &path).await.0, 404);
        let other = path.replace("uploads/app", "another/app");
        assert_eq!(upload_status(client, &other).await.0, 404);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_survives_node_restart() {
    let mut cluster = Cluster::start_with(3, &[("ROADSTEAD_NODE__FINISH_SECONDS", "1")]).await;
    let client = cluster.client(1);
    let bytes = random_bytes(2, 2_000_000);
    let path = start_upload(&cluster.client(0), "").await;
    let empty = start_upload(&cluster.client(0), "?digest-algorithm=sha512").await;
    let response = patch(&client, &path, 0, bytes.slice(..1_500_000)).await;
    assert_eq!(response.status(), 202);
    cluster.kill(0);
    // A request that arrives while the owning node is down waits for it to return.
    let (held, ()) = tokio::join!(upload_status(&client, &path), async {
        cluster.run(0);
    });
    assert_eq!(held, (204, "0-1499999".to_owned()));
    let response = patch(&client, &path, 1_500_000, bytes.slice(1_500_000..)).await;
    assert_eq!(response.status(), 202);
    cluster.wait_ready(Duration::from_secs(60)).await;

    // A clean stop keeps idle sessions, and one whose request it cuts off.
    let owner = cluster.client(0);
    let busy = start_upload(&owner, "").await;
    let response = patch(&owner, &busy, 0, Bytes::from("123")).await;
    assert_eq!(response.status(), 202);
    let stalled = owner.request(Method::PATCH, &busy);
    let mut stalled = Box::pin(stalled.body(stalling_body(Bytes::from("45"))).send());
    let has_arrived = || async { (upload_status(&owner, &busy).await.1 == "0-4").then_some(()) };
    tokio::select! {
        _ = &mut stalled => panic!("the server responded to an unfinished body"),
        () = eventually("the bytes have arrived", Duration::from_secs(10), has_arrived) => {}
    }
    assert!(cluster.stop(0).success());
    drop(stalled);
    cluster.run(0);
    cluster.wait_ready(Duration::from_secs(60)).await;
    let (status, range) = upload_status(&client, &busy).await;
    assert_eq!(status, 204);
    // The unacknowledged bytes may or may not have been written.
    let offset = range.strip_prefix("0-").unwrap().parse::<usize>().unwrap() + 1;
    assert!(offset >= 3, "{range}");
    let rest = Bytes::from("12345678").slice(offset..);
    let done = put(&client, &busy, &sha256(b"12345678"), rest).await;
    assert_eq!(done.status(), 201);

    let digest = sha256(&bytes);
    let done = put(&cluster.client(0), &path, &digest, Bytes::new()).await;
    assert_eq!(done.status(), 201);
    let pulled = client.blob("uploads/app", &digest).await.unwrap();
    assert_eq!(pulled.bytes().await.unwrap(), bytes);
    let digest = Digest::of(Algorithm::Sha512, b"late");
    let done = put(&client, &empty, &digest, Bytes::from("late")).await;
    assert_eq!(done.status(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_a_node_that_finishes_an_upload_before_it_stops() {
    let cluster = Cluster::start(3).await;
    let (owner, timeout) = (cluster.client(0), Duration::from_secs(20));
    let path = start_upload(&owner, "").await;
    let stalled = owner.request(Method::PATCH, &path);
    let stalled = stalled.body(stalling_body(Bytes::from("12"))).send();
    let stop = async {
        let has_arrived =
            || async { (upload_status(&owner, &path).await.1 == "0-1").then_some(()) };
        eventually("the bytes have arrived", timeout, has_arrived).await;
        cluster.begin_stop(0);
        let is_reported = || async {
            let status = cluster.status(1).await?;
            let is_named = status["reasons"].to_string().contains("is shutting down");
            is_named.then_some(status)
        };
        eventually("the status reports the shutdown", timeout, is_reported).await
    };
    let status = tokio::select! {
        _ = stalled => panic!("the upload was cut off"),
        status = stop => status,
    };
    assert_eq!(status["healthy"], false);
    assert_eq!(status["failure_tolerance"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_on_unreachable_node_returns_503() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(1);
    let path = start_upload(&cluster.client(0), "").await;
    cluster.kill(0);
    let response = patch(&client, &path, 0, Bytes::from("abc")).await;
    assert_eq!(response.status(), 503);
    assert_eq!(response.headers()["retry-after"], "10");
    assert!(response.text().await.unwrap().contains("region r1"));
}

/// Returns a body that sends `bytes` and then stalls until it is dropped.
fn stalling_body(bytes: Bytes) -> Body {
    let chunks = stream::unfold(Some(bytes), |bytes| async {
        match bytes {
            Some(bytes) => Some((Ok::<_, io::Error>(bytes), None)),
            None => std::future::pending().await,
        }
    });
    Body::wrap_stream(chunks)
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_does_not_wait_for_stalled_connection() {
    let cluster = Cluster::start(3).await;
    let (client, other) = (cluster.client(0), cluster.client(2));
    let path = start_upload(&client, "").await;
    let stalled = client.request(Method::PATCH, &path);
    let stalled = stalled.body(stalling_body(Bytes::from("12345"))).send();
    let retry = async {
        eventually(
            "the bytes have arrived",
            Duration::from_secs(10),
            || async { (upload_status(&other, &path).await.1 == "0-4").then_some(()) },
        )
        .await;
        patch(&other, &path, 5, Bytes::from("678")).await
    };
    let (stalled, again) = tokio::join!(stalled, retry);
    assert_eq!(again.status(), 202);
    assert_eq!(again.headers()["range"], "0-7");
    // The superseded request is either rejected or disconnected.
    assert!(stalled.is_err() || stalled.unwrap().status() == 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_request_can_be_resent_in_full() {
    let cluster = Cluster::start(3).await;
    let rest = random_bytes(3, 3 << 20);
    let digest = sha256(&[&b"12"[..], &rest].concat());
    for (method, through) in [(Method::PUT, 0), (Method::PATCH, 0), (Method::PUT, 2)] {
        let client = cluster.client(through);
        let path = start_upload(&cluster.client(0), "").await;
        let sent = client.request(Method::PATCH, &path).body("12").send();
        assert_eq!(sent.await.unwrap().status(), 202);
        let stalled = client.request(method.clone(), &path);
        let stalled = stalled.query(&[("digest", digest.to_string())]);
        let stalled = stalled.body(stalling_body(rest.slice(..2 << 20))).send();
        let has_arrived = || async { (cluster.staged_bytes(0) > 1 << 20).then_some(()) };
        tokio::select! {
            _ = stalled => panic!("the server responded to an unfinished body"),
            () = eventually("the bytes have arrived", Duration::from_secs(10), has_arrived) => {}
        }
        // The client does not know how much arrived, so it resends the whole body.
        let again = client.request(method, &path);
        let again = again.query(&[("digest", digest.to_string())]);
        let again = again.body(rest.clone()).send().await.unwrap();
        assert!(again.status().is_success(), "{:?}", again.text().await);
        let blob = put(&client, &path, &digest, Bytes::new()).await;
        assert_eq!(blob.status(), 201);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_resumes_from_reported_offset() {
    let cluster = Cluster::start(3).await;
    for through in [0, 2] {
        let client = cluster.client(through);
        let path = start_upload(&cluster.client(0), "").await;
        let stalled = client.request(Method::PATCH, &path);
        let stalled = stalled.body(stalling_body(Bytes::from("12345"))).send();
        let has_arrived =
            || async { (upload_status(&client, &path).await.1 == "0-4").then_some(()) };
        tokio::select! {
            _ = stalled => panic!("the server responded to an unfinished body"),
            () = eventually("the bytes have arrived", Duration::from_secs(10), has_arrived) => {}
        }
        let digest = sha256(b"12345678");
        let rest = put(&client, &path, &digest, Bytes::from("678")).await;
        assert_eq!(rest.status(), 201, "through region {through}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn length_mismatch_leaves_upload_unchanged() {
    let cluster = Cluster::start(2).await;
    let path = start_upload(&cluster.client(0), "").await;
    let digest = sha256(b"12345678");
    for client in [cluster.client(0), cluster.client(1)] {
        let streamed = |range: &'static str, bytes: &'static str| {
            let chunks = stream::iter([Ok::<_, io::Error>(Bytes::from(bytes))]);
            let request = client.request(Method::PATCH, &path);
            let request = request.header("content-range", range);
            request.body(Body::wrap_stream(chunks)).send()
        };
        let (_, before) = upload_status(&client, &path).await;
        let at = if before == "0-0" { 0 } else { 4 };
        let (long, right) = match at {
            0 => ("0-9", "0-3"),
            _ => ("4-9", "4-7"),
        };
        let refused = streamed(long, "12").await.unwrap();
        assert_eq!(refused.status(), 400);
        assert!(refused.text().await.unwrap().contains("SIZE_INVALID"));
        assert_eq!(upload_status(&client, &path).await.1, before);
        let bytes = if at == 0 { "1234" } else { "5678" };
        assert_eq!(streamed(right, bytes).await.unwrap().status(), 202);
    }
    let done = put(&cluster.client(1), &path, &digest, Bytes::new()).await;
    assert_eq!(done.status(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn mounts_blob_held_by_another_region() {
    let cluster = Cluster::start_with(3, &[("ROADSTEAD_TEST__REPAIR", "off")]).await;
    let bytes = Bytes::from("mounted elsewhere");
    let digest = sha256(&bytes);
    let pushed = cluster
        .client(0)
        .push_blob("mount/from", &digest, bytes.clone())
        .await;
    assert_eq!(pushed.unwrap(), 201);
    for (i, query) in [
        (0, "&from=mount/from"),
        (1, "&from=mount/from"),
        (2, ""),
        (0, ""),
    ]
    .into_iter()
    .enumerate()
    .map(|(n, (region, query))| ((n, region), query))
    {
        let (n, region) = i;
        let client = cluster.client(region);
        let to = format!("mount/to-{n}");
        let path = format!("/v2/{to}/blobs/uploads/?mount={digest}{query}");
        let mounted = client.request(Method::POST, &path).send().await.unwrap();
        assert_eq!(mounted.status(), 201, "{path} at region {region}");
        assert_eq!(location(&mounted), format!("/v2/{to}/blobs/{digest}"));
        for reader in 0..3 {
            let read = cluster.client(reader).blob(&to, &digest).await.unwrap();
            assert_eq!(read.bytes().await.unwrap(), bytes);
        }
    }
    for query in ["&from=mount/none", "&from=NOT-A-NAME"] {
        let path = format!("/v2/mount/to/blobs/uploads/?mount={digest}{query}");
        let client = cluster.client(1);
        let fallback = client.request(Method::POST, &path).send().await.unwrap();
        assert_eq!(fallback.status(), 202, "{query}");
    }
}

/// The client was told that the layer exists, so the push must not fail with an unknown blob.
#[tokio::test(flavor = "multi_thread")]
async fn push_waits_while_layer_holder_restarts() {
    let mut cluster = Cluster::start_with(3, &[("ROADSTEAD_TEST__REPAIR", "off")]).await;
    set_copies(&cluster, 1, 1).await;
    let image = Image::small("held");
    for (digest, bytes) in &image.blobs {
        let client = cluster.client(0);
        let pushed = client.push_blob("held/app", digest, bytes.clone()).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    let client = cluster.client(1);
    for (digest, _) in &image.blobs {
        let path = format!("/v2/held/app/blobs/{digest}");
        let head = client.request(Method::HEAD, &path).send().await;
        assert_eq!(head.unwrap().status(), 200);
    }
    cluster.kill(0);
    let manifest = image.manifest.clone();
    let put = TaskTracker::new()
        .spawn(async move { client.put_manifest("held/app", "v1", manifest).await });
    eventually("the push is held", Duration::from_secs(10), || async {
        (cluster.metric(1, "roadstead_held_requests").await > 0.0).then_some(())
    })
    .await;
    cluster.run(0);
    let put = put.await.expect("no panic").unwrap();
    assert_eq!(put.status(), 201, "{}", put.text().await.unwrap());
    for i in 0..3 {
        let pulled = cluster.client(i).pull("held/app", "v1", &image).await;
        pulled.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_accepts_already_counted_layer() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    expect_success(&roadstead(
        &cluster,
        &["policy", "set", "uploads", "quota=100kB", "-o", "json"],
    ));
    let [counted, new, wrong] = [1, 2, 3].map(|seed| random_bytes(seed, 60_000));
    let image = Image::new("base", vec![counted.clone()]);
    assert_eq!(
        client.push("uploads/base", "v1", &image).await.unwrap(),
        201
    );
    for (bytes, digest, status) in [
        // Without the content, a client cannot tell which digests are counted.
        (&wrong, sha256(&counted), 400),
        (&wrong, sha256(&new), 400),
        (&counted, sha256(&counted), 201),
        (&new, sha256(&new), 403),
    ] {
        // crane sends the size with a PATCH, and the digest only with an empty PUT.
        let path = start_upload(&client, "").await;
        assert_eq!(patch(&client, &path, 0, bytes.clone()).await.status(), 202);
        assert_eq!(
            put(&client, &path, &digest, Bytes::new()).await.status(),
            status
        );
        let path = start_upload(&client, "").await;
        assert_eq!(
            put(&client, &path, &digest, bytes.clone()).await.status(),
            status
        );
        let path = format!("/v2/uploads/app/blobs/uploads/?digest={digest}");
        let post = client.request(Method::POST, &path).body(bytes.clone());
        assert_eq!(post.send().await.unwrap().status(), status);
    }
    assert_eq!(
        client
            .blob("uploads/app", &sha256(&new))
            .await
            .unwrap()
            .status(),
        404
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_chunk_can_be_repeated_through_any_region() {
    let cluster = Cluster::start(2).await;
    let (client, blob) = (cluster.client(0), random_bytes(7, 3000));
    let path = start_upload(&client, "").await;
    assert_eq!(
        patch(&client, &path, 0, blob.slice(..1000)).await.status(),
        202
    );
    let request = client
        .request(Method::PATCH, &path)
        .header("content-range", "1000-2999");
    let cut = request.body(stalling_body(blob.slice(1000..2000))).send();
    let arrived = eventually(
        "half of the chunk has arrived",
        Duration::from_secs(30),
        || async { (upload_status(&client, &path).await.1 == "0-1999").then_some(()) },
    );
    tokio::select! {
        response = cut => panic!("{response:?}"),
        () = arrived => {}
    }
    let other = cluster.client(1);
    // A large body would still be on its way to the owner when the owner rejects it.
    let large = random_bytes(8, 4 << 20);
    for _ in 0..10 {
        assert_eq!(patch(&other, &path, 0, large.clone()).await.status(), 416);
    }
    assert_eq!(
        patch(&other, &path, 1000, blob.slice(1000..))
            .await
            .status(),
        202
    );
    assert_eq!(
        patch(&other, &path, 1000, blob.slice(1000..))
            .await
            .status(),
        416
    );
    assert_eq!(
        put(&client, &path, &sha256(&blob), Bytes::new())
            .await
            .status(),
        201
    );
}
