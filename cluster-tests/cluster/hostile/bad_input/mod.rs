//! Invalid requests get a 4xx response with an OCI error body and store nothing. The harness checks
//! the logs for errors and panics when the cluster is dropped.

mod requests;

use std::time::Duration;

use requests::{digests, manifests, misses_and_methods, names, start_upload, uploads};
use reqwest::StatusCode;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::cluster::Cluster;
use crate::harness::damage::files_under;

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_return_4xx_and_store_nothing() {
    let cluster = Cluster::start_with(1, &[]).await;
    let client = cluster.client(0);
    let mut cases = names();
    cases.extend(digests());
    cases.extend(manifests());
    cases.extend(misses_and_methods());
    cases.extend(uploads(&client).await);
    assert!(cases.len() >= 60, "only {}", cases.len());
    let count = cases.len();
    for case in cases {
        let mut request = client.request(case.method.clone(), &case.path);
        for (name, value) in &case.headers {
            request = request.header(*name, value);
        }
        let response = request
            .body(case.body)
            .timeout(Duration::from_secs(20))
            .send()
            .await
            .unwrap();
        let status = response.status();
        let content_type = response.headers().get("content-type").cloned();
        let text = response.text().await.unwrap();
        assert!(
            case.status.contains(&status.as_u16()),
            "{}: {status} {text}",
            case.description
        );
        assert_eq!(
            content_type.unwrap(),
            "application/json",
            "{}",
            case.description
        );
        let body: Value = serde_json::from_str(&text)
            .unwrap_or_else(|e| panic!("{}: {e}: {text}", case.description));
        let code = body["errors"][0]["code"].as_str().unwrap_or_default();
        assert!(
            !code.is_empty() && body["errors"][0]["message"].is_string(),
            "{}: {text}",
            case.description
        );
        // If several statuses are acceptable, the error code may vary too.
        if case.status.len() == 1 && !case.code.is_empty() {
            assert_eq!(code, case.code, "{}: {text}", case.description);
        }
    }
    let stored = blobs_stored(&cluster);
    println!("bad_input: {count} requests, all 4xx with an OCI body");
    assert!(stored.is_empty(), "stored: {stored:?}");
    assert_eq!(
        client.get("/v2/bad/app/tags/list").await.unwrap().status(),
        StatusCode::NOT_FOUND
    );
    let catalog: Value = client.json("/v2/_catalog").await.unwrap();
    assert_eq!(catalog["repositories"], json!([]));
}

fn blobs_stored(cluster: &Cluster) -> Vec<std::path::PathBuf> {
    files_under(&cluster.data_dir(0).join("blobs/sha256"))
}

/// Uses raw sockets, because HTTP libraries refuse to send these requests.
#[tokio::test(flavor = "multi_thread")]
async fn survives_malformed_http() {
    let cluster = Cluster::start_with(1, &[]).await;
    let client = cluster.client(0);
    for raw in [
        &b"GET /v2/ HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nTransfer-Encoding: \
           chunked\r\n\r\n0\r\n\r\n"[..],
        b"GET /v2/\xff\xfe HTTP/1.1\r\nHost: x\r\n\r\n",
        b"NONSENSE\r\n\r\n",
        b"GET /v2/ HTTP/9.9\r\nHost: x\r\n\r\n",
        b"PUT /v2/bad/app/manifests/v1 HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\ntruncated",
        b"POST /v2/bad/app/blobs/uploads/ HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: \
          chunked\r\n\r\nzz\r\n",
        b"GET /v2/../../etc/passwd HTTP/1.1\r\nHost: x\r\n\r\n",
    ] {
        let mut stream = TcpStream::connect(cluster.registry(0)).await.unwrap();
        stream.write_all(raw).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut response = Vec::new();
        let read = stream.read_to_end(&mut response);
        let _ = tokio::time::timeout(Duration::from_secs(15), read)
            .await
            .expect("an end");
        let first = String::from_utf8_lossy(&response)
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned();
        assert!(
            !first.contains(" 5"),
            "{first} for {}",
            String::from_utf8_lossy(raw)
        );
    }
    // An interrupted upload must not leave a blob behind.
    let path = start_upload(&client).await;
    let mut stream = TcpStream::connect(cluster.registry(0)).await.unwrap();
    let head = format!("PATCH {path} HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nhalf");
    stream.write_all(head.as_bytes()).await.unwrap();
    drop(stream);
    assert_eq!(client.get("/v2/").await.unwrap().status(), 200);
    assert!(blobs_stored(&cluster).is_empty());
}
