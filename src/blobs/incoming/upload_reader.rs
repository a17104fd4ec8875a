//! Read access to an upload in progress, which lets a blob be streamed to peers and clients while
//! it is still arriving.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use crate::blobs::disk::open_file::OpenFile;
use crate::util::disk_reads::read_cached;
use crate::util::tasks::blocking;

/// The buffer size for hashing.
const BUFFER_BYTES: usize = 1 << 20;

/// The state of an upload as its readers see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The upload is in progress, and `len` bytes can be read.
    Growing { len: u64 },
    /// The upload is complete and matches its digest.
    Done { len: u64 },
    /// The upload was dropped or parked.
    Failed,
}

/// Reads an upload's file. Remains usable after the upload has been stored or dropped.
#[derive(Clone)]
pub struct UploadReader {
    pub(in crate::blobs) file: Arc<OpenFile>,
    pub(in crate::blobs) progress: watch::Receiver<Progress>,
}

impl UploadReader {
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// Feeds the first `len` bytes, which must have been written already, to `hasher`.
    pub(crate) async fn feed_prefix<H: Send + 'static>(
        &self,
        len: u64,
        mut hasher: H,
        update: fn(&mut H, &[u8]),
    ) -> io::Result<H> {
        let file = self.file.clone();
        blocking(move || {
            let mut bytes = vec![0; BUFFER_BYTES];
            let mut offset = 0;
            while offset < len {
                let chunk_len = usize::try_from(len - offset)
                    .unwrap_or(BUFFER_BYTES)
                    .min(BUFFER_BYTES);
                file.read_exact_at(&mut bytes[..chunk_len], offset)?;
                update(&mut hasher, &bytes[..chunk_len]);
                offset += chunk_len as u64;
            }
            Ok(hasher)
        })
        .await
    }

    /// Reads up to `max` written bytes at `offset`.
    pub async fn read_at(&self, offset: u64, max: usize) -> io::Result<Bytes> {
        tokio::task::consume_budget().await;
        let (file, mut bytes) = (self.file.clone(), vec![0; max]);
        if read_cached(&file, &mut bytes, offset) {
            return Ok(bytes.into());
        }
        blocking(move || {
            let n = file.read_at(&mut bytes, offset)?;
            bytes.truncate(n);
            Ok(Bytes::from(bytes))
        })
        .await
    }
}
