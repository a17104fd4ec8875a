//! Tests request logging: tracing a request ID across regions, and coping with a blocked log pipe.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use reqwest::{Method, Response};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

fn id(response: &Response) -> String {
    response.headers()["roadstead-request"]
        .to_str()
        .unwrap()
        .to_owned()
}

/// Waits until region `i` logs `needle` for request `id`, and returns all lines of that request.
async fn lines(cluster: &Cluster, i: usize, id: &str, needle: &str) -> Vec<String> {
    let what = format!("{} logs {needle:?} of request {id}", cluster.name(i));
    eventually(&what, Duration::from_secs(60), || async {
        let log = std::fs::read_to_string(cluster.log_file(i)).unwrap();
        let lines = log.lines().filter(|line| line.contains(id));
        let lines: Vec<String> = lines.map(str::to_owned).collect();
        lines
            .iter()
            .any(|line| line.contains(needle))
            .then_some(lines)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn request_id_appears_in_logs_of_every_involved_region() {
    let debug = ("ROADSTEAD_LOG__LEVEL", "roadstead=debug");
    let cluster = Cluster::start_with(3, &[debug]).await;
    let (first, second) = (cluster.client(0), cluster.client(1));
    let path = "/v2/log/app/blobs/uploads/";
    let started = first.request(Method::POST, path).send().await.unwrap();
    let location = started.headers()["location"].to_str().unwrap().to_owned();
    let patch = second.request(Method::PATCH, &location).body("12345");
    let patched = patch.send().await.unwrap();
    assert_eq!(patched.status(), 202);
    let patch = id(&patched);
    assert_ne!(patch, id(&started));

    let local_lines = lines(&cluster, 1, &patch, "received=5").await;
    let completions = local_lines
        .iter()
        .filter(|line| line.contains("status=202"));
    assert_eq!(completions.count(), 1, "{local_lines:#?}");
    assert!(
        local_lines
            .iter()
            .any(|l| l.contains("route=\"append-upload\""))
    );
    // The node that owns the upload logs the same request ID.
    lines(&cluster, 0, &patch, "/uploads/").await;

    // So does a region that issues receipts for a push. The region that received the blobs may have
    // receipts left from streaming them, so another one pushes the manifest again.
    let image = Image::small("log");
    assert_eq!(first.push("log/app", "v1", &image).await.unwrap(), 201);
    cluster.wait_for_pings(1).await;
    let again = second.put_manifest("log/app", "v1", image.manifest.clone());
    let put = id(&again.await.unwrap());
    lines(&cluster, 1, &put, "status=201").await;
    let receipts = async {
        tokio::select! {
            logged = lines(&cluster, 0, &put, "Receipts") => logged,
            logged = lines(&cluster, 2, &put, "Receipts") => logged,
        }
    };
    assert!(!receipts.await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn server_errors_include_request_id() {
    let mut cluster = Cluster::start(3).await;
    let image = Image::small("quote");
    cluster.kill(1);
    cluster.kill(2);
    let client = cluster.client(0);
    for (digest, bytes) in &image.blobs {
        let upload = client.push_blob("quote/app", digest, bytes.clone()).await;
        assert_eq!(upload.unwrap(), 201);
    }
    let refused = client.put_manifest("quote/app", "v1", image.manifest.clone());
    let refused = refused.await.unwrap();
    assert_eq!(refused.status(), 503);
    let id = id(&refused);
    let text = refused.text().await.unwrap();
    assert!(text.contains(&format!("(request {id})")), "{text}");
    let local_lines = lines(&cluster, 0, &id, "status=503").await;
    assert!(local_lines.iter().any(|line| line.contains("put-manifest")));
    // Client errors omit the request ID from the message.
    let bad_request = client.get("/v2/quote/app/blobs/none").await.unwrap();
    assert_eq!(bad_request.status(), 400);
    assert!(!bad_request.text().await.unwrap().contains("(request"));
}

/// One small manifest can reference thousands of blobs, so peer lookups must be batched.
#[tokio::test(flavor = "multi_thread")]
async fn unknown_blob_lookups_are_batched_per_region() {
    let debug = ("ROADSTEAD_LOG__LEVEL", "roadstead=debug");
    // A lookup that timed out on a busy machine would be repeated.
    let patient = ("ROADSTEAD_TEST__LOOKUP_TIMEOUT", "10000");
    let cluster = Cluster::start_with(3, &[debug, patient]).await;
    let known = Image::small("known elsewhere");
    let first = cluster.client(0);
    for (digest, bytes) in &known.blobs {
        let pushed = first.push_blob("many/app", digest, bytes.clone()).await;
        assert_eq!(pushed.unwrap(), 201);
    }
    let mut manifest: Value = serde_json::from_slice(&known.manifest).unwrap();
    let layers = manifest["layers"].as_array_mut().unwrap();
    let count: u32 = if crate::harness::is_long_run() {
        3000
    } else {
        300
    };
    let unknown: Vec<String> = (0..count)
        .map(|n| sha256(&n.to_be_bytes()).to_string())
        .collect();
    for digest in &unknown {
        layers.push(json!({"mediaType": "application/octet-stream", "digest": digest, "size": 4}));
    }
    let client = cluster.client(2);
    let put = client.put_manifest("many/app", "v1", manifest.to_string().into());
    let refused = put.await.unwrap();
    assert_eq!(refused.status(), 400);
    let id = id(&refused);
    let errors: Value = refused.json().await.unwrap();
    let errors = errors["errors"].as_array().unwrap().iter();
    let errors: BTreeSet<&str> = errors
        .filter_map(|e| e["detail"]["digest"].as_str())
        .collect();
    assert_eq!(errors, unknown.iter().map(String::as_str).collect());
    for i in 0..2 {
        let logged = lines(&cluster, i, &id, "Blobs/Stat").await;
        let calls = logged.iter().filter(|line| line.contains("Blobs/Stat"));
        assert_eq!(calls.count(), 1, "{logged:#?}");
    }
}

/// Kills the child process when dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Simulates a hung log collector. The output exceeds both the 64 KiB pipe and the node's buffer.
#[tokio::test(flavor = "multi_thread")]
async fn blocked_log_pipe_blocks_neither_requests_nor_shutdown() {
    const PULLS: usize = 4000;
    let mut cluster = Cluster::start(1).await;
    let (repository, tag) = (format!("log/{}", "a".repeat(90)), "v".repeat(128));
    let image = Image::small("stuck");
    let client = cluster.client(0);
    assert_eq!(client.push(&repository, &tag, &image).await.unwrap(), 201);
    cluster.stop(0);
    for is_read_later in [true, false] {
        let mut command = cluster.command(0);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let mut node = KillOnDrop(command.stderr(Stdio::piped()).spawn().unwrap());
        let pipe = node.0.stderr.take().unwrap();
        let wait_timeout = Duration::from_secs(30);
        eventually("the node accepts pushes", wait_timeout, || async {
            let health = client.get("/healthz?for=pushes").await.ok()?;
            (health.status() == 200).then_some(())
        })
        .await;
        let pulls = stream::iter(0..PULLS).map(|_| async {
            let pull = client.manifest(&repository, &tag);
            let pulled = tokio::time::timeout(Duration::from_secs(10), pull).await;
            pulled.expect("a response").unwrap().status()
        });
        let pulls: Vec<_> = pulls.buffer_unordered(16).collect().await;
        assert!(pulls.iter().all(|status| *status == 200));
        assert_eq!(client.push(&repository, "next", &image).await.unwrap(), 201);

        let (line_tx, line_rx) = mpsc::channel();
        let mut pipe = Some(pipe);
        if is_read_later {
            let lines = BufReader::new(pipe.take().unwrap()).lines();
            let read_lines = move || {
                lines
                    .map_while(Result::ok)
                    .all(|line| line_tx.send(line).is_ok())
            };
            std::thread::spawn(read_lines);
            let mut requests = 0;
            let dropped: usize = loop {
                let line = line_rx.recv_timeout(wait_timeout).expect("another line");
                requests += usize::from(line.contains(": request "));
                if let Some((_, dropped)) = line.split_once("reader is too slow lines=") {
                    break dropped.trim().parse().unwrap();
                }
            };
            assert!(dropped > 0 && requests > 100);
            assert!(requests + dropped >= PULLS, "{requests} and {dropped}");
        }
        let pid = Pid::from_raw(i32::try_from(node.0.id()).unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        let node = std::sync::Mutex::new(node);
        let exit_status = || async { node.lock().unwrap().0.try_wait().unwrap() };
        let exit_status = eventually("the node exits", wait_timeout, exit_status).await;
        assert!(exit_status.success());
        drop(pipe);
    }
}
