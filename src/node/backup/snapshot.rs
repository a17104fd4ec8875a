//! Reads the metadata snapshot of a backup: verifies its checksum and lists the blobs that it
//! references.

use std::fs::File;
use std::io;
use std::io::{BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use tokio_stream::wrappers::ReceiverStream;

use crate::blobs::relative_path;
use crate::consensus;
use crate::consensus::offline::backup::Contents;
use crate::model::oci::Digest;
use crate::node::backup::directory::TempFile;
use crate::node::backup::error::Error;
use crate::node::backup::generations::Generation;
use crate::node::backup::manifest::{Count, MANIFEST_FILE, Snapshot};
use crate::node::backup::store::Store;

const CHUNK_BYTES: usize = 1 << 20;
const MAX_QUEUED_BLOBS: usize = 1024;

/// Validates a snapshot, and writes and syncs `list` with the path of one referenced blob per line.
/// Returns the snapshot's summary and the number and size of the blobs.
pub fn list_blobs(snapshot: &Path, list: &Path) -> Result<(Contents, Count), Error> {
    let read = || {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut out = BufWriter::new(options.open(list)?);
        let mut count = Count::default();
        let contents = consensus::offline::backup::read(snapshot, |digest, size| {
            count.blobs += 1;
            count.bytes += size;
            writeln!(out, "{}", relative_path(digest).display())
        })?;
        out.into_inner()?.sync_all()?;
        Ok((contents, count))
    };
    read().map_err(|source| Error::snapshot(snapshot, snapshot, source))
}

/// Returns the hex SHA-256 and the length of a file.
pub fn checksum(path: &Path) -> io::Result<(String, u64)> {
    let mut file = File::open(path)?;
    let (mut hasher, mut buffer, mut length) = (Sha256::new(), vec![0; CHUNK_BYTES], 0);
    loop {
        let n = file.read(&mut buffer)?;
        if n == 0 {
            return Ok((hex::encode(hasher.finalize()), length));
        }
        hasher.update(&buffer[..n]);
        length += n as u64;
    }
}

/// Checks the snapshot at `path` against its manifest. Errors refer to the file as `display_path`.
fn check(path: &Path, display_path: &Path, expected: &Snapshot) -> Result<(), Error> {
    let (sha256, bytes) = checksum(path).map_err(Error::io("read", display_path))?;
    if (&sha256, bytes) != (&expected.sha256, expected.bytes) {
        let reason = format!(
            "its size ({bytes} bytes) or SHA-256 ({sha256}) does not match {MANIFEST_FILE}"
        );
        let path = display_path.to_owned();
        return Err(Error::Damaged { path, why: reason });
    }
    Ok(())
}

/// Returns the verified snapshot of a generation (restore point) as a local file. A snapshot in a
/// bucket is downloaded into `scratch`, and is deleted when the returned `TempFile` is dropped.
pub(super) async fn open(
    store: &Store,
    generation: &Generation,
    scratch: &Path,
) -> Result<(PathBuf, Option<TempFile>), Error> {
    let expected = generation.require_manifest(store)?.metadata.clone();
    let key = generation.key(&expected.file);
    let (path, download) = store.local_file(&key, scratch).await?;
    let (local, display_path) = (path.clone(), store.path(&key));
    run_blocking(move || check(&local, &display_path, &expected)).await?;
    Ok((path, download))
}

/// Returns the ID of the key that encrypts the secrets in `snapshot`, if any.
pub(super) async fn secrets_key(snapshot: &Path) -> Result<Option<String>, Error> {
    let path = snapshot.to_owned();
    run_blocking(move || {
        let read = consensus::offline::backup::secrets_key(&path);
        read.map_err(|source| Error::snapshot(&path, &path, source))
    })
    .await
}

/// Streams the digest and size of each referenced blob, in digest order.
///
/// The stream also ends on an error, so it is complete only if the returned future succeeds.
pub(super) fn stream_blobs(
    snapshot: &Path,
) -> (
    ReceiverStream<(Digest, u64)>,
    impl Future<Output = Result<Contents, Error>> + use<>,
) {
    let (sender, receiver) = tokio::sync::mpsc::channel(MAX_QUEUED_BLOBS);
    let path = snapshot.to_owned();
    let contents = run_blocking(move || {
        let read = consensus::offline::backup::read(&path, |digest, size| {
            let sent = sender.blocking_send((digest.clone(), size));
            sent.map_err(|_| io::Error::other("the reader has stopped"))
        });
        read.map_err(|source| Error::snapshot(&path, &path, source))
    });
    (ReceiverStream::new(receiver), contents)
}

/// Starts `work` on a blocking thread immediately, so that reading a large snapshot does not delay
/// lock renewal.
pub(super) fn run_blocking<T, F>(work: F) -> impl Future<Output = Result<T, Error>>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T, Error> + Send + 'static,
{
    let task = tokio::task::spawn_blocking(work);
    async move {
        let failed = |error| Error::io("read", Path::new("the snapshot"))(io::Error::other(error));
        task.await.map_err(failed)?
    }
}
