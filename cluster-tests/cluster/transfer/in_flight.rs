//! Transfers whose requests are held back by a proxy: how many images are in flight, and what the next
//! run does after a transfer was killed.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::Request;
use axum::response::Response;
use tokio::sync::watch;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::command;
use crate::harness::migration::{
    KillOnDrop, TRANSFER_TIMEOUT, assert_transferred, export, import, push, serve,
};
use crate::harness::wait::eventually;

/// A proxy that holds some requests until it is opened.
struct Gate {
    url: String,
    held: Arc<AtomicUsize>,
    is_open: watch::Sender<bool>,
}

impl Gate {
    /// Starts the proxy. `holds` gets the method, the path and the body, separated by spaces.
    async fn in_front_of(target: String, holds: fn(&str) -> bool) -> Gate {
        let (held, is_open) = (Arc::new(AtomicUsize::new(0)), watch::Sender::new(false));
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let shared = (target, client, held.clone(), is_open.subscribe());
        let forward = move |request: Request| {
            let (target, client, held, mut is_open) = shared.clone();
            async move {
                let (head, body) = request.into_parts();
                let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
                let text = format!(
                    "{} {} {}",
                    head.method,
                    head.uri,
                    String::from_utf8_lossy(&body)
                );
                if holds(&text) {
                    held.fetch_add(1, Ordering::Relaxed);
                    if is_open.wait_for(|is_open| *is_open).await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
                let request = client.request(head.method, format!("http://{target}{}", head.uri));
                let response = request.headers(head.headers).body(body).send().await;
                Response::<reqwest::Body>::from(response.unwrap()).map(axum::body::Body::new)
            }
        };
        let host = serve(axum::Router::new().fallback(forward)).await;
        let url = format!("http://{host}");
        Gate { url, held, is_open }
    }

    async fn wait_for_requests(&self, count: usize) {
        eventually("the requests arrive", TRANSFER_TIMEOUT, || async {
            (self.held.load(Ordering::Relaxed) >= count).then_some(())
        })
        .await;
    }

    /// Starts a command that reaches its cluster through the proxy.
    fn spawn(&self, args: &[&str]) -> KillOnDrop {
        let mut command = command(args);
        command.args(["--server", &self.url]).stdout(Stdio::null());
        KillOnDrop(command.spawn().unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_images_wait_for_their_commits_together_and_are_all_recorded() {
    const IMAGES: usize = 30;
    let (old, cluster) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (source, client) = (old.registry(0), old.client(0));
    for number in 0..IMAGES {
        let name = format!("app:v{number}");
        push(&client, &name, &Image::small(&name)).await;
    }
    let is_record = |request: &str| request.starts_with("PUT /api/v1/sync/");
    let gate = Gate::in_front_of(cluster.registry(0), is_record).await;
    let mut running = gate.spawn(&["import", &source]);
    gate.wait_for_requests(IMAGES).await;
    gate.is_open.send_replace(true);
    let status = eventually("the import ends", TRANSFER_TIMEOUT, || {
        std::future::ready(running.0.try_wait().unwrap())
    })
    .await;
    assert!(status.success());
    for number in 0..IMAGES {
        let path = format!("/api/v1/sync/app:v{number}?peer={source}/app");
        let state = cluster.client(0).json(&path).await.unwrap();
        assert_eq!(state["is_recorded"], true, "{state}");
    }
    assert_transferred(&import(&cluster, &[&source]), IMAGES as u64, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_that_a_killed_transfer_has_not_recorded_still_follows_the_source() {
    let (other, cluster) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let host = other.registry(0);
    let is_record =
        |request: &str| request.starts_with("PUT /api/v1/sync/") && !request.contains("pending");
    for (direction, from, to) in [("import", &other, &cluster), ("export", &cluster, &other)] {
        let (from, to) = (from.client(0), to.client(0));
        // One tag is new, and the other has a ledger entry when the transfer is killed.
        let names = ["new", "moved"].map(|tag| format!("{direction}:{tag}"));
        let args = [host.as_str(), "--only", direction];
        let run = || match direction {
            "import" => import(&cluster, &args),
            _ => export(&cluster, &args),
        };
        push(&from, &names[1], &Image::small("recorded")).await;
        assert_transferred(&run(), 0, 1);
        for name in &names {
            push(&from, name, &Image::small(&format!("{name} unrecorded"))).await;
        }
        let gate = Gate::in_front_of(cluster.registry(0), is_record).await;
        let killed = gate.spawn(&[direction, &host, "--only", direction]);
        gate.wait_for_requests(names.len()).await;
        drop(killed);
        for name in &names {
            push(&from, name, &Image::small(name)).await;
        }
        assert_transferred(&run(), 0, 2);
        for name in &names {
            let (repository, tag) = name.split_once(':').unwrap();
            to.pull(repository, tag, &Image::small(name)).await.unwrap();
        }
    }
}
