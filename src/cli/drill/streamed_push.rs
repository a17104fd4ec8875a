//! Pushes an image with request bodies that take time to arrive, like those of real clients.
//!
//! A proxy can repeat a small request in another region if it has received all of it at once. It
//! cannot repeat one that it has started to stream. Only a streamed push therefore shows whether a
//! load balancer fails over.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use reqwest::{Body, Method, Response, StatusCode, header};

use crate::client::Client;
use crate::client::round_trip::{
    expect_status, finish_request, manifest_request, start_upload, upload_url,
};
use crate::client::test_image::{BLOB_MEDIA_TYPE, Content, Image};
use crate::net::probe::{ProbeFailure, Step};

/// The pause in the middle of each body, in which a proxy starts to pass the request on.
const PAUSE: Duration = Duration::from_millis(50);

/// Pushes `image` to `server`, and returns the response to its manifest.
pub async fn push(
    client: &Client,
    server: &str,
    reference: &str,
    image: &Image,
) -> Result<Response, ProbeFailure> {
    let (layer, config) = tokio::join!(
        upload_with_patch(client, server, &image.layer),
        upload_with_put(client, server, &image.config)
    );
    layer.and(config)?;
    let put = manifest_request(client, server, reference)
        .header(header::CONTENT_LENGTH, image.manifest.bytes.len())
        .body(slow_body(&image.manifest));
    expect_status(Step::Push, put, StatusCode::CREATED).await
}

/// Uploads `blob` as Docker, Podman and crane do.
async fn upload_with_patch(
    client: &Client,
    server: &str,
    blob: &Content,
) -> Result<(), ProbeFailure> {
    let started = start_upload(client, server).await?;
    let patch = client
        .request(Method::PATCH, upload_url(started.url(), &started)?.as_str())
        .header(header::CONTENT_TYPE, BLOB_MEDIA_TYPE)
        .body(slow_body(blob));
    let appended = expect_status(Step::Push, patch, StatusCode::ACCEPTED).await?;
    let put = finish_request(client, upload_url(appended.url(), &appended)?, &blob.digest)
        // Some load balancers require a length even without a body.
        .header(header::CONTENT_LENGTH, 0);
    expect_status(Step::Push, put, StatusCode::CREATED)
        .await
        .map(drop)
}

/// Uploads `blob` as containerd does.
async fn upload_with_put(
    client: &Client,
    server: &str,
    blob: &Content,
) -> Result<(), ProbeFailure> {
    let started = start_upload(client, server).await?;
    let put = finish_request(client, upload_url(started.url(), &started)?, &blob.digest)
        .header(header::CONTENT_LENGTH, blob.bytes.len())
        .body(slow_body(blob));
    expect_status(Step::Push, put, StatusCode::CREATED)
        .await
        .map(drop)
}

fn slow_body(content: &Content) -> Body {
    let mut head = content.bytes.clone();
    let tail = head.split_off(head.len() / 2);
    let tail = async move {
        tokio::time::sleep(PAUSE).await;
        tail
    };
    let chunks = stream::iter([head]).chain(stream::once(tail));
    Body::wrap_stream(chunks.map(Ok::<_, Infallible>))
}
