//! Downloads the snapshot and the blobs of a backup from the admin API.
//!
//! The snapshot is a copy of the cluster's replicated metadata. `Writer` stores the downloads in
//! the backup location, and a `Draft` is a backup that it has not committed yet.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use reqwest::Response;

use crate::api::admin::STALENESS;
use crate::api::endpoints::{DownloadBlob, DownloadSnapshot};
use crate::api::types::BLOB_IS_LOST;
use crate::blobs::file_tree::Chunks;
use crate::cli::backup::report::location_failure;
use crate::client::{Client, Failure, no_response};
use crate::model::oci::Digest;
use crate::node::backup::{Draft, Error, Writer};

/// The server writes the snapshot before it responds.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3660);
/// The server waits for an unreachable region before it responds.
const BLOB_TIMEOUT: Duration = Duration::from_secs(40);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The next step suggested after an interrupted backup.
pub const RETRY_HINT: &str =
    "retry with the same location; blobs that were already saved are not downloaded again";

/// Distinguishes a failed download from a failure of the backup location.
#[derive(Debug, thiserror::Error)]
#[error("the download was interrupted: {0}")]
struct Interrupted(String);

/// Returns the failure to report if `error` came from the download, and `None` otherwise.
fn as_interruption(error: &io::Error) -> Option<Failure> {
    let interrupted = error.get_ref()?.downcast_ref::<Interrupted>()?;
    Some(Failure::other(interrupted.to_string(), RETRY_HINT))
}

/// Streams a response body. A network error or an idle timeout yields [`Interrupted`].
fn body_stream(response: Response) -> Chunks<'static> {
    let chunks = stream::try_unfold(response, |mut response| async move {
        let reason = match tokio::time::timeout(IDLE_TIMEOUT, response.chunk()).await {
            Ok(Ok(chunk)) => return Ok(chunk.map(|chunk| (chunk, response))),
            Ok(Err(error)) => crate::client::error_chain(&error),
            Err(_) => format!("no data received for {IDLE_TIMEOUT:?}"),
        };
        Err(io::Error::other(Interrupted(reason)))
    });
    chunks.boxed()
}

/// Downloads a snapshot from the first server that is available.
pub async fn snapshot(client: &Client, writer: &Writer<'_>) -> Result<Draft, Failure> {
    let mut unavailable = None;
    for server in client.responsive_first() {
        let request = client.download(server, DownloadSnapshot {}, SNAPSHOT_TIMEOUT);
        let response = match request.await {
            Ok(Some(response)) => response,
            Ok(None) => continue,
            Err(failure) if failure.is_transient() => {
                unavailable = unavailable.or(Some(failure));
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let staleness = response.headers().get(STALENESS);
        let staleness_ms = staleness.and_then(|age| age.to_str().ok()?.parse().ok());
        let file = writer.temp_file();
        file.fill(body_stream(response)).await.map_err(|error| {
            as_interruption(&error).unwrap_or_else(|| Failure::file("write", file.path(), &error))
        })?;
        let mut draft = writer.draft(file).await.map_err(location_failure)?;
        draft.manifest.staleness_ms = staleness_ms;
        return Ok(draft);
    }
    let names = Vec::from_iter(client.servers().iter().map(|server| client.name_of(server)));
    Err(unavailable.unwrap_or_else(|| no_response(&names.join(", "), None)))
}

/// Copies a blob into the backup. Returns false if servers respond, but none provides the blob.
/// Adds it to `lost` if no region has it. Fails if no server is willing to look for it.
pub async fn blob(
    client: &Client,
    writer: &Writer<'_>,
    digest: &Digest,
    lost: &RefCell<BTreeSet<String>>,
) -> Result<bool, Failure> {
    let (mut has_response, mut refusal) = (false, None);
    for server in client.responsive_first() {
        let request = DownloadBlob {
            digest: digest.to_string(),
        };
        let response = client.download(server, request, BLOB_TIMEOUT).await;
        let response = match response {
            Ok(Some(response)) => response,
            Ok(None) => continue,
            Err(failure) if failure.api_code() == Some(BLOB_IS_LOST) => {
                lost.borrow_mut().insert(digest.to_string());
                return Ok(false);
            }
            // The server is a witness, or the account has lost its permission. Neither says
            // anything about the blob, so neither justifies an incomplete generation.
            Err(failure)
                if matches!(
                    failure.api_code(),
                    Some("REFUSED" | "DENIED" | "UNAUTHORIZED")
                ) =>
            {
                refusal = Some(failure);
                continue;
            }
            Err(_) => {
                has_response = true;
                continue;
            }
        };
        has_response = true;
        let size = response.content_length().unwrap_or_default();
        match writer.write_blob(digest, size, body_stream(response)).await {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => {
                let interrupted = match &error {
                    Error::Io { source, .. } => as_interruption(source),
                    _ => None,
                };
                return Err(interrupted.unwrap_or_else(|| location_failure(error)));
            }
        }
    }
    if has_response {
        Ok(false)
    } else {
        Err(refusal
            .unwrap_or_else(|| Failure::no_server("all servers stopped responding", RETRY_HINT)))
    }
}
