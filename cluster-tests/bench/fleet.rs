//! A fleet of clients that behave like the container runtimes of Kubernetes nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use futures_util::future::try_join_all;
use tokio::task::JoinSet;

use crate::Testbed;
use crate::connection::{Endpoint, blob_path};
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::lineup::REPOSITORY;
use crate::usage::{MemoryLimit, peak_socket_mib, proc_status_mib};

pub const NODES: u32 = 2000;
/// The nodes start within this time, and read their layers only after it, so that all downloads overlap.
const RAMP: Duration = Duration::from_secs(10);

/// Prepares a client that speaks only `protocol`, and never resumes a TLS session.
pub fn client_builder(bed: &Testbed, protocol: &str) -> reqwest::ClientBuilder {
    let mut tls = (*bed.identity.client).clone();
    tls.alpn_protocols = vec![protocol.into()];
    tls.resumption = rustls::client::Resumption::disabled();
    reqwest::Client::builder()
        .no_proxy()
        .tls_backend_preconfigured(tls)
}

/// A client with its own connections, and containerd's timeouts.
pub struct Node {
    http: reqwest::Client,
    endpoint: Endpoint,
}

impl Node {
    pub fn new(bed: &Testbed, endpoint: &Endpoint, protocol: &str) -> Node {
        let http = client_builder(bed, protocol)
            .http2_initial_stream_window_size(128 << 10)
            .connect_timeout(Duration::from_secs(10))
            .read_timeout(Duration::from_secs(30));
        Node {
            http: http.build().expect("build a client"),
            endpoint: endpoint.clone(),
        }
    }

    pub async fn get(&self, path: &str) -> reqwest::Result<reqwest::Response> {
        let request = self
            .http
            .get(format!("https://{}{path}", self.endpoint.address));
        request
            .bearer_auth(self.endpoint.token.as_deref().unwrap_or("none"))
            .send()
            .await?
            .error_for_status()
    }

    async fn verify(
        &self,
        path: String,
        mut expected: &[u8],
        read_at: Instant,
    ) -> anyhow::Result<()> {
        let mut response = self.get(&path).await?;
        tokio::time::sleep_until(read_at.into()).await;
        while let Some(chunk) = response.chunk().await? {
            expected = expected
                .strip_prefix(&chunk[..])
                .expect("the pushed content");
        }
        ensure!(expected.is_empty(), "a response is truncated");
        Ok(())
    }

    async fn pull(&self, image: &Image, read_at: Instant) -> anyhow::Result<()> {
        self.verify(manifest_path(), &image.manifest, Instant::now())
            .await?;
        let (digest, config) = &image.blobs[0];
        self.verify(blob_path(REPOSITORY, digest), config, Instant::now())
            .await?;
        let layers = image.blobs[1..]
            .iter()
            .map(|(digest, bytes)| self.verify(blob_path(REPOSITORY, digest), bytes, read_at));
        try_join_all(layers).await.map(drop)
    }
}

pub fn manifest_path() -> String {
    format!("/v2/{REPOSITORY}/manifests/v1")
}

/// Lets this process and the servers that it starts open as many connections as the system allows.
pub fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("raise the open file limit");
}

/// Returns the image of a rollout.
pub fn rollout_image() -> Arc<Image> {
    let layers = (0..3).map(|seed| random_bytes(seed, 1 << 20));
    Arc::new(Image::new("rollout", layers.collect()))
}

/// Pulls `image` on all nodes, of which half use HTTP/2. Returns the errors.
pub fn roll_out(bed: &Testbed, endpoint: &Endpoint, image: &Arc<Image>) -> Vec<anyhow::Error> {
    let node = |n: u32| Node::new(bed, endpoint, ["h2", "http/1.1"][n as usize % 2]);
    let nodes = Vec::from_iter((0..NODES).map(node));
    bed.run(async {
        let (started, mut pulls) = (Instant::now(), JoinSet::new());
        for (node, number) in nodes.into_iter().zip(0..) {
            tokio::time::sleep_until((started + RAMP * number / NODES).into()).await;
            let image = image.clone();
            pulls.spawn(async move { node.pull(&image, started + RAMP).await });
        }
        let results = pulls.join_all().await;
        results.into_iter().filter_map(Result::err).collect()
    })
}

/// Runs `clients` against region `i`, whose memory is limited to 1 GiB. Returns the number of their
/// errors, and a note on the region's memory.
pub fn count_failures(
    mut cluster: Cluster,
    i: usize,
    clients: impl FnOnce() -> Vec<anyhow::Error>,
) -> (f64, String) {
    let (limit, started) = (MemoryLimit::of(cluster.pid(i), 1 << 30), Instant::now());
    let (errors, sockets) = peak_socket_mib(&cluster.registry(i), clients);
    if let Some(error) = errors.first() {
        eprintln!("  first error: {error:#}");
    }
    let note = match cluster.try_wait(i) {
        Some(status) => format!("the node ended with {status}"),
        None => format!(
            "peak {:.0} MiB and {sockets:.0} MiB in sockets, in {:.0?}",
            proc_status_mib(cluster.pid(i), "VmHWM"),
            started.elapsed()
        ),
    };
    drop((cluster, limit));
    (errors.len() as f64, note)
}
