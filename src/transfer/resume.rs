//! Continues the download of a blob from a registry after its connection breaks.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use crate::model::oci::Digest;
use crate::net::remote::{Remote, RemoteError};
use crate::transfer::files::Bytestream;

/// How long a download may receive nothing. The upload that it feeds must not time out meanwhile.
const MAX_OUTAGE: Duration = Duration::from_secs(40);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

struct Download {
    remote: Arc<Remote>,
    repository: String,
    digest: Digest,
    bytes: Bytestream,
    offset: u64,
    /// When the first request without any data since failed.
    failed_at: Option<Instant>,
}

impl Download {
    /// Requests the rest of the blob. Fails with `error` unless the registry is merely unreachable.
    async fn reopen(&mut self, error: io::Error) -> io::Result<()> {
        loop {
            match self.failed_at {
                None => self.failed_at = Some(Instant::now()),
                Some(at) if at.elapsed() < MAX_OUTAGE => tokio::time::sleep(RETRY_INTERVAL).await,
                Some(_) => return Err(error),
            }
            match self
                .remote
                .blob(&self.repository, &self.digest, self.offset)
                .await
            {
                Ok(bytes) => break self.bytes = bytes,
                Err(RemoteError::Away(..)) => {}
                Err(_) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Streams a blob. The caller must verify the digest.
pub(super) async fn download(
    remote: &Arc<Remote>,
    repository: &str,
    digest: &Digest,
) -> Result<Bytestream, RemoteError> {
    let download = Download {
        bytes: remote.blob(repository, digest, 0).await?,
        remote: remote.clone(),
        repository: repository.to_owned(),
        digest: digest.clone(),
        offset: 0,
        failed_at: None,
    };
    Ok(Box::pin(stream::try_unfold(
        download,
        |mut download| async move {
            loop {
                match download.bytes.next().await {
                    None => return Ok(None),
                    Some(Err(error)) => download.reopen(error).await?,
                    Some(Ok(chunk)) if chunk.is_empty() => {}
                    Some(Ok(chunk)) => {
                        download.offset += chunk.len() as u64;
                        download.failed_at = None;
                        return Ok(Some((chunk, download)));
                    }
                }
            }
        },
    )))
}
