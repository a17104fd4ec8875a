//! Benchmarks the most uploads that one node admits, with TLS and accounts.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use reqwest::Body;
use reqwest::header::{CONTENT_LENGTH, LOCATION};
use roadstead::model::oci::Digest;
use tokio::sync::Barrier;
use tokio::task::JoinSet;

use crate::Testbed;
use crate::blobs::LargeBlob;
use crate::fleet::{client_builder, count_failures, raise_file_limit};
use crate::harness::admin::{fetch_bearer_token, put_user};
use crate::harness::client::random_bytes;
use crate::lineup::{REPOSITORY, secure_cluster_of};

/// One account and one address may open only part of a node's uploads.
const ACCOUNTS: u8 = 4;
const PASSWORD: &str = "a-push-password";
const START_INTERVAL: Duration = Duration::from_millis(3);
const PAUSE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(180);

/// One upload, whose client sends `head`, waits for all others, pauses and sends `rest`.
struct Upload {
    http: reqwest::Client,
    origin: String,
    token: String,
    digest: Digest,
    head: [Bytes; 2],
    pause: Duration,
    rest: Bytes,
}

impl Upload {
    async fn run(self, all: Arc<Barrier>) -> Result<()> {
        let start = self
            .http
            .post(format!("{}/v2/{REPOSITORY}/blobs/uploads/", self.origin));
        let started = start
            .bearer_auth(&self.token)
            .send()
            .await?
            .error_for_status()?;
        let location = started
            .headers()
            .get(LOCATION)
            .context("no location")?
            .to_str()?;
        let url = reqwest::Url::parse(&self.origin)?.join(location)?;
        let len = self.head.iter().map(Bytes::len).sum::<usize>() + self.rest.len();
        let rest = stream::once(async move {
            all.wait().await;
            tokio::time::sleep(self.pause).await;
            self.rest
        });
        let chunks = stream::iter(self.head)
            .chain(rest)
            .map(Ok::<_, std::io::Error>);
        let put = self
            .http
            .put(url)
            .query(&[("digest", self.digest.to_string())]);
        let put = put.bearer_auth(&self.token).header(CONTENT_LENGTH, len);
        put.body(Body::wrap_stream(chunks))
            .send()
            .await?
            .error_for_status()?;
        Ok(())
    }
}

/// Counts the failures among 2,000 paused and 800 active uploads to a node with 1 GiB of memory. Half of
/// the clients use HTTP/2.
pub fn crowds(bed: &Testbed) {
    raise_file_limit();
    let cases: [(&str, usize, usize, usize, Duration); 2] = [
        ("paused", 2000, 1000 << 10, 1 << 20, PAUSE),
        ("active", 800, 8, 4 << 20, Duration::ZERO),
    ];
    for (case, count, head_len, len, pause) in cases {
        let bytes = random_bytes(1, len);
        let digests = Vec::from_iter((0..count).map(|n| LargeBlob::new(n as u64, &bytes).digest));
        let row = bed.beside_previous(&format!("{count} {case} uploads"), "failed", |binary| {
            let cluster = secure_cluster_of(bed, binary, 1);
            let tokens = Vec::from_iter((0..ACCOUNTS).map(|n| {
                let name = format!("ci-{n}");
                bed.run(put_user(&cluster.client(0), &name, PASSWORD, &["*:push"]));
                let client = cluster.client(0).logged_in(&name, PASSWORD);
                bed.run(fetch_bearer_token(
                    &client,
                    &format!("repository:{REPOSITORY}:pull,push"),
                ))
            }));
            let uploads = Vec::from_iter(digests.iter().enumerate().map(|(n, digest)| {
                let account = n % usize::from(ACCOUNTS);
                let address = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2 + account as u8));
                let http = client_builder(bed, ["h2", "http/1.1"][n % 2]).local_address(address);
                Upload {
                    http: http.timeout(TIMEOUT).build().expect("build a client"),
                    origin: format!("https://{}", cluster.registry(0)),
                    token: tokens[account].clone(),
                    digest: digest.clone(),
                    head: [
                        Bytes::copy_from_slice(&(n as u64).to_be_bytes()),
                        bytes.slice(8..head_len),
                    ],
                    pause,
                    rest: bytes.slice(head_len..),
                }
            }));
            count_failures(cluster, 0, || bed.run(run_all(uploads)))
        });
        bed.report(row.target_no_failures());
    }
}

async fn run_all(uploads: Vec<Upload>) -> Vec<anyhow::Error> {
    let (all, mut running) = (Arc::new(Barrier::new(uploads.len())), JoinSet::new());
    for upload in uploads {
        running.spawn(upload.run(all.clone()));
        tokio::time::sleep(START_INTERVAL).await;
    }
    let results = running.join_all().await;
    results.into_iter().filter_map(Result::err).collect()
}
