//! Mutual TLS between nodes.
//!
//! Each new connection uses the current certificate and CAs, so rotation needs no restart. Only
//! TLS 1.3 is allowed. Resumption is disabled because it would outlive a replaced certificate.
//!
//! Nodes are dialed as `NODE.REGION.roadstead.internal`, a name that is never resolved through DNS.
//! This verifies each node's identity regardless of its address, and also through a relay.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsConnector};

use crate::model::proto::peer::v1::CertificateStatus;
use crate::model::topology::{NodeId, RegionName};
use crate::net::certs::chain::Chain;
use crate::net::certs::files;
use crate::net::certs::files::PeerFiles;
use crate::net::certs::leaf::PeerCertificate;
use crate::net::certs::material::{Material, SharedMaterial};
use crate::net::certs::tls::{DOMAIN, HANDSHAKE_TIMEOUT, host, parse_host, provider};
use crate::net::certs::verify::Verifier;
use crate::util::tasks::Tasks;

/// The TLS acceptor and connector for peer connections. Cheap to clone.
#[derive(Clone)]
pub struct PeerTls {
    current: SharedMaterial,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    pub(crate) reload_error: files::ReloadError,
}

/// The transport security of a request to the peer listener. Stored in the request's extensions.
#[derive(Clone, Debug)]
pub enum Wire {
    /// Plaintext, from a node on loopback that runs without certificates.
    Plain,
    /// TLS, with the caller's certificate if it presented one.
    Tls(Option<Arc<PeerCertificate>>),
}

/// An incoming connection of which only the first TLS message has been read.
pub(crate) struct ClientHello<S> {
    start: StartHandshake<S>,
    /// When the whole handshake must be complete.
    deadline: Instant,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientHello<S> {
    pub async fn read(stream: S) -> io::Result<ClientHello<S>> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream);
        let start = tokio::time::timeout_at(deadline, start).await??;
        Ok(ClientHello { start, deadline })
    }

    /// Returns the node that the caller asks for. The caller is not authenticated yet.
    pub fn target(&self) -> Option<(NodeId, RegionName)> {
        parse_host(self.start.client_hello().server_name()?)
    }
}

impl PeerTls {
    pub fn new(material: Material) -> Result<PeerTls, rustls::Error> {
        let current = SharedMaterial::new(material);
        let verifier = Arc::new(Verifier::new(current.clone()));
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(current.clone()));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(current.clone()));
        client.resumption = Resumption::disabled();
        Ok(PeerTls {
            current,
            server: Arc::new(server),
            client: Arc::new(client),
            reload_error: Default::default(),
        })
    }

    /// Replaces the certificate and CAs for all new connections.
    pub fn set(&self, material: Material) {
        self.current.set(material);
    }

    pub(crate) fn material(&self) -> Arc<Material> {
        self.current.get()
    }

    /// Reloads the files when they change. The second argument has no effect.
    pub fn watch(&self, files: PeerFiles, _auto_renews: bool, tasks: &Tasks) {
        let own = files.own.clone();
        let watched = vec![files.ca.clone(), own.cert, own.key];
        let stamps = files::stamps(&watched);
        let tls = self.clone();
        let reload = move || {
            let (old, new) = (tls.material(), Material::load(&files)?);
            if let Some((old, new)) = old.leaf().zip(new.leaf())
                && old.region != new.region
            {
                let reason = format!("it is for region {}", new.region);
                return Err(files::FileError::unusable(&files.own.cert, reason));
            }
            tls.set(new);
            Ok(())
        };
        files::watch(
            "peer",
            watched,
            stamps,
            tasks,
            self.reload_error.clone(),
            reload,
        );
    }

    /// Returns the TLS configuration for an HTTP client whose URLs use names from [`host`].
    pub fn client(&self) -> ClientConfig {
        (*self.client).clone()
    }

    /// Accepts a connection. A client certificate is optional, but is verified if presented.
    pub async fn accept<S>(
        &self,
        stream: S,
    ) -> io::Result<(impl AsyncRead + AsyncWrite + Send + Unpin + use<S>, Wire)>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        self.respond(ClientHello::read(stream).await?).await
    }

    /// Like [`Self::accept`], for a connection whose first message has been read.
    pub(crate) async fn respond<S>(
        &self,
        hello: ClientHello<S>,
    ) -> io::Result<(impl AsyncRead + AsyncWrite + Send + Unpin + use<S>, Wire)>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let handshake = hello.start.into_stream(self.server.clone());
        let handshake = tokio::time::timeout_at(hello.deadline, handshake).await;
        let stream = handshake.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        let presented = stream.get_ref().1.peer_certificates();
        let leaf = presented.and_then(<[_]>::first);
        let caller = leaf.map(|leaf| PeerCertificate::parse(leaf).map(Arc::new));
        let caller = caller.transpose().map_err(io::Error::other)?;
        Ok((stream, Wire::Tls(caller)))
    }

    /// Connects to `target`, or to any node of the cluster if `target` is `None`.
    pub async fn connect<S>(
        &self,
        stream: S,
        target: Option<(NodeId, RegionName)>,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<S>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let name = target.map_or(DOMAIN.to_owned(), |(node, region)| host(node, &region));
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.client.clone());
        let handshake =
            tokio::time::timeout(HANDSHAKE_TIMEOUT, connector.connect(name, stream)).await;
        handshake.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Checks that both sides accept each other's certificate, and returns the server's.
    pub async fn probe<S>(&self, stream: S) -> io::Result<CertificateDer<'static>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let name = ServerName::try_from(DOMAIN).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.client.clone());
        let mut stream = connector.connect(name, stream).await?;
        // In TLS 1.3 the server rejects a client certificate only after the handshake, so send a
        // request and wait for either a response or a closed connection.
        stream
            .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
            .await?;
        stream.read_exact(&mut [0]).await?;
        let presented = stream.get_ref().1.peer_certificates();
        let leaf = presented.and_then(<[_]>::first).cloned();
        leaf.ok_or_else(|| io::Error::other("the peer presented no certificate"))
    }

    pub(crate) fn status(&self) -> Option<CertificateStatus> {
        Some(Chain::parse(&self.material().own()?.cert)?.status(false))
    }

    /// Returns the chain in use, up to its trusted CA.
    pub(crate) fn chain(&self) -> Option<Chain> {
        let material = self.material();
        Chain::parse(&[&material.own()?.cert, material.ca()].concat())
    }

    /// Returns whether this node has a certificate that is due for renewal.
    pub(crate) fn needs_renewal(&self) -> bool {
        let material = self.current.get();
        material
            .leaf()
            .is_some_and(|leaf| leaf.needs_renewal(SystemTime::now()))
    }
}
