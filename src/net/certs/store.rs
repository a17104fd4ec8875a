//! Stores the key, certificate and CA bundle of a node whose cluster issues its own certificates.
//!
//! The files are in `DATA_DIR/peer`, readable only by the owner. The certificate is written last,
//! so its presence implies that the other files exist.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use secrecy::{ExposeSecret, SecretString};

use crate::net::certs::authority::{Authority, SubjectNames, new_key, signing_request};
use crate::net::certs::files::{FileError, PeerFiles, certificates, read, write_private};

/// The `peer` directory of a node's data directory.
#[derive(Clone, Debug)]
pub struct Store {
    dir: PathBuf,
}

impl Store {
    pub fn new(data_dir: &Path) -> Store {
        Store {
            dir: data_dir.join("peer"),
        }
    }

    /// Returns whether a certificate has been saved.
    pub(crate) fn has_certificate(&self) -> bool {
        self.dir.join("cert.pem").exists()
    }

    /// Returns whether a key has been generated, which is enough to renew a lost certificate.
    pub(crate) fn has_key(&self) -> bool {
        self.files().own.key.exists()
    }

    pub fn files(&self) -> PeerFiles {
        PeerFiles::in_dir(&self.dir)
    }

    /// Returns this node's private key, generating it on first use. Every signing request uses the
    /// same key.
    pub fn key(&self) -> Result<SecretString, FileError> {
        let path = self.files().own.key;
        if path.exists() {
            return read_key(path);
        }
        self.create_dir()?;
        let key = new_key().map_err(|error| FileError::unusable(&path, error))?;
        write_private(&path, key.expose_secret().as_bytes())?;
        Ok(key)
    }

    /// Saves the CA bundle and the certificate that was issued for this node's key.
    pub fn save(&self, ca: &[Vec<u8>], certificate: &[u8]) -> Result<(), FileError> {
        let files = self.files();
        self.create_dir()?;
        let bundle: String = ca.iter().map(|ca| pem("CERTIFICATE", ca)).collect();
        write_private(&files.ca, bundle.as_bytes())?;
        self.save_certificate(certificate)
    }

    /// Saves a renewed certificate for the same key, leaving the CA bundle unchanged.
    pub(crate) fn save_certificate(&self, certificate: &[u8]) -> Result<(), FileError> {
        let pem = pem("CERTIFICATE", certificate);
        write_private(&self.files().own.cert, pem.as_bytes())
    }

    /// Creates the CA of a new cluster and issues this node's first certificate.
    pub(crate) fn bootstrap_ca(
        &self,
        cluster: &str,
        names: &SubjectNames,
        lifetime: Duration,
    ) -> Result<(), FileError> {
        let path = self.ca_key_path();
        let to_file_error = |error: rcgen::Error| FileError::unusable(&path, error);
        let authority =
            Authority::create(&format!("Roadstead cluster {cluster}")).map_err(to_file_error)?;
        self.create_dir()?;
        write_private(&path, authority.key().expose_secret().as_bytes())?;
        let request = signing_request(&self.key()?).map_err(to_file_error)?;
        let certificate = authority
            .sign(&request, names, lifetime)
            .map_err(to_file_error)?;
        self.save(&[authority.certificate().to_vec()], &certificate)
    }

    /// Returns the CA certificate and key, or `None` once the replicated state has the key.
    pub(crate) fn ca_key(&self) -> Result<Option<(Vec<u8>, SecretString)>, FileError> {
        let path = self.ca_key_path();
        if !path.exists() {
            return Ok(None);
        }
        let key = read_key(path)?;
        let ca = certificates(&self.files().ca)?;
        Ok(ca.first().map(|ca| (ca.to_vec(), key)))
    }

    /// Deletes the local CA key. Call this once the replicated state has it.
    pub(crate) fn remove_ca_key(&self) -> Result<(), FileError> {
        let path = self.ca_key_path();
        std::fs::remove_file(&path).map_err(|source| FileError::Write { path, source })
    }

    fn ca_key_path(&self) -> PathBuf {
        self.dir.join("ca-key.pem")
    }

    fn create_dir(&self) -> Result<(), FileError> {
        let (mut builder, path) = (std::fs::DirBuilder::new(), self.dir.clone());
        let created = builder.recursive(true).mode(0o700).create(&path);
        created.map_err(|source| FileError::Write { path, source })
    }
}

fn read_key(path: PathBuf) -> Result<SecretString, FileError> {
    let pem = String::from_utf8(read(&path)?).map_err(|_| FileError::NoKey { path })?;
    Ok(pem.into())
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut pem = format!("-----BEGIN {label}-----\n");
    for line in text.as_bytes().chunks(64) {
        pem.push_str(&String::from_utf8_lossy(line));
        pem.push('\n');
    }
    pem + &format!("-----END {label}-----\n")
}

/// Encodes a DER certificate as PEM.
pub fn certificate_pem(der: &CertificateDer<'_>) -> String {
    pem("CERTIFICATE", der)
}
