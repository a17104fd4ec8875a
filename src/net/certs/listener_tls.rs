//! TLS for the registry listener: TLS 1.2 or later, with HTTP/2 and HTTP/1.1.
//!
//! The certificate is reloaded when its files change.

use std::io;
use std::sync::{Arc, RwLock};
use std::time::SystemTime;

use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::model::proto::peer::v1::CertificateStatus;
use crate::net::certs::files;
use crate::net::certs::files::{CertFiles, FileError};
use crate::net::certs::leaf::{Report, first_to_expire};
use crate::net::certs::tls::{HANDSHAKE_TIMEOUT, provider};
use crate::util::tasks::Tasks;

/// The TLS acceptor for client connections. Cheap to clone.
#[derive(Clone)]
pub struct ListenerTls {
    acceptor: TlsAcceptor,
    resolver: Arc<CertResolver>,
}

/// Resolves every handshake to the most recently loaded certificate.
#[derive(Debug)]
struct CertResolver(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().expect("no panic while held").clone())
    }
}

impl ListenerTls {
    /// Loads the certificate and starts watching its files.
    pub fn open(files: CertFiles, tasks: &Tasks) -> Result<ListenerTls, FileError> {
        let watched = vec![files.cert.clone(), files.key.clone()];
        let stamps = files::stamps(&watched);
        let initial = Arc::new(files::certified(&files)?);
        let resolver = Arc::new(CertResolver(RwLock::new(initial)));
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(|error| FileError::unusable(&files.cert, error))?
            .with_no_client_auth()
            .with_cert_resolver(resolver.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let tls = ListenerTls {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            resolver: resolver.clone(),
        };
        let for_expiry = tls.clone();
        let expires_at = move || for_expiry.expires_at();
        files::watch("registry", watched, stamps, tasks, expires_at, move || {
            let reloaded = Arc::new(files::certified(&files)?);
            *resolver.0.write().expect("no panic while held") = reloaded;
            Ok(())
        });
        Ok(tls)
    }

    /// Returns the expiry time of the certificate in use, or `None` if it cannot be parsed.
    pub(crate) fn expires_at(&self) -> Option<SystemTime> {
        let active = self.resolver.0.read().expect("no panic while held").clone();
        Some(Report::parse(&active.cert[0])?.not_after)
    }

    pub(crate) fn status(&self) -> Option<CertificateStatus> {
        let active = self.resolver.0.read().expect("no panic while held").clone();
        first_to_expire(&active.cert, true)
    }

    /// Performs the server side of the handshake, with a timeout.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(stream)).await;
        handshake.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}
