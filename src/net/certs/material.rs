//! A node's TLS credentials for peer connections, validated when they are loaded.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, RwLock};

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;

use crate::net::certs::files;
use crate::net::certs::files::{FileError, PeerFiles};
use crate::net::certs::leaf::{PeerCertificate, Report};
use crate::net::certs::tls::provider;
use crate::util::locks::RwLocked;

/// The CAs that a node trusts, and its own certificate and key. The latter are absent until a
/// joining node has enrolled, that is, exchanged its join token for a certificate.
pub struct Material {
    ca: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    own: Option<(Arc<CertifiedKey>, PeerCertificate)>,
}

impl Material {
    /// Loads the files, and rejects a certificate that other nodes would not accept.
    pub fn load(files: &PeerFiles) -> Result<Material, FileError> {
        let mut material = Material::from_ca(files::certificates(&files.ca)?, &files.ca)?;
        let own = files::certified(&files.own)?;
        let unusable = |reason: String| FileError::unusable(&files.own.cert, reason);
        let (leaf, intermediates) = own.cert.split_first().expect("a chain is never empty");
        let parsed = PeerCertificate::parse(leaf).map_err(|error| unusable(error.to_string()))?;
        let now = UnixTime::now();
        let ca = files.ca.display();
        let untrusted = |error| {
            unusable(format!(
                "{error}; it must be currently valid, allow server and client authentication, and \
                 be signed by a CA in {ca} ({}); inspect it with `roadstead certs check`",
                material.ca_names()
            ))
        };
        check_server_chain(&material.roots, leaf, intermediates, now).map_err(untrusted)?;
        let as_client = material
            .client_verifier
            .verify_client_cert(leaf, intermediates, now);
        as_client.map_err(untrusted)?;
        material.own = Some((Arc::new(own), parsed));
        Ok(material)
    }

    /// Trusts only `ca` and presents no certificate. Used by a node that is about to enroll.
    pub fn pinned(ca: CertificateDer<'static>) -> Result<Material, FileError> {
        Material::from_ca(vec![ca], Path::new("the join token"))
    }

    /// Trusts only `ca`, and presents `own`, which it has signed. `path` is named in errors.
    pub(super) fn signed_by(
        ca: CertificateDer<'static>,
        own: CertifiedKey,
        path: &Path,
    ) -> Result<Material, FileError> {
        let leaf = PeerCertificate::parse(own.cert.first().expect("a chain is never empty"));
        let leaf = leaf.map_err(|error| FileError::unusable(path, error))?;
        let mut material = Material::from_ca(vec![ca], path)?;
        material.own = Some((Arc::new(own), leaf));
        Ok(material)
    }

    fn from_ca(ca: Vec<CertificateDer<'static>>, path: &Path) -> Result<Material, FileError> {
        let mut roots = RootCertStore::empty();
        for certificate in &ca {
            if Report::parse(certificate).is_none_or(|report| !report.is_ca) {
                let reason =
                    "it is not a CA certificate; peer.ca must contain only CA certificates";
                return Err(FileError::unusable(path, reason));
            }
            let added = roots.add(certificate.clone());
            added.map_err(|error| FileError::unusable(path, error))?;
        }
        let roots = Arc::new(roots);
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
                .build()
                .map_err(|error| FileError::unusable(path, error))?;
        Ok(Material {
            ca,
            roots,
            client_verifier,
            own: None,
        })
    }

    pub fn ca(&self) -> &[CertificateDer<'static>] {
        &self.ca
    }

    pub(crate) fn leaf(&self) -> Option<&PeerCertificate> {
        self.own.as_ref().map(|(_, leaf)| leaf)
    }

    pub(super) fn roots(&self) -> &RootCertStore {
        &self.roots
    }

    pub(super) fn client_verifier(&self) -> &dyn ClientCertVerifier {
        &*self.client_verifier
    }

    pub(super) fn own(&self) -> Option<Arc<CertifiedKey>> {
        self.own.as_ref().map(|(own, _)| own.clone())
    }

    /// Returns the subjects of the trusted CAs, for error messages.
    pub(super) fn ca_names(&self) -> String {
        let names = self.ca.iter().filter_map(|ca| Report::parse(ca));
        let names: Vec<String> = names.map(|ca| ca.subject).collect();
        names.join("; ")
    }
}

/// Verifies that a server's certificate chains to one of `roots`.
pub(super) fn check_server_chain(
    roots: &RootCertStore,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let parsed = ParsedCertificate::try_from(leaf)?;
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
}

/// A shared, replaceable handle to the [`Material`] that new connections use.
#[derive(Clone)]
pub(super) struct SharedMaterial(Arc<RwLock<Arc<Material>>>);

impl SharedMaterial {
    pub fn new(material: Material) -> SharedMaterial {
        SharedMaterial(Arc::new(RwLock::new(Arc::new(material))))
    }

    pub fn set(&self, material: Material) {
        *self.0.write_locked() = Arc::new(material);
    }

    pub fn get(&self) -> Arc<Material> {
        self.0.read_locked().clone()
    }
}

impl fmt::Debug for SharedMaterial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Current")
    }
}
