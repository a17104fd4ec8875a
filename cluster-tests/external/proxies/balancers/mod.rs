//! Runs HAProxy and nginx with the configurations of the manual, and tests transfers through them.

mod drills;
mod logins;
mod membership;
mod slow_regions;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use reqwest::{Body, Certificate, Method, RequestBuilder, Version};
use roadstead::model::oci::{Algorithm, Digest, Hasher};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use crate::harness::admin::{put_policy, token};
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead};
use crate::harness::daemons::{Daemon, make_certificate};
use crate::harness::layer_mib;
use crate::harness::ports::free_port;
use crate::harness::tools::go_bin;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
pub const TRUSTED: [(&str, &str); 1] = [("ROADSTEAD_REGISTRY__TRUSTED_PROXIES", "127.0.0.1/32")];
const CLIENT_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 77));
const DEBIAN_NGINX: &str = "nginx";

pub struct Balancer {
    daemon: Daemon,
    /// Where it serves plain HTTP.
    pub address: SocketAddr,
    tls_address: SocketAddr,
}

/// Returns the manual's configuration in `language`, with the addresses of the cluster's regions.
fn documented(language: &str, cluster: &Cluster) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/install/load-balancing.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (_, after) = page.split_once(&format!("```{language}\n")).unwrap();
    let config = after.split_once("```").unwrap().0.to_owned();
    (0..3).fold(config, |config, i| {
        config.replace(&format!("192.0.2.{}:5000", i + 1), &cluster.registry(i))
    })
}

/// Returns the path of the nginx that `.ci/install current_nginx` installs.
fn current_nginx() -> String {
    format!("{}/conda/nginx/bin/nginx", go_bin().display())
}

/// Returns a directory with the files `cert` and `key`, and its path.
fn certified_dir() -> (TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().display().to_string();
    make_certificate(&root, "IP:127.0.0.1");
    (dir, root)
}

impl Balancer {
    pub async fn haproxy(cluster: &Cluster) -> Balancer {
        Balancer::edited_haproxy(cluster, |config| config).await
    }

    async fn edited_haproxy(cluster: &Cluster, edit: impl Fn(String) -> String) -> Balancer {
        let (dir, root) = certified_dir();
        std::fs::copy(format!("{root}/key"), format!("{root}/cert.key")).unwrap();
        let [address, tls_address] = [(); 2].map(|()| free_port(Ipv4Addr::LOCALHOST));
        let bind =
            format!("bind {address}\nbind {tls_address} ssl crt {root}/cert alpn h2,http/1.1");
        let config = edit(documented("haproxy", cluster).replace("bind :5000", &bind));
        Balancer::run(["haproxy", "-f"], dir, &config, [address, tls_address]).await
    }

    async fn nginx(cluster: &Cluster) -> Balancer {
        Balancer::edited_nginx(cluster, |config| config).await
    }

    async fn edited_nginx(cluster: &Cluster, edit: impl Fn(String) -> String) -> Balancer {
        Balancer::nginx_program(DEBIAN_NGINX, cluster, edit).await
    }

    async fn nginx_program(
        program: &str,
        cluster: &Cluster,
        edit: impl Fn(String) -> String,
    ) -> Balancer {
        let (dir, root) = certified_dir();
        let [address, tls_address] = [(); 2].map(|()| free_port(Ipv4Addr::LOCALHOST));
        // The guide leaves HTTP/2 off for its small window, but it must work too.
        let listen = format!("listen {address}; listen {tls_address} http2");
        let config = edit(documented("nginx", cluster))
            .replace("listen 443", &listen)
            .replace("/etc/nginx/registry.crt", &format!("{root}/cert"))
            .replace("/etc/nginx/registry.key", &format!("{root}/key"));
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let paths = paths
            .map(|name| format!("{name}_temp_path {root}/{name};"))
            .concat();
        let config = format!(
            "daemon off; user root; pid {root}/pid; error_log stderr; events {{ worker_connections 1024; }} http {{ access_log off; {paths} {config} }}"
        );
        Balancer::run([program, "-c"], dir, &config, [address, tls_address]).await
    }

    async fn run(
        [program, flag]: [&str; 2],
        dir: TempDir,
        config: &str,
        [address, tls_address]: [SocketAddr; 2],
    ) -> Balancer {
        let file = dir.path().join("config");
        std::fs::write(&file, config).unwrap();
        let daemon = Daemon::start(dir, Command::new(program).arg(flag).arg(file));
        eventually(&format!("{program} listens"), TIMEOUT, || async {
            TcpStream::connect(tls_address).await.ok()
        })
        .await;
        Balancer {
            daemon,
            address,
            tls_address,
        }
    }

    fn client(&self, version: Version) -> Client {
        let root = Certificate::from_pem(&std::fs::read(self.daemon.path("cert")).unwrap());
        let http = reqwest::Client::builder()
            .no_proxy()
            .local_address(CLIENT_ADDRESS);
        let http = http.tls_certs_only([root.unwrap()]);
        let http = if version == Version::HTTP_2 {
            http
        } else {
            http.http1_only()
        };
        Client::with_http_client(
            format!("https://{}", self.tls_address),
            http.build().unwrap(),
        )
    }
}

/// Starts an upload, and returns the request that sends `chunks` as the whole blob.
async fn upload(
    client: &Client,
    digest: &Digest,
    chunks: impl Stream<Item = Bytes> + Send + 'static,
) -> RequestBuilder {
    let started = client.request(Method::POST, "/v2/app/blobs/uploads/");
    let started = started.send().await.unwrap();
    assert_eq!(started.status(), 202);
    let location = started.headers()["location"].to_str().unwrap();
    let request = client.request(Method::PUT, &format!("{location}?digest={digest}"));
    request.body(Body::wrap_stream(chunks.map(Ok::<_, io::Error>)))
}

/// Waits until new uploads go to `region`.
async fn uploads_go_to(client: &Client, region: &str) {
    eventually(&format!("uploads go to {region}"), TIMEOUT, || async {
        let request = client.request(Method::POST, "/v2/probe/blobs/uploads/");
        let response = request.send().await.ok()?;
        (response.status() == 202 && response.headers()["roadstead-region"] == region).then_some(())
    })
    .await;
}

/// Runs `work` while r1 is in the middle of an upload and a download over each HTTP version.
async fn transfers_survive(balancer: &Balancer, layer: &Bytes, work: impl AsyncFnOnce()) {
    uploads_go_to(&balancer.client(Version::HTTP_11), "r1").await;
    let mut transfers = Vec::new();
    for version in [Version::HTTP_11, Version::HTTP_2] {
        // An unread download would fill the window of a shared connection.
        let (client, uploader) = (balancer.client(version), balancer.client(version));
        let download = eventually("pulls go to r1", TIMEOUT, || async {
            let response = client.blob("app", &sha256(layer)).await.ok()?;
            (response.headers().get("roadstead-region")? == "r1").then_some(response)
        })
        .await;
        assert_eq!(download.version(), version);
        let (blob, (resume, resumed), (pause, paused)) = (
            random_bytes(rand::random(), 16 << 20),
            oneshot::channel(),
            oneshot::channel(),
        );
        let (digest, head) = (sha256(&blob), blob.slice(..15 << 20));
        // The head exceeds the socket buffers, so the node has received part of it at the pause.
        let head = stream::iter((0..240).map(move |i| head.slice(i << 16..(i + 1) << 16)));
        let tail = stream::once(async move {
            pause.send(()).unwrap();
            resumed.await.unwrap();
            blob.slice(15 << 20..)
        });
        #[allow(clippy::disallowed_methods, reason = "the task is awaited below")]
        let sending = tokio::spawn(upload(&uploader, &digest, head.chain(tail)).await.send());
        paused.await.unwrap();
        transfers.push((download, resume, sending));
    }
    work().await;
    for (download, resume, sending) in transfers {
        assert!(download.bytes().await.expect("the download continues") == layer);
        resume.send(()).expect("the upload continues");
        let response = sending.await.unwrap().unwrap();
        assert_eq!(response.status(), 201, "{:?}", response.text().await);
    }
}

/// `has_checks` says whether the balancer runs health checks, and so leaves a region in maintenance.
async fn planned_work_cuts_no_transfer(mut cluster: Cluster, balancer: Balancer, has_checks: bool) {
    // Larger than all buffers, so that a download stays open while the client does not read.
    let layer = random_bytes(1, 48 << 20);
    let image = Image::new("planned", vec![layer.clone()]);
    assert_eq!(
        cluster.client(0).push("app", "v1", &image).await.unwrap(),
        201
    );
    cluster.wait_healthy(TIMEOUT).await;
    let client = balancer.client(Version::HTTP_11);
    let run = |line: &str| {
        expect_success(&roadstead(
            &cluster,
            &Vec::from_iter(line.split(' ').chain(["-o", "json"])),
        ));
    };
    for (start, end) in [
        ("maintenance start r1", "maintenance end"),
        ("region drain r1 --grace 5m", "region resume r1"),
    ] {
        transfers_survive(&balancer, &layer, async || {
            run(start);
            uploads_go_to(&client, if has_checks { "r2" } else { "r1" }).await;
        })
        .await;
        run(end);
    }
    transfers_survive(&balancer, &layer, async || {
        let pid = Pid::from_raw(cluster.pid(0).try_into().unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        uploads_go_to(&client, "r2").await;
    })
    .await;
    assert!(cluster.wait_for_exit(0, TIMEOUT).await.success());
    cluster.run(0);
    for i in 1..3 {
        cluster.wait_healthy(TIMEOUT).await;
        transfers_survive(&balancer, &layer, async || {
            assert!(cluster.stop(i).success());
            cluster.run(i);
            cluster.wait_ready(TIMEOUT).await;
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_work_cuts_no_transfer_through_haproxy() {
    let cluster = Cluster::start_with(3, &TRUSTED).await;
    let balancer = Balancer::haproxy(&cluster).await;
    planned_work_cuts_no_transfer(cluster, balancer, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_work_cuts_no_transfer_through_nginx() {
    let cluster = Cluster::start_with(3, &TRUSTED).await;
    let balancer = Balancer::nginx(&cluster).await;
    planned_work_cuts_no_transfer(cluster, balancer, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs conda-forge's nginx: just long nginx"]
async fn planned_work_cuts_no_transfer_through_current_nginx() {
    let cluster = Cluster::start_with(3, &TRUSTED).await;
    let balancer = Balancer::nginx_program(&current_nginx(), &cluster, |config| config).await;
    planned_work_cuts_no_transfer(cluster, balancer, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_cannot_choose_its_address_or_host() {
    let cluster = Cluster::start_with_accounts(3, &TRUSTED).await;
    let secret = token(&cluster.client(0), "ci", &["*:admin"]).await;
    let balancers = [
        Balancer::haproxy(&cluster).await,
        Balancer::nginx(&cluster).await,
    ];
    for (i, balancer) in balancers.iter().enumerate() {
        let client = balancer.client(Version::HTTP_2);
        let forge = async |request: RequestBuilder| {
            let request = request.header("x-forwarded-for", "192.0.2.55");
            let request = request.header("x-forwarded-host", "forged.example");
            request
                .header("x-forwarded-proto", "http")
                .send()
                .await
                .unwrap()
        };
        let challenged = forge(client.request(Method::GET, "/v2/")).await;
        let challenge = challenged.headers()["www-authenticate"].to_str().unwrap();
        assert!(
            challenge.contains(&format!("https://{}/token", balancer.tls_address)),
            "{challenge}"
        );
        let client = client.logged_in("ci", &secret);
        let change = client.request(Method::PUT, &format!("/api/v1/policies/team{i}"));
        let changed = forge(change.json(&json!({"ack": 1}))).await;
        assert_eq!(changed.status(), 200);
        eventually(
            "the audit log has the client's address",
            TIMEOUT,
            || async {
                let mut entries = String::new();
                for region in 0..3 {
                    entries += &cluster
                        .client(region)
                        .json("/api/v1/audit?all_nodes=false")
                        .await?
                        .to_string();
                }
                assert!(!entries.contains("192.0.2.55"), "{entries}");
                (entries.matches(&CLIENT_ADDRESS.to_string()).count() > i).then_some(())
            },
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes a large layer: just long large-layer"]
async fn large_layer_needs_little_memory() {
    let cluster = Cluster::start_with(3, &TRUSTED).await;
    put_policy(
        &cluster.client(0),
        "app",
        json!({"regions": "r1", "ack": 1}),
    )
    .await;
    let balancer = Balancer::haproxy(&cluster).await;
    let (client, mib, noise) = (
        balancer.client(Version::HTTP_2),
        layer_mib(1024),
        random_bytes(1, (1 << 20) - 8),
    );
    let chunks = (0..mib as u64)
        .flat_map(move |i| [Bytes::copy_from_slice(&i.to_be_bytes()), noise.clone()]);
    let mut hasher = Hasher::new(Algorithm::Sha256);
    chunks.clone().for_each(|chunk| hasher.update(&chunk));
    let (digest, started) = (hasher.finish(), Instant::now());
    uploads_go_to(&client, "r1").await;
    let pushed = upload(&client, &digest, stream::iter(chunks))
        .await
        .send()
        .await
        .unwrap();
    assert_eq!(pushed.status(), 201);
    let pushed_in = started.elapsed();
    let mut response = cluster.client(2).blob("app", &digest).await.unwrap();
    let mut hasher = Hasher::new(Algorithm::Sha256);
    while let Some(chunk) = response.chunk().await.unwrap() {
        hasher.update(&chunk);
    }
    assert_eq!(hasher.finish(), digest);
    println!(
        "{mib} MiB: pushed to r1 through HAProxy in {pushed_in:.0?}, pulled in r3 in {:.0?}",
        started.elapsed() - pushed_in
    );
    for i in 0..3 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(i))).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let peak = line
            .unwrap()
            .trim()
            .trim_end_matches(" kB")
            .parse::<u64>()
            .unwrap()
            / 1024;
        println!("{}: at most {peak} MiB of memory", cluster.name(i));
        assert!(peak < 300);
    }
}
