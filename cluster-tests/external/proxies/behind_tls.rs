//! Tests a TLS-terminating proxy that has its own host name and sends no forwarding headers. Pushes
//! and pulls must work, and no response may reveal an internal address.

use std::process::Command;

use reqwest::{Certificate, Method, Response};

use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands;
use crate::harness::daemons::TlsProxy;
use crate::harness::layouts::Layout;
use crate::harness::tools::{command_with_timeout, go_command, try_run};

const PROXY_HOST: &str = "registry.example";

async fn start_behind_tls() -> (Cluster, TlsProxy) {
    let cluster = Cluster::start(3).await;
    let regions: Vec<String> = (0..3).map(|i| cluster.registry(i)).collect();
    let proxy = TlsProxy::start(&regions, &[PROXY_HOST, "localhost"]).await;
    (cluster, proxy)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_push_and_pull_through_proxy() {
    let (_cluster, proxy) = start_behind_tls().await;
    let images = tempfile::tempdir().expect("temp dir");
    let image = Layout::new(images.path(), "tls", &["amd64", "arm64"], &[100_000, 3000]);
    let reference =
        |i: usize, name: &str| format!("localhost:{}/{name}:v1", proxy.addresses[i].port());
    // Both clients trust only the proxy's certificate.
    let trusting = |mut command: Command| {
        command.env("SSL_CERT_FILE", proxy.certificate());
        command
    };
    let skopeo = |from: &str, to: &str| {
        let copy = ["copy", "--all", "--preserve-digests", from, to];
        try_run(trusting(command_with_timeout("skopeo")).args(copy)).unwrap();
    };
    let pulled = images.path().join("skopeo");
    let (first, second) = (reference(0, "tls/skopeo"), reference(1, "tls/skopeo"));
    skopeo(
        &format!("oci:{}", image.tagged()),
        &format!("docker://{first}"),
    );
    skopeo(
        &format!("docker://{second}"),
        &format!("oci:{}:t", pulled.display()),
    );
    image.verify_blobs_in(&pulled).unwrap();

    let pulled = images.path().join("crane");
    let mut push = trusting(go_command("crane"));
    try_run(
        push.args(["push", "--index"])
            .arg(&image.dir)
            .arg(reference(1, "tls/crane")),
    )
    .unwrap();
    let mut pull = trusting(go_command("crane"));
    try_run(
        pull.args(["pull", "--format=oci", &reference(2, "tls/crane")])
            .arg(&pulled),
    )
    .unwrap();
    image.verify_blobs_in(&pulled).unwrap();
}

/// A client that reaches region 0 through the proxy and checks every response header.
struct ExternalClient {
    http: reqwest::Client,
    base: String,
    /// Node addresses that must not appear in a response.
    internal_addresses: Vec<String>,
}

impl ExternalClient {
    /// Sends a request and asserts its status. Returns the path in the named response header, which
    /// must point to the proxy, or an empty string if no header is named.
    async fn send(
        &self,
        method: Method,
        path: &str,
        customize: impl FnOnce(reqwest::RequestBuilder) -> reqwest::RequestBuilder,
        (status, url_header): (u16, Option<&str>),
    ) -> String {
        let request = self
            .http
            .request(method.clone(), format!("{}{path}", self.base));
        let response = customize(request).send().await.unwrap();
        assert_eq!(response.status(), status, "{method} {path}");
        self.assert_no_internal_address(&response);
        let Some(url_header) = url_header else {
            return String::new();
        };
        let value = response.headers()[url_header].to_str().unwrap();
        let target = value.trim_start_matches('<').split('>').next().unwrap();
        let url = response.url().join(target).unwrap().to_string();
        let path = url.strip_prefix(&self.base);
        path.unwrap_or_else(|| panic!("{url_header} points away from the proxy: {value}"))
            .to_owned()
    }

    fn assert_no_internal_address(&self, response: &Response) {
        for (name, value) in response.headers() {
            let value = String::from_utf8_lossy(value.as_bytes());
            let leaked = self
                .internal_addresses
                .iter()
                .find(|address| value.contains(*address));
            assert!(leaked.is_none(), "{}: {name}: {value}", response.url());
            assert!(
                !value.contains("http:"),
                "{}: {name}: {value}",
                response.url()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_hide_internal_addresses() {
    let (cluster, proxy) = start_behind_tls().await;
    let certificate = std::fs::read(proxy.certificate()).unwrap();
    let http = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([Certificate::from_pem(&certificate).unwrap()])
        .resolve(PROXY_HOST, proxy.addresses[0])
        .build()
        .unwrap();
    let nodes = (0..3).flat_map(|i| [cluster.registry(i), cluster.ops(i)]);
    let client = ExternalClient {
        http,
        base: format!("https://{PROXY_HOST}:{}", proxy.addresses[0].port()),
        internal_addresses: nodes.chain(["127.0.0.".to_owned()]).collect(),
    };
    let plain = |request| request;
    let (location, link) = (Some("location"), Some("link"));
    let send = |method, path: String, status, url_header| {
        let client = &client;
        async move {
            client
                .send(method, &path, plain, (status, url_header))
                .await
        }
    };
    send(Method::GET, "/v2/".into(), 200, None).await;

    let image = Image::small("behind tls");
    let uploads = "/v2/tls/app/blobs/uploads/".to_owned();
    for (digest, bytes) in &image.blobs {
        let upload = send(Method::POST, uploads.clone(), 202, location).await;
        let (first, rest) = (bytes.slice(..4), bytes.slice(4..));
        let chunk = |from: &str| {
            let (from, bytes) = (from.to_owned(), first.clone());
            move |request: reqwest::RequestBuilder| {
                request.header("content-range", from).body(bytes)
            }
        };
        let out_of_order = (416, location);
        client
            .send(Method::PATCH, &upload, chunk("7-10"), out_of_order)
            .await;
        let accepted = (202, location);
        let upload = client
            .send(Method::PATCH, &upload, chunk("0-3"), accepted)
            .await;
        let upload = send(Method::GET, upload, 204, location).await;
        let digest = digest.to_string();
        let put =
            |request: reqwest::RequestBuilder| request.query(&[("digest", digest)]).body(rest);
        let blob = client
            .send(Method::PUT, &upload, put, (201, location))
            .await;
        send(Method::GET, blob, 200, None).await;
    }
    let monolithic = format!("{uploads}?digest={}", sha256(b"whole"));
    let body = |request: reqwest::RequestBuilder| request.body("whole");
    let blob = client
        .send(Method::POST, &monolithic, body, (201, location))
        .await;
    send(Method::HEAD, blob, 200, None).await;
    for tag in ["a", "b", "c"] {
        let put = |request: reqwest::RequestBuilder| {
            request
                .header("content-type", IMAGE_MEDIA_TYPE)
                .body(image.manifest.clone())
        };
        let path = format!("/v2/tls/app/manifests/{tag}");
        let manifest = client.send(Method::PUT, &path, put, (201, location)).await;
        send(Method::GET, manifest, 200, None).await;
    }
    let mount = |digest| format!("/v2/tls/other/blobs/uploads/?mount={digest}&from=tls/app");
    for (digest, _) in &image.blobs {
        let mounted = send(Method::POST, mount(digest.clone()), 201, location).await;
        send(Method::GET, mounted, 200, None).await;
    }
    let started = send(Method::POST, mount(sha256(b"nowhere")), 202, location).await;
    send(Method::DELETE, started, 204, None).await;
    let mut signature: serde_json::Value = serde_json::from_slice(&image.manifest).unwrap();
    signature["subject"] = serde_json::json!({
        "mediaType": IMAGE_MEDIA_TYPE, "digest": image.digest.to_string(), "size": image.manifest.len()
    });
    let signed = |request: reqwest::RequestBuilder| {
        request
            .header("content-type", IMAGE_MEDIA_TYPE)
            .body(signature.to_string())
    };
    let path = "/v2/tls/other/manifests/signature";
    client
        .send(Method::PUT, path, signed, (201, location))
        .await;
    send(
        Method::GET,
        format!("/v2/tls/other/referrers/{}", image.digest),
        200,
        None,
    )
    .await;

    for first in ["/v2/tls/app/tags/list?n=1", "/v2/_catalog?n=1"] {
        let next = send(Method::GET, first.into(), 200, link).await;
        send(Method::GET, next, 200, None).await;
    }
    for unknown in [
        "/v2/tls/app/manifests/none",
        "/v2/tls/none/tags/list",
        "/v3",
    ] {
        send(Method::GET, unknown.into(), 404, None).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_explains_tls_errors() {
    let cluster = Cluster::start(1).await;
    let plain = cluster.registry(0);
    let proxy = TlsProxy::start(std::slice::from_ref(&plain), &["localhost"]).await;
    let port = proxy.addresses[0].port();
    for (server, next) in [
        (format!("https://{plain}"), "use an http:// address"),
        (format!("https://localhost:{port}"), "--cacert FILE"),
    ] {
        let output =
            commands::output_text(&commands::run_async(&["status", "--server", &server]).await);
        assert!(output.contains(next), "{server}: {output}");
    }
}
