//! The deepest probe: pushes a test image, pulls it, compares it byte for byte, and deletes it.
//!
//! Invariant: no request is retried, because `selftest` and drills must report every failure. They
//! therefore cannot use the registry client in `net::remote`.

use std::time::Duration;

use reqwest::{Method, RequestBuilder, Response, StatusCode, Url, header};

use crate::api::endpoints::PurgeRecycleBin;
use crate::client::admin::Client;
use crate::client::failure::error_chain;
use crate::client::test_image::{BLOB_MEDIA_TYPE, Content, Image, MANIFEST_MEDIA_TYPE};
use crate::model::policy::TEST_REPOSITORY;
use crate::net::probe::{ProbeFailure, Step, region_of};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Pushes the blobs of `image` and then its manifest.
pub async fn push(
    client: &Client,
    server: &str,
    reference: &str,
    image: &Image,
) -> Result<(), ProbeFailure> {
    push_through(client, server, server, reference, image).await
}

/// Pushes `image` to `server`, but sends the layer's data to `entry`, which forwards it to `server`.
pub async fn push_through(
    client: &Client,
    entry: &str,
    server: &str,
    reference: &str,
    image: &Image,
) -> Result<(), ProbeFailure> {
    push_blob(client, entry, server, &image.layer).await?;
    push_blob(client, server, server, &image.config).await?;
    push_manifest(client, server, reference, &image.manifest)
        .await
        .map(drop)
}

/// Opens an upload on `server`, and completes it through `entry`.
pub async fn push_blob(
    client: &Client,
    entry: &str,
    server: &str,
    blob: &Content,
) -> Result<(), ProbeFailure> {
    let started = start_upload(client, server).await?;
    let base = if entry == server {
        started.url().clone()
    } else {
        Url::parse(entry).map_err(|error| ProbeFailure::new(Step::Push, error))?
    };
    let put = finish_request(client, upload_url(&base, &started)?, &blob.digest);
    let put = put.body(blob.bytes.clone());
    expect_status(Step::Push, put, StatusCode::CREATED)
        .await
        .map(drop)
}

pub async fn start_upload(client: &Client, server: &str) -> Result<Response, ProbeFailure> {
    let uploads = format!("{server}/v2/{TEST_REPOSITORY}/blobs/uploads/");
    expect_status(
        Step::Push,
        client.request(Method::POST, &uploads),
        StatusCode::ACCEPTED,
    )
    .await
}

/// Returns where an upload continues after `response`. A relative location is resolved against `base`.
pub fn upload_url(base: &Url, response: &Response) -> Result<Url, ProbeFailure> {
    let location = response
        .headers()
        .get(header::LOCATION)
        .and_then(|value| value.to_str().ok());
    let location = location.ok_or_else(|| {
        ProbeFailure::new(Step::Push, "the upload response has no Location header")
    })?;
    base.join(location)
        .map_err(|error| ProbeFailure::new(Step::Push, error))
}

/// Returns the request that completes the upload at `url`. Its body is the rest of the blob.
pub fn finish_request(client: &Client, mut url: Url, digest: &str) -> RequestBuilder {
    url.query_pairs_mut().append_pair("digest", digest);
    client
        .request(Method::PUT, url.as_str())
        .header(header::CONTENT_TYPE, BLOB_MEDIA_TYPE)
}

pub async fn push_manifest(
    client: &Client,
    server: &str,
    reference: &str,
    manifest: &Content,
) -> Result<Response, ProbeFailure> {
    let put = manifest_request(client, server, reference).body(manifest.bytes.clone());
    expect_status(Step::Push, put, StatusCode::CREATED).await
}

/// Returns the request that pushes a manifest, without its body.
pub fn manifest_request(client: &Client, server: &str, reference: &str) -> RequestBuilder {
    let url = format!("{server}/v2/{TEST_REPOSITORY}/manifests/{reference}");
    client
        .request(Method::PUT, &url)
        .header(header::CONTENT_TYPE, MANIFEST_MEDIA_TYPE)
}

/// Pulls `image` by tag or digest, and verifies its manifest and blobs against the pushed content.
/// Returns the region that served the manifest.
pub async fn pull(
    client: &Client,
    server: &str,
    reference: &str,
    image: &Image,
) -> Result<String, ProbeFailure> {
    let url = format!("{server}/v2/{TEST_REPOSITORY}");
    let manifest = client
        .request(Method::GET, &format!("{url}/manifests/{reference}"))
        .header(header::ACCEPT, MANIFEST_MEDIA_TYPE);
    let region = verify_content(Step::Manifest, manifest, &image.manifest).await?;
    for blob in [&image.config, &image.layer] {
        let get = client.request(Method::GET, &format!("{url}/blobs/{}", blob.digest));
        verify_content(Step::Layer, get, blob).await?;
    }
    Ok(region)
}

/// Returns the region that served `content`.
async fn verify_content(
    step: Step,
    request: RequestBuilder,
    content: &Content,
) -> Result<String, ProbeFailure> {
    let response = expect_status(step, request, StatusCode::OK).await?;
    let region = region_of(response.headers()).unwrap_or_default();
    let bytes = response
        .bytes()
        .await
        .map_err(|error| ProbeFailure::no_response(step, error, describe))?;
    if bytes == content.bytes {
        return Ok(region);
    }
    let digest = &content.digest;
    let message = format!("the pulled content of {digest} differs from the pushed content");
    Err(ProbeFailure::new(step, message))
}

/// Deletes the manifest and the blobs of `image`.
pub async fn delete(client: &Client, server: &str, image: &Image) -> Result<(), ProbeFailure> {
    let url = format!("{server}/v2/{TEST_REPOSITORY}");
    let manifest = format!("{url}/manifests/{}", image.manifest.digest);
    let request = client.request(Method::DELETE, &manifest);
    expect_status(Step::Push, request, StatusCode::ACCEPTED).await?;
    for blob in [&image.config, &image.layer] {
        let blob = format!("{url}/blobs/{}", blob.digest);
        expect_status(
            Step::Push,
            client.request(Method::DELETE, &blob),
            StatusCode::ACCEPTED,
        )
        .await?;
    }
    Ok(())
}

/// Removes exactly these deleted test manifests from the recycle bin.
pub async fn purge(client: &Client, digests: &[&str]) {
    if !digests.is_empty() {
        let name = format!("{TEST_REPOSITORY}@{}", digests.join(","));
        // If this request fails, the entries expire normally, so the test passes.
        let _ = client.send(PurgeRecycleBin { name }).await;
    }
}

/// Sends `request`, and fails unless the response has the given status.
pub async fn expect_status(
    step: Step,
    request: RequestBuilder,
    status: StatusCode,
) -> Result<Response, ProbeFailure> {
    let response = request
        .timeout(REQUEST_TIMEOUT)
        .send()
        .await
        .map_err(|error| ProbeFailure::no_response(step, error, describe))?;
    if response.status() == status {
        return Ok(response);
    }
    let actual = response.status();
    let body = response.text().await.unwrap_or_default();
    // A proxy's error page has several lines, and reports quote the error within one.
    let body = Vec::from_iter(body.split_whitespace()).join(" ");
    let body: String = body.chars().take(300).collect();
    Err(ProbeFailure::new(
        step,
        format!("expected {status}, got {actual} {body}"),
    ))
}

/// Describes a request that got no response, with its URL and every cause.
pub fn describe(error: reqwest::Error) -> String {
    error_chain(&error)
}
