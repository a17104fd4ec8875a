//! `roadstead selftest`: pushes a small random image through the distribution API, pulls it from
//! every `--server` address, compares it byte for byte, and deletes it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryFutureExt;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url, header};
use sha2::Digest;

use crate::api::types::Emptied;
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::test_policy::{self, REPOSITORY};
use crate::client::{Client, Failure, error_chain, no_response};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Marks generated test images.
pub(super) const ANNOTATION: &str = "roadstead.selftest";
pub(super) const BLOB_MEDIA_TYPE: &str = "application/octet-stream";
pub(super) const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
pub(super) const CONFIG_MEDIA_TYPE: &str = "application/vnd.oci.image.config.v1+json";
pub(super) const LAYER_MEDIA_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// A blob or a manifest, with its digest.
pub(super) struct Content {
    pub digest: String,
    pub bytes: Bytes,
}

impl Content {
    pub fn new(bytes: impl Into<Bytes>) -> Content {
        let bytes = bytes.into();
        let digest = format!("sha256:{}", hex::encode(sha2::Sha256::digest(&bytes)));
        Content { digest, bytes }
    }

    /// Returns the OCI descriptor that references this content.
    pub fn descriptor(&self, media_type: &str) -> serde_json::Value {
        serde_json::json!({
            "mediaType": media_type,
            "digest": self.digest,
            "size": self.bytes.len(),
        })
    }
}

/// A single-layer test image.
pub(super) struct Image {
    pub layer: Content,
    pub config: Content,
    pub manifest: Content,
}

impl Image {
    /// Generates an image with a random 64 KiB layer, so that no registry already has its blobs.
    pub fn random() -> Image {
        Image::with_layer_size(64 * 1024)
    }

    /// Generates an image with a random layer of `size` bytes.
    pub(crate) fn with_layer_size(size: usize) -> Image {
        let mut layer = vec![0; size];
        rand::fill(layer.as_mut_slice());
        let layer = Content::new(layer);
        let config = serde_json::json!({
            "architecture": "amd64",
            "os": "linux",
            "rootfs": {"type": "layers", "diff_ids": [layer.digest]},
        });
        let config = Content::new(config.to_string());
        let manifest = serde_json::json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_MEDIA_TYPE,
            "config": config.descriptor(CONFIG_MEDIA_TYPE),
            "layers": [layer.descriptor(LAYER_MEDIA_TYPE)],
            "annotations": {ANNOTATION: "true"},
        });
        Image {
            manifest: Content::new(manifest.to_string()),
            layer,
            config,
        }
    }
}

pub async fn run(client: Client, format: Format) -> Result<(), Failure> {
    let origin = first_reachable_server(&client).await?;
    let mut report = Report {
        format,
        steps: Vec::new(),
    };
    let image = Image::random();
    let tag = format!(
        "t{}",
        image.manifest.digest[7..].get(..16).unwrap_or_default()
    );
    let origin_client = client.filter_servers(|server| server == origin);
    let naming = test_policy::check(&origin_client).await?;
    let reference = naming.reference(&tag, &image.manifest.digest);

    for blob in [&image.layer, &image.config] {
        let description = format!("push a blob to {origin}");
        let push = push_blob(&client, &origin, &origin, blob);
        report.step(&description, push).await?;
    }
    let description = format!("push the image to {origin}");
    let push = async {
        push_manifest(&client, &origin, reference, &image.manifest)
            .await
            .map(drop)
    };
    report.step(&description, push).await?;
    let mut pulled = Ok(());
    for server in client.servers() {
        let description = format!("pull the image from {server}");
        let pull = pull(&client, server, reference, &image).map_ok(drop);
        pulled = pulled.and(report.step(&description, pull).await);
    }
    // Delete the image even if a pull failed, so that the test leaves nothing behind.
    let description = format!("delete the image on {origin}");
    let deleted = report
        .step(&description, delete(&client, &origin, &image))
        .await;
    purge(&origin_client, &[&image.manifest.digest]).await;
    pulled.and(deleted)?;
    report.finish()
}

/// Reports the test's steps: one line as each step ends, or one JSON document at the end.
struct Report {
    format: Format,
    steps: Vec<serde_json::Value>,
}

impl Report {
    /// Runs and times one step. `description` is a verb phrase such as "push a blob".
    async fn step(
        &mut self,
        description: &str,
        work: impl Future<Output = Result<(), String>>,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let result = work.await;
        let ms = started.elapsed().as_millis();
        match self.format {
            Format::Json => self.steps.push(
                serde_json::json!({"step": description, "ok": result.is_ok(), "milliseconds": ms}),
            ),
            Format::Table => {
                let label = if result.is_ok() { "ok  " } else { "FAIL" };
                output::print(&format!("{label}  {description} ({ms} ms)\n"))?;
            }
        }
        result.map_err(|reason| {
            Failure::other(
                format!("failed to {description}: {reason}"),
                "run `roadstead status` to check whether pushes and pulls are available",
            )
        })
    }

    fn finish(self) -> Result<(), Failure> {
        match self.format {
            Format::Json => output::json(&serde_json::json!({"ok": true, "steps": self.steps})),
            Format::Table => output::print("every step passed\n"),
        }
    }
}

/// Returns the first server that responds to `/v2/` with any status.
async fn first_reachable_server(client: &Client) -> Result<String, Failure> {
    let mut errors = Vec::new();
    for server in client.servers() {
        let request = client.request(Method::GET, &format!("{server}/v2/"));
        match request.timeout(Duration::from_secs(10)).send().await {
            Ok(_) => return Ok(server.clone()),
            Err(error) => errors.push(format!("{server}: {}", error_chain(&error))),
        }
    }
    Err(no_response(&errors.join("; ")))
}

/// Pushes the blobs of `image` and then its manifest.
pub(super) async fn push(
    client: &Client,
    server: &str,
    reference: &str,
    image: &Image,
) -> Result<(), String> {
    push_through(client, server, server, reference, image).await
}

/// Pushes `image` to `server`, but sends the layer's data to `entry`, which forwards it to `server`.
pub(super) async fn push_through(
    client: &Client,
    entry: &str,
    server: &str,
    reference: &str,
    image: &Image,
) -> Result<(), String> {
    push_blob(client, entry, server, &image.layer).await?;
    push_blob(client, server, server, &image.config).await?;
    push_manifest(client, server, reference, &image.manifest)
        .await
        .map(drop)
}

/// Opens an upload on `server`, and completes it through `entry`.
pub(super) async fn push_blob(
    client: &Client,
    entry: &str,
    server: &str,
    blob: &Content,
) -> Result<(), String> {
    let started = start_upload(client, server).await?;
    let base = if entry == server {
        started.url().clone()
    } else {
        Url::parse(entry).map_err(|error| error.to_string())?
    };
    let put = finish_request(client, upload_url(&base, &started)?, &blob.digest);
    let put = put.body(blob.bytes.clone());
    expect_status(put, StatusCode::CREATED).await.map(drop)
}

pub(super) async fn start_upload(client: &Client, server: &str) -> Result<Response, String> {
    let uploads = format!("{server}/v2/{REPOSITORY}/blobs/uploads/");
    expect_status(client.request(Method::POST, &uploads), StatusCode::ACCEPTED).await
}

/// Returns where an upload continues after `response`. A relative location is resolved against `base`.
pub(super) fn upload_url(base: &Url, response: &Response) -> Result<Url, String> {
    let location = response
        .headers()
        .get(header::LOCATION)
        .and_then(|value| value.to_str().ok());
    let location = location.ok_or("the upload response has no Location header")?;
    base.join(location).map_err(|error| error.to_string())
}

/// Returns the request that completes the upload at `url`. Its body is the rest of the blob.
pub(super) fn finish_request(client: &Client, mut url: Url, digest: &str) -> RequestBuilder {
    url.query_pairs_mut().append_pair("digest", digest);
    client
        .request(Method::PUT, url.as_str())
        .header(header::CONTENT_TYPE, BLOB_MEDIA_TYPE)
}

pub(super) async fn push_manifest(
    client: &Client,
    server: &str,
    reference: &str,
    manifest: &Content,
) -> Result<Response, String> {
    let put = manifest_request(client, server, reference).body(manifest.bytes.clone());
    expect_status(put, StatusCode::CREATED).await
}

/// Returns the request that pushes a manifest, without its body.
pub(super) fn manifest_request(client: &Client, server: &str, reference: &str) -> RequestBuilder {
    let url = format!("{server}/v2/{REPOSITORY}/manifests/{reference}");
    client
        .request(Method::PUT, &url)
        .header(header::CONTENT_TYPE, MANIFEST_MEDIA_TYPE)
}

/// Pulls `image` by tag or digest, and verifies its manifest and blobs against the pushed content.
/// Returns the region that served the manifest.
pub(super) async fn pull(
    client: &Client,
    server: &str,
    reference: &str,
    image: &Image,
) -> Result<String, String> {
    let url = format!("{server}/v2/{REPOSITORY}");
    let manifest = client
        .request(Method::GET, &format!("{url}/manifests/{reference}"))
        .header(header::ACCEPT, MANIFEST_MEDIA_TYPE);
    let region = verify_content(manifest, &image.manifest).await?;
    for blob in [&image.config, &image.layer] {
        let get = client.request(Method::GET, &format!("{url}/blobs/{}", blob.digest));
        verify_content(get, blob).await?;
    }
    Ok(region)
}

/// Returns the region that sent `response`.
pub(super) fn region_of(response: &Response) -> Option<String> {
    let region = response.headers().get("roadstead-region")?;
    region.to_str().ok().map(str::to_owned)
}

/// Returns the region that served `content`.
async fn verify_content(request: RequestBuilder, content: &Content) -> Result<String, String> {
    let response = expect_status(request, StatusCode::OK).await?;
    let region = region_of(&response).unwrap_or_default();
    let bytes = response
        .bytes()
        .await
        .map_err(|error| error_chain(&error))?;
    if bytes == content.bytes {
        return Ok(region);
    }
    Err(format!(
        "the pulled content of {} differs from the pushed content",
        content.digest
    ))
}

/// Deletes the manifest and the blobs of `image`.
pub(super) async fn delete(client: &Client, server: &str, image: &Image) -> Result<(), String> {
    let url = format!("{server}/v2/{REPOSITORY}");
    let manifest = format!("{url}/manifests/{}", image.manifest.digest);
    let request = client.request(Method::DELETE, &manifest);
    expect_status(request, StatusCode::ACCEPTED).await?;
    for blob in [&image.config, &image.layer] {
        let blob = format!("{url}/blobs/{}", blob.digest);
        expect_status(client.request(Method::DELETE, &blob), StatusCode::ACCEPTED).await?;
    }
    Ok(())
}

/// Removes exactly these deleted test manifests from the recycle bin.
pub(super) async fn purge(client: &Client, digests: &[&str]) {
    if !digests.is_empty() {
        let path = format!("/api/v1/bin/{REPOSITORY}@{}", digests.join(","));
        // If this request fails, the entries expire normally, so the test passes.
        let _ = client.call::<Emptied>(Method::DELETE, &path).await;
    }
}

/// Sends `request`, and fails unless the response has the given status.
pub(super) async fn expect_status(
    request: RequestBuilder,
    status: StatusCode,
) -> Result<Response, String> {
    let response = request
        .timeout(REQUEST_TIMEOUT)
        .send()
        .await
        .map_err(|error| error_chain(&error))?;
    if response.status() == status {
        return Ok(response);
    }
    let actual = response.status();
    let body = response.text().await.unwrap_or_default();
    // A proxy's error page has several lines, and reports quote the error within one.
    let body = Vec::from_iter(body.split_whitespace()).join(" ");
    let body: String = body.chars().take(300).collect();
    Err(format!("expected {status}, got {actual} {body}"))
}
