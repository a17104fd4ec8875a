//! The first steps of a probe: the connection, the TLS handshake and the identity of the server.

use reqwest::header::HeaderMap;
use reqwest::{RequestBuilder, StatusCode};

use crate::net::probe::failure::{ProbeFailure, Step};

/// The head of the first response of a server.
pub struct Identity {
    pub status: StatusCode,
    /// The region that responded, or `None` if something other than Roadstead did, such as a gateway.
    pub region: Option<String>,
    pub headers: HeaderMap,
}

/// Sends `request` once, and accepts any status. `describe` supplies the message of a failure.
pub async fn connect(
    request: RequestBuilder,
    describe: impl FnOnce(reqwest::Error) -> String,
) -> Result<Identity, ProbeFailure> {
    match request.send().await {
        Ok(response) => Ok(Identity {
            status: response.status(),
            region: region_of(response.headers()),
            headers: response.headers().clone(),
        }),
        Err(error) => Err(ProbeFailure::no_response(Step::Connect, error, describe)),
    }
}

/// Returns the region that has sent a response.
pub fn region_of(headers: &HeaderMap) -> Option<String> {
    let region = headers.get("roadstead-region")?;
    Some(String::from_utf8_lossy(region.as_bytes()).into_owned())
}
