//! Sends the requests of a chaos run: one attempt each, with a deadline.

use std::time::Duration;

use bytes::Bytes;
use reqwest::{Response, StatusCode};

use crate::harness::client::{Client, Image};

/// Longer than a node holds a request, so that its error response is seen.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A complete response.
pub struct Reply {
    pub status: StatusCode,
    pub is_stale: bool,
    pub body: Bytes,
}

impl Reply {
    /// Returns the reply if it has `status`, or else a description of it.
    pub fn require(self, status: StatusCode) -> Result<Reply, String> {
        if self.status == status {
            return Ok(self);
        }
        Err(format!(
            "{}: {}",
            self.status,
            String::from_utf8_lossy(&self.body).trim()
        ))
    }
}

/// Waits for the response to `request` and reads its body.
pub async fn send(
    request: impl Future<Output = reqwest::Result<Response>>,
) -> Result<Reply, String> {
    let reply = tokio::time::timeout(TIMEOUT, async {
        let response = request.await?;
        reqwest::Result::Ok(Reply {
            status: response.status(),
            is_stale: response.headers().contains_key("roadstead-staleness-ms"),
            body: response.bytes().await?,
        })
    });
    let reply = reply
        .await
        .map_err(|_| format!("no response within {TIMEOUT:?}"))?;
    reply.map_err(|error| format!("{error:?}"))
}

/// Pushes the blobs and the manifest of `image`.
pub async fn push(
    client: &Client,
    repository: &str,
    tag: &str,
    image: &Image,
) -> Result<(), String> {
    for (digest, bytes) in &image.blobs {
        let path = format!("/v2/{repository}/blobs/uploads/?digest={digest}");
        let upload = client
            .request(reqwest::Method::POST, &path)
            .body(bytes.clone());
        let reply = send(upload.send())
            .await
            .and_then(|reply| reply.require(StatusCode::CREATED));
        reply.map_err(|error| format!("upload of {digest}: {error}"))?;
    }
    let reply = send(client.put_manifest(repository, tag, image.manifest.clone())).await;
    let reply = reply.and_then(|reply| reply.require(StatusCode::CREATED));
    reply
        .map(drop)
        .map_err(|error| format!("manifest {tag}: {error}"))
}
