//! Encryption of the stored secrets: what remains on disk, rotation, and missing or lost keys.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use regex::bytes::Regex;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;

use crate::harness::admin::{call, fetch_bearer_token, status_with_bearer};
use crate::harness::broken::broken_service;
use crate::harness::client::Image;
use crate::harness::commands::{expect_success, output_text, run_async};
use crate::harness::fleet::{Fleet, TIMEOUT, TOKEN};
use crate::harness::load::Load;
use crate::harness::wait::eventually;
use crate::operations::queries::push;

/// Every kind of secret that an operator enters. `<NAME>` stands for the secret `marker-NAME-0123456789`.
const EVERYTHING: &str = r#"policies:
  team: {immutable: "v*"}
upstreams:
  hub: {registry: "REMOTE", user: acme, password: <upstream>}
webhooks:
  ci: {url: "RECEIVER/marker-url-", prefix: none, secret: <signature>, authorization: <header>}
scanners:
  trivy: {url: "REMOTE", prefix: none, authorization: <scanner>}
providers:
  corp: {issuer: "REMOTE", client_id: a, client_secret: <client>, cli_client_id: b, cli_client_secret: <cli>}
  staff: {ldap: {urls: ["ldaps://127.0.0.1:1"], base: "dc=example", bind_dn: "cn=a", bind_password: <bind>}}
replication:
  offsite: {direction: export, remote: "REMOTE", every: 1d, paused: true, user: me, password: <rule>}
"#;
/// A marker, a key in PEM (the CA's), or the beginning of a P-384 or Ed25519 key in PKCS #8.
const PLAIN_TEXT: &str = r"(?-u)marker-[a-z]+-|BEGIN PRIVATE KEY|\x02\x01\x00\x30\x10\x06\x07\x2a\x86\x48|\x2b\x65\x70\x04\x22\x04\x20";
/// The number of markers, plus the CA key and the signing key.
const KINDS: usize = 11;
const ZERO_BLOCK: [u8; 4096] = [0; 4096];

/// Returns the matches of [`PLAIN_TEXT`] in the files under `path`.
fn plain_text(path: &Path) -> BTreeSet<String> {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries
            .flat_map(|entry| plain_text(&entry.unwrap().path()))
            .collect();
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| Regex::new(PLAIN_TEXT).unwrap());
    // Most of a data directory is preallocated zeros, which a debug build would search for seconds.
    // No match has two zeros in a row, so none reaches into a block of them.
    let blocks = Vec::from_iter(bytes.chunks(ZERO_BLOCK.len()));
    let written = blocks.split(|block| *block == ZERO_BLOCK);
    let written = Vec::from_iter(written.map(<[_]>::concat).filter(|it| !it.is_empty()));
    written
        .iter()
        .flat_map(|bytes| PATTERN.find_iter(bytes))
        .map(|found| found.as_bytes().escape_ascii().to_string())
        .collect()
}

#[test]
fn the_pattern_finds_a_new_ca_key_in_der() {
    use secrecy::ExposeSecret;

    let authority = roadstead::net::certs::Authority::create("test").unwrap();
    let key = rcgen::KeyPair::from_pem(authority.key().expose_secret()).unwrap();
    let pattern = Regex::new(PLAIN_TEXT).unwrap();
    assert!(pattern.is_match(&key.serialize_der()));
}

/// A cluster whose webhook delivers to `receiver`.
struct Site {
    fleet: Fleet,
    receiver: TcpListener,
}

impl Site {
    /// Starts regions with the keys `seeds`, if any, and stores every kind of secret.
    async fn start(regions: &[usize], seeds: &[u8]) -> Site {
        let mut site = Site {
            fleet: Fleet::new(regions, false),
            receiver: TcpListener::bind("127.0.0.1:0").await.unwrap(),
        };
        for &i in regions {
            site.set_keys(i, seeds);
            site.fleet.start(i);
        }
        site.fleet.has_regions(0, regions.len()).await;
        let yaml = EVERYTHING
            .replace("REMOTE", &format!("http://{}", broken_service().await))
            .replace(
                "RECEIVER",
                &format!("http://{}", site.receiver.local_addr().unwrap()),
            );
        let names = regex::Regex::new("<([a-z]+)>").unwrap();
        let yaml = names.replace_all(&yaml, |name: &regex::Captures| {
            site.fleet
                .write(&name[1], &format!("marker-{}-0123456789", &name[1]));
            format!("{{file: {}}}", site.path(&name[1]))
        });
        site.fleet.write("registry.yaml", &yaml);
        site.run(&format!("apply --yes -f {}", site.path("registry.yaml")))
            .await;
        site
    }

    fn path(&self, name: &str) -> String {
        self.fleet.path(name).display().to_string()
    }

    fn set_keys(&self, i: usize, seeds: &[u8]) {
        let lines = Vec::from_iter(seeds.iter().map(|seed| STANDARD.encode([*seed; 32])));
        if lines.is_empty() {
            let _ = std::fs::remove_file(self.fleet.path(&format!("keys{i}")));
        } else {
            self.fleet.write(&format!("keys{i}"), &lines.join("\n"));
        }
    }

    fn restart(&mut self, i: usize, seeds: &[u8]) {
        self.fleet.nodes.remove(&i);
        self.set_keys(i, seeds);
        self.fleet.start(i);
    }

    async fn run(&self, line: &str) -> Value {
        expect_success(
            &self
                .fleet
                .run_as(TOKEN, 0, &format!("{line} -o json"))
                .await,
        )
    }

    async fn fails(&self, line: &str, text: &str) {
        let output = self.fleet.run_as(TOKEN, 0, line).await;
        let shown = output_text(&output);
        assert!(!output.status.success() && shown.contains(text), "{shown}");
    }

    /// Asserts that region `i` decrypts the webhook's URL and header.
    async fn uses_secrets(&self, i: usize) {
        let client = self.fleet.client(i);
        let test = call(
            &client,
            Method::POST,
            "/api/v1/webhooks/ci/test",
            &Value::Null,
        );
        let receive = async {
            let stream = self.receiver.accept().await.unwrap().0;
            let mut lines = BufReader::new(stream).lines();
            let first = lines.next_line().await.unwrap().unwrap();
            assert!(first.starts_with("POST /marker-url- "), "{first}");
            while !lines
                .next_line()
                .await
                .unwrap()
                .unwrap()
                .ends_with(": marker-header-0123456789")
            {}
        };
        let both = tokio::time::timeout(TIMEOUT, async { tokio::join!(test, receive) });
        both.await.expect("the webhook is called");
    }

    async fn back_up(&self, name: &str) -> Value {
        self.run(&format!("backup create {}", self.path(name)))
            .await
    }

    /// Replaces the cluster with region `r0`, restored from the backup `name`.
    async fn restore(&mut self, name: &str, options: &[&str]) -> std::process::Output {
        self.fleet.nodes.clear();
        let _ = std::fs::remove_dir_all(self.fleet.path("r0"));
        self.fleet.list(&[0]);
        let line = format!(
            "backup restore {} --data-dir {} --region r0 --peer-advertise {} -o json",
            self.path(name),
            self.path("r0"),
            self.fleet.ports[0].peer
        );
        run_async(&Vec::from_iter(
            line.split(' ').chain(options.iter().copied()),
        ))
        .await
    }

    fn assert_no_plain_text(&self, names: &[&str]) {
        for name in names {
            assert!(self.fleet.path(name).is_dir());
            assert_eq!(
                plain_text(&self.fleet.path(name)),
                BTreeSet::new(),
                "{name}"
            );
        }
    }
}

const METADATA: [&str; 3] = ["r0/meta", "r1/meta", "r2/meta"];

#[tokio::test(flavor = "multi_thread")]
async fn encryption_leaves_no_plain_text_and_survives_rotation_and_a_lost_key() {
    let mut site = Site::start(&[0, 1, 2], &[]).await;
    site.back_up("plain").await;
    for name in ["plain", "r0/meta", "r1/meta", "r2/meta"] {
        let found = plain_text(&site.fleet.path(name));
        assert_eq!(found.len(), KINDS, "{name}: {found:?}");
    }
    site.fails("secrets encrypt", "secrets.key_file is not set")
        .await;
    for (i, seed) in [1, 1, 9].into_iter().enumerate() {
        site.restart(i, &[seed]);
        site.fleet.has_regions(i, 3).await;
    }
    site.fails("secrets encrypt", "region r2 lacks key").await;
    site.set_keys(2, &[1]);
    let first = site.run("secrets encrypt").await["key"].clone();
    site.back_up("first").await;
    site.assert_no_plain_text(&[&METADATA[..], &["first"]].concat());
    let token = fetch_bearer_token(&site.fleet.client(0), "registry:catalog:*").await;

    // The leader dies after the new key has taken effect, and before the old copies are erased.
    let leader = site.run("status").await["leader"].clone();
    let leader = (0..3)
        .find(|i| leader.to_string().contains(&format!("r{i}")))
        .unwrap();
    let (load, other) = (Load::start(1), (leader + 1) % 3);
    for i in 0..3 {
        site.set_keys(i, &[2, 1]);
        if i != leader {
            load.send_to(
                i,
                site.fleet.client(i),
                site.fleet.ports[i].registry.to_string(),
            );
        }
    }
    load.wait_for_pushes(3).await;
    let client = site.fleet.client(other);
    let (status, halfway) = call(
        &client,
        Method::POST,
        "/api/v1/secrets/encrypt",
        &Value::Null,
    )
    .await;
    site.fleet.nodes[&leader].signal(Signal::KILL);
    assert!(
        status == 200 && halfway["is_finished"] == false,
        "{halfway}"
    );
    assert_eq!(halfway["needed_keys"].as_array().unwrap().len(), 2);
    load.wait_for_pushes(3).await;
    site.uses_secrets(other).await;
    site.restart(leader, &[2, 1]);
    site.fleet.run(leader, "secrets status").await;
    let rotated = site.run("secrets encrypt").await;
    assert_ne!(rotated["key"], first);
    assert_eq!(
        rotated["needed_keys"],
        Value::from([rotated["key"].clone()])
    );
    let report = load.finish().await;
    assert_eq!(report.failed, Vec::<String>::new());
    for i in 0..3 {
        site.restart(i, &[2]);
        site.fleet.has_regions(i, 3).await;
        site.uses_secrets(i).await;
        let client = site.fleet.client(i);
        assert_eq!(
            status_with_bearer(&client, Method::GET, "/v2/", &token).await,
            200
        );
    }
    assert_eq!(site.back_up("second").await["secrets_key"], rotated["key"]);
    site.assert_no_plain_text(&[&METADATA[..], &["second"]].concat());

    let (keys, key) = (site.path("keys0"), first.as_str().unwrap());
    let refused = site.restore("first", &["--key-file", &keys]).await;
    assert!(!refused.status.success() && output_text(&refused).contains(key));
    expect_success(&site.restore("second", &["--key-file", &keys]).await);
    site.fleet.start(0);
    site.fleet.run(0, "secrets status").await;
    site.uses_secrets(0).await;
    assert_eq!(
        report.pull_all(&site.fleet.client(0)).await,
        Vec::<String>::new()
    );

    let restored = expect_success(&site.restore("second", &["--without-key"]).await);
    let lost = restored["lost_credentials"].to_string();
    for name in [
        "upstream hub",
        "webhook ci",
        "scanner trivy",
        "provider corp",
        "provider staff",
        "replication offsite",
    ] {
        assert!(lost.contains(name), "{lost}");
    }
    site.restart(0, &[3]);
    site.fleet.run(0, "secrets status").await;
    site.run("secrets encrypt").await;
    let client = site.fleet.client(0);
    assert_eq!(report.pull_all(&client).await, Vec::<String>::new());
    assert_eq!(site.run("policy show team").await["set"]["immutable"], "v*");
    assert_eq!(
        status_with_bearer(&client, Method::GET, "/v2/", &token).await,
        401
    );
    let lists_lost = async || {
        let status = site.fleet.run_as(TOKEN, 0, "status").await;
        output_text(&status).contains("enter again")
    };
    assert!(lists_lost().await);
    site.run(&format!("apply --yes -f {}", site.path("registry.yaml")))
        .await;
    site.uses_secrets(0).await;
    assert!(!lists_lost().await);
    // The restored cluster awaits the other regions of the backup.
    for region in ["r1", "r2"] {
        site.run(&format!("region cancel-add {region} --yes")).await;
    }
    // The new CA admits a region.
    site.fleet.list(&[0, 3]);
    site.restart(3, &[3]);
    site.fleet
        .run(0, "status --regions 2 --wait-healthy --timeout 5s")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_is_encrypted_and_a_node_without_its_key_changes_nothing() {
    let mut site = Site::start(&[0], &[1]).await;
    let (image, status) = (Image::small("kept"), site.run("secrets status").await);
    assert_eq!(
        site.fleet
            .client(0)
            .push("app", "v1", &image)
            .await
            .unwrap(),
        201
    );
    assert_eq!(status["is_finished"], true);
    site.assert_no_plain_text(&METADATA[..1]);
    let needed = format!("encrypted with key {}", status["key"].as_str().unwrap());
    for seeds in [&[][..], &[2]] {
        site.restart(0, seeds);
        site.fleet.logs(0, &needed).await;
        site.fleet.logs(0, "Lost key").await;
    }
    site.restart(0, &[2, 1]);
    site.fleet.has_regions(0, 1).await;
    let log = std::fs::read_to_string(site.fleet.nodes[&0].path("log")).unwrap();
    assert!(!log.contains("rebuilding"), "{log}");
    site.fleet
        .client(0)
        .pull("app", "v1", &image)
        .await
        .unwrap();
    site.uses_secrets(0).await;
    assert_eq!(site.run("secrets status").await["key"], status["key"]);

    site.fleet.list(&[0, 1]);
    site.restart(1, &[2]);
    site.fleet.logs(1, status["key"].as_str().unwrap()).await;
    site.fleet.has_regions(0, 1).await;
    site.restart(1, &[1]);
    site.fleet.has_regions(1, 2).await;
    site.assert_no_plain_text(&METADATA[..2]);

    // A running node survives a mistaken edit, but could not restart.
    site.set_keys(0, &[1]);
    site.set_keys(1, &[2]);
    eventually("status reports the key file", TIMEOUT, || async {
        let shown = output_text(&site.fleet.run_as(TOKEN, 0, "status").await);
        shown
            .contains(status["key"].as_str().unwrap())
            .then_some(())
    })
    .await;
    site.fails("secrets encrypt", "region r1 lacks key").await;
    let url = format!("http://{}/metrics", site.fleet.ports[1].ops);
    eventually("the metric reports the key file", TIMEOUT, || async {
        let metrics = reqwest::get(&url).await.ok()?.text().await.ok()?;
        let mut lines = metrics.lines();
        lines
            .find(|line| line.starts_with("roadstead_secrets_key_missing") && line.ends_with(" 1"))
            .map(drop)
    })
    .await;
    site.uses_secrets(1).await;
}

/// Starts a server that rejects every request, and quotes it with the decoded password.
async fn echoing_service() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/.well-known/keys"), "token_endpoint": url,
        "scanner": {"name": "x"}, "capabilities": [{"consumes_mime_types": ["application/vnd.oci.image.manifest.v1+json"],
            "produces_mime_types": ["application/vnd.security.vulnerability.report; version=1.1"]}],
        "device_authorization_endpoint": url, "keys": [{"kty": "OKP", "crv": "Ed25519", "x": ""}]});
    let routes = axum::Router::new().fallback(
        async move |request: axum::http::request::Parts, body: String| {
            let (uri, header) = (
                request.uri.to_string(),
                request
                    .headers
                    .get("authorization")
                    .map(|value| value.to_str().unwrap()),
            );
            let password = header
                .and_then(|header| String::from_utf8(STANDARD.decode(&header[6..]).ok()?).ok());
            let echo = format!(
                "echo {uri} {header:?} {password:?} {body} {:?}",
                request.headers
            );
            let (status, body) = if uri.contains("well-known") || uri.ends_with("/metadata") {
                (reqwest::StatusCode::OK, discovery.clone())
            } else {
                (
                    reqwest::StatusCode::UNAUTHORIZED,
                    json!({"error_description": echo, "errors": [{"message": echo}]}),
                )
            };
            (
                status,
                [("www-authenticate", "Basic realm=\"echo\"")],
                body.to_string(),
            )
        },
    );
    roadstead::util::tasks::Tasks::new()
        .spawn(async { axum::serve(listener, routes).await.unwrap() });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn echoed_secrets_are_neither_stored_nor_shown() {
    let site = Site::start(&[0], &[1]).await;
    let yaml = std::fs::read_to_string(site.path("registry.yaml")).unwrap();
    let yaml = regex::Regex::new("http://[0-9.:]+")
        .unwrap()
        .replace_all(&yaml, echoing_service().await);
    let client = site.fleet.client(0);
    push(&client, "team/app", "v1").await;
    site.fleet.write(
        "registry.yaml",
        &yaml
            .replace("prefix: none", "prefix: team")
            .replace("paused: true,", ""),
    );
    site.run(&format!("apply --yes -f {}", site.path("registry.yaml")))
        .await;
    push(&client, "team/app", "v2").await;
    for line in [
        "webhook list",
        "upstream test hub",
        "scanner list",
        "replication list",
        "login --provider corp",
    ] {
        let shown = eventually(line, TIMEOUT, || async {
            Some(output_text(
                &site
                    .fleet
                    .run_as(TOKEN, 0, &format!("{line} -o json"))
                    .await,
            ))
            .filter(|text| text.contains("echo "))
        })
        .await;
        let echo = shown.split("echo ").nth(1).unwrap().lines().next().unwrap();
        assert!(
            !echo.contains("marker-") && echo.contains("[redacted]"),
            "{line}: {shown}"
        );
    }
    site.back_up("backup").await;
    for dir in ["r0", "backup"] {
        let found = plain_text(&site.fleet.path(dir));
        assert!(
            !found.iter().any(|text| text.starts_with("marker")),
            "{dir}: {found:?}"
        );
    }
}
