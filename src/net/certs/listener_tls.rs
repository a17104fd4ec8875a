//! TLS for the registry listener: TLS 1.2 or later, with HTTP/2 and HTTP/1.1.
//!
//! The certificate is reloaded when its files change.

use std::io;
use std::sync::{Arc, RwLock};

use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::model::proto::peer::v1::CertificateStatus;
use crate::net::certs::chain::{Chain, ClientNames};
use crate::net::certs::files;
use crate::net::certs::files::{CertFiles, FileError};
use crate::net::certs::tls::{HANDSHAKE_TIMEOUT, provider};
use crate::util::clock::wall_ms;
use crate::util::locks::RwLocked;
use crate::util::tasks::Tasks;

/// The TLS acceptor for client connections. Cheap to clone.
#[derive(Clone)]
pub struct ListenerTls {
    acceptor: TlsAcceptor,
    resolver: Arc<CertResolver>,
    pub(crate) reload_error: files::ReloadError,
}

/// Resolves every handshake to the most recently loaded certificate.
#[derive(Debug)]
struct CertResolver(RwLock<Loaded>);

/// A certificate and its problems.
#[derive(Debug)]
struct Loaded {
    key: Arc<CertifiedKey>,
    misuse: Option<String>,
    warning: Option<String>,
}

impl Loaded {
    /// Checks a certificate in the same way at startup, and when it replaces `previous`.
    fn new(key: Arc<CertifiedKey>, names: &ClientNames, previous: Option<&Chain>) -> Loaded {
        let chain = Chain::parse(&key.cert);
        Loaded {
            misuse: chain.as_ref().and_then(|it| it.misuse(names)),
            warning: chain.and_then(|it| it.warning(names, previous)),
            key,
        }
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read_locked().key.clone())
    }
}

impl ListenerTls {
    /// Loads the certificate and starts watching its files.
    /// Checks each certificate against `names`.
    pub(crate) fn open(
        files: CertFiles,
        names: ClientNames,
        tasks: &Tasks,
    ) -> Result<ListenerTls, FileError> {
        let watched = vec![files.cert.clone(), files.key.clone()];
        let stamps = files::stamps(&watched);
        let initial = Loaded::new(Arc::new(files::certified(&files)?), &names, None);
        if let Some(fault) = &initial.misuse {
            tracing::warn!(file = %files.cert.display(), "clients will reject the registry certificate, because it {fault}");
        }
        let resolver = Arc::new(CertResolver(RwLock::new(initial)));
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(|error| FileError::unusable(&files.cert, error))?
            .with_no_client_auth()
            .with_cert_resolver(resolver.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let tls = ListenerTls {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            resolver,
            reload_error: Default::default(),
        };
        let watcher = tls.clone();
        let reload = move || watcher.reload(&files, &names);
        files::watch(
            "registry",
            watched,
            stamps,
            tasks,
            tls.reload_error.clone(),
            reload,
        );
        Ok(tls)
    }

    fn reload(&self, files: &CertFiles, names: &ClientNames) -> Result<(), FileError> {
        let key = Arc::new(files::certified(files)?);
        let unusable = |fault: &str| FileError::unusable(&files.cert, format!("it {fault}"));
        let (old, new) = (
            self.chain(),
            Chain::parse(&key.cert).ok_or_else(|| unusable("is malformed"))?,
        );
        if let Some(fault) = old
            .as_ref()
            .and_then(|old| old.refuses(&new, names, wall_ms()))
        {
            return Err(unusable(&fault));
        }
        let mut active = self.resolver.0.write_locked();
        // Writing the same files again must not clear their warning.
        if active.key.cert != key.cert {
            *active = Loaded::new(key, names, old.as_ref());
        }
        Ok(())
    }

    /// Returns the chain in use, or `None` if it cannot be parsed.
    pub(crate) fn chain(&self) -> Option<Chain> {
        Chain::parse(&self.resolver.0.read_locked().key.cert)
    }

    /// Returns why some clients may reject the certificate in use.
    pub(crate) fn warning(&self) -> Option<String> {
        self.resolver.0.read_locked().warning.clone()
    }

    /// Returns why no client accepts the certificate in use, whatever its dates.
    pub(crate) fn misuse(&self) -> Option<String> {
        self.resolver.0.read_locked().misuse.clone()
    }

    pub(crate) fn status(&self) -> Option<CertificateStatus> {
        Some(self.chain()?.status(true))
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
