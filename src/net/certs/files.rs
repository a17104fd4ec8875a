//! Reads, writes and watches PEM files with certificates and keys.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::bail;
use rustls::InconsistentKeys;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::net::certs::tls::provider;
use crate::util::atomic_file::{self, OnSyncFailure, PRIVATE_MODE};
use crate::util::input_file;
use crate::util::locks::Locked;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

/// How often watched files are polled. A change is loaded only after the files have stayed the
/// same for one interval, because a certificate and its key are rarely replaced atomically.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Paths of a certificate chain and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// Paths of a node's peer certificate and of the CA bundle that it trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFiles {
    pub ca: PathBuf,
    pub own: CertFiles,
}

impl PeerFiles {
    /// Returns the paths of the files that a node stores in `dir`.
    pub(super) fn in_dir(dir: &Path) -> PeerFiles {
        let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.join(name));
        let own = CertFiles { cert, key };
        PeerFiles { ca, own }
    }
}

/// A failure to read, write or validate a certificate or key file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("failed to read {path} (check that the file exists and is readable by this user)")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("failed to write {path} (check that the directory is writable by this user)")]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "{path} contains no certificate; use a PEM file with -----BEGIN CERTIFICATE----- blocks, \
         starting with the node's own certificate"
    )]
    NoCertificate { path: PathBuf },
    #[error("{path} contains no private key; use a PEM file with one unencrypted key")]
    NoKey { path: PathBuf },
    #[error(
        "the key in {key} does not match the certificate in {cert}; use a matching key and certificate, and put any issuers after it"
    )]
    Mismatch { cert: PathBuf, key: PathBuf },
    #[error("the certificate in {path} cannot be used: {why}")]
    Unusable { path: PathBuf, why: String },
}

impl FileError {
    /// Returns the file that the error is about. Of a pair that does not match, that is the key.
    pub(crate) fn path(&self) -> &Path {
        match self {
            FileError::Read { path, .. }
            | FileError::Write { path, .. }
            | FileError::NoCertificate { path }
            | FileError::NoKey { path }
            | FileError::Mismatch { key: path, .. }
            | FileError::Unusable { path, .. } => path,
        }
    }

    pub(super) fn unusable(path: &Path, reason: impl ToString) -> FileError {
        FileError::Unusable {
            path: path.to_owned(),
            why: reason.to_string(),
        }
    }
}

/// Returns the certificates in a PEM file, in order. Fails if there are none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let pem = read(path)?;
    match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        _ => Err(FileError::NoCertificate { path: path.into() }),
    }
}

/// Loads a certificate chain and its private key, and checks that they match.
pub fn certified(files: &CertFiles) -> Result<CertifiedKey, FileError> {
    let chain = certificates(&files.cert)?;
    let key = read(&files.key)?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| FileError::NoKey {
        path: files.key.clone(),
    })?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => FileError::Mismatch {
            cert: files.cert.clone(),
            key: files.key.clone(),
        },
        error => FileError::unusable(
            &files.cert,
            format!("{error}; use an ECDSA, Ed25519 or RSA key with a matching X.509 certificate"),
        ),
    })
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    input_file::read(path).map_err(|source| FileError::Read {
        path: path.to_owned(),
        source,
    })
}

/// Atomically and durably writes a file that only its owner can read.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), FileError> {
    let (temporary, mode) = (path.with_extension("new"), Some(PRIVATE_MODE));
    let written = atomic_file::replace(path, &temporary, content, mode, OnSyncFailure::Fail);
    written.map_err(|source| FileError::Write {
        path: path.to_owned(),
        source,
    })
}

/// A file's mtime (seconds, nanoseconds), inode and length, or `None` if `stat` fails.
pub(super) type FileStamp = Option<(i64, i64, u64, u64)>;

pub(super) fn stamps(files: &[PathBuf]) -> Vec<FileStamp> {
    let stamp = |path: &PathBuf| {
        let stat = std::fs::metadata(path).ok()?;
        Some((stat.mtime(), stat.mtime_nsec(), stat.ino(), stat.len()))
    };
    files.iter().map(stamp).collect()
}

/// Why the last reload of a certificate failed, if it did.
#[derive(Clone, Default)]
pub(crate) struct ReloadError(Arc<Mutex<Option<String>>>);

impl ReloadError {
    pub fn get(&self) -> Option<String> {
        self.0.locked().clone()
    }
}

/// Spawns a task that calls `reload` whenever `files` change, starting from the given stamps.
///
/// A failed reload leaves the current certificate in use. It is retried at every poll, because the
/// cause may be a permission or the time.
pub(super) fn watch(
    listener: &'static str,
    files: Vec<PathBuf>,
    mut loaded: Vec<FileStamp>,
    tasks: &Tasks,
    last_error: ReloadError,
    reload: impl Fn() -> Result<(), FileError> + Clone + Send + 'static,
) {
    let mut previous = loaded.clone();
    let files_loop = Loop::restarting(tasks, &format!("{listener}-certificate-reload"));
    files_loop.every_sync(POLL_INTERVAL, move || {
        let current = stamps(&files);
        let is_stable = current == std::mem::replace(&mut previous, current.clone());
        if !is_stable || current == loaded && last_error.get().is_none() {
            return Ok(());
        }
        loaded = current;
        let error = reload()
            .err()
            .map(|error| format!("{:#}", anyhow::Error::from(error)));
        if error.is_none() {
            tracing::info!(what = listener, "reloaded the certificate files");
        }
        last_error.0.locked().clone_from(&error);
        if let Some(error) = error {
            bail!(
                "failed to reload the certificate files; still using the previous certificate: \
                 {error}"
            );
        }
        Ok(())
    });
}
