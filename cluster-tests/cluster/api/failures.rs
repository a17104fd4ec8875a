//! Error codes for overload and server failures. The same request succeeds once the cause is gone.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use reqwest::{Client, Method};

use crate::api::{Api, ApiResponse, send_checked};
use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

/// Limits on open uploads, per client address and per node.
const MAX_UPLOADS_PER_ADDRESS: usize = 1000;
const MAX_UPLOADS_PER_NODE: usize = 2000;

/// Returns a client that connects from `127.0.0.n`.
fn client(n: u8) -> Client {
    let address = IpAddr::from(Ipv4Addr::new(127, 0, 0, n));
    let client = Client::builder().no_proxy().local_address(address);
    client.build().unwrap()
}

impl Api {
    async fn start_upload_as(&self, client: &Client) -> ApiResponse {
        let registry = self.cluster.registry(0);
        let uploads = format!("http://{registry}/v2/app/blobs/uploads/");
        send_checked(client.post(uploads)).await
    }

    /// Opens the maximum number of uploads for `client`, and returns the location of one.
    async fn exhaust_uploads_as(&self, client: &Client) -> String {
        let started =
            stream::iter(0..MAX_UPLOADS_PER_ADDRESS).map(|_| self.start_upload_as(client));
        let started: Vec<_> = started.buffer_unordered(16).collect().await;
        let started: Vec<_> = started
            .into_iter()
            .map(|response| response.assert_status(202))
            .collect();
        started[0].header("location").to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn code_too_many_requests_at_address_upload_limit() {
    let api = Api::start().await;
    let (greedy, other) = (client(1), client(2));
    let upload = api.exhaust_uploads_as(&greedy).await;
    let refused = api
        .start_upload_as(&greedy)
        .await
        .assert_error(429, "TOOMANYREQUESTS");
    refused
        .assert_header("retry-after", "10")
        .assert_message("uploads from this address (limit: 1000)");
    api.start_upload_as(&other).await.assert_status(202);
    api.delete(&upload).await.assert_status(204);
    api.start_upload_as(&greedy).await.assert_status(202);
    api.start_upload_as(&greedy)
        .await
        .assert_error(429, "TOOMANYREQUESTS");
}

#[tokio::test(flavor = "multi_thread")]
async fn code_unavailable_at_node_upload_limit() {
    let api = Api::start().await;
    let mut upload = String::new();
    for n in 0..MAX_UPLOADS_PER_NODE / MAX_UPLOADS_PER_ADDRESS {
        upload = api.exhaust_uploads_as(&client(1 + n as u8)).await;
    }
    let late = client(9);
    let refused = api
        .start_upload_as(&late)
        .await
        .assert_error(503, "UNAVAILABLE");
    refused
        .assert_header("retry-after", "10")
        .assert_message("push to another region");
    refused.assert_message(&format!(
        "(request {})",
        refused.response.header("roadstead-request")
    ));
    api.delete(&upload).await.assert_status(204);
    api.start_upload_as(&late).await.assert_status(202);
}

/// Without a leader, a miss cannot be confirmed, so it waits and then returns 503 instead of 404.
#[tokio::test(flavor = "multi_thread")]
async fn code_unavailable_without_leader() {
    let mut cluster = Cluster::start(3).await;
    let image = Image::small("known");
    let pushed = cluster.client(0).push("app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    let pull = || async { cluster.client(0).pull("app", "v1", &image).await.ok() };
    eventually("the image can be pulled", Duration::from_secs(10), pull).await;
    cluster.kill(1);
    cluster.kill(2);
    // Until then, the read lease proves that a tag is missing.
    eventually(
        "the read lease expires",
        Duration::from_secs(10),
        || async {
            let read = cluster.client(0).manifest("app", "v1").await.ok()?;
            read.headers()
                .contains_key("roadstead-staleness-ms")
                .then_some(())
        },
    )
    .await;
    let api = Api::from_cluster(cluster);
    let digest = sha256(b"nobody knows");
    let manifest = || (IMAGE_MEDIA_TYPE, image.manifest.clone());
    let requests = [
        (Method::GET, "/v2/app/manifests/none".to_owned()),
        (Method::HEAD, "/v2/app/manifests/none".to_owned()),
        (Method::GET, format!("/v2/app/manifests/{digest}")),
        (Method::GET, "/v2/never/tags/list".to_owned()),
        (Method::GET, format!("/v2/app/blobs/{digest}")),
        (Method::PUT, "/v2/app/manifests/v2".to_owned()),
        (Method::DELETE, "/v2/app/manifests/v1".to_owned()),
        (
            Method::DELETE,
            format!("/v2/app/manifests/{}", image.digest),
        ),
    ];
    let checks = requests.into_iter().map(|(method, path)| {
        let is_head = method == Method::HEAD;
        let request = api.request(method, &path);
        let (kind, bytes) = manifest();
        let request = if path.ends_with("v2") {
            request.header("content-type", kind).body(bytes)
        } else {
            request
        };
        let sent = api.send(request.timeout(Duration::from_secs(45)));
        async move {
            let response = sent.await.assert_status(503);
            response.assert_header("retry-after", "10");
            if !is_head {
                response.assert_error(503, "UNAVAILABLE");
            }
        }
    });
    futures_util::future::join_all(checks).await;
    api.client.pull("app", "v1", &image).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn code_unavailable_507_on_full_disk() {
    // Blob writes require twice the reserve, which exceeds the free space.
    let (_, free) = roadstead::util::durability::volume_space(&std::env::temp_dir()).unwrap();
    let reserve = (free / 4 * 3).to_string();
    let api =
        Api::from_cluster(Cluster::start_with(1, &[("ROADSTEAD_TEST__RESERVE", &reserve)]).await);
    let uploads = "/v2/app/blobs/uploads/";
    let refused = api.post(uploads).await.assert_error(507, "UNAVAILABLE");
    refused
        .assert_message("nearly full")
        .assert_message("(request ");
    let monolithic = format!("{uploads}?digest={}", sha256(b"x"));
    let monolithic = api.request(Method::POST, &monolithic).body("x");
    api.send(monolithic).await.assert_error(507, "UNAVAILABLE");
    let (repositories, blobs) = api.stored().await;
    assert!(repositories.is_empty() && blobs.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn code_unknown_returns_request_id_and_logs_cause() {
    let mut cluster = Cluster::start_direct(1, &[]).await;
    cluster.allow_error("request failed with an internal error");
    let staging = cluster.data_dir(0).join("blobs/staging");
    let api = Api::from_cluster(cluster);
    let moved = staging.with_extension("away");
    // On its own volume, the node would create the directory again.
    let owner_file = staging.with_file_name("node");
    let owner = std::fs::read(&owner_file).unwrap();
    std::fs::write(&owner_file, "another node").unwrap();
    std::fs::rename(&staging, &moved).unwrap();
    let refused = api.post("/v2/app/blobs/uploads/").await;
    let refused = refused.assert_error(500, "UNKNOWN");
    let id = refused.response.header("roadstead-request");
    assert_eq!(refused.message, format!("internal error (request {id})"));
    let log = api.cluster.log_file(0);
    let logged = || async {
        let log = std::fs::read_to_string(&log).unwrap();
        let line = log
            .lines()
            .find(|line| line.contains("failed with an internal error"));
        line.filter(|line| line.contains(id) && line.contains("No such file"))
            .map(str::to_owned)
    };
    eventually("the log has the cause", Duration::from_secs(10), logged).await;
    std::fs::rename(&moved, &staging).unwrap();
    std::fs::write(&owner_file, owner).unwrap();
    api.post("/v2/app/blobs/uploads/").await.assert_status(202);
}
