//! Unauthenticated TLS probes for a node that has no certificate.
//!
//! The results are not verified. They may make a node stop, but must never grant trust.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::model::topology::{NodeId, RegionName};
use crate::net::certs::leaf::PeerCertificate;
use crate::net::certs::peer_tls::ClientHello;
use crate::net::certs::tls::{DOMAIN, provider};

/// Returns the server's certificate without verifying it. The caller must apply a timeout.
pub async fn probe_certificate<S>(stream: S) -> io::Result<PeerCertificate>
where
    S: AsyncRead + AsyncWrite + Send + Unpin,
{
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
        .with_no_client_auth();
    let name = ServerName::try_from(DOMAIN).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(client))
        .connect(name, stream)
        .await?;
    let presented = stream.get_ref().1.peer_certificates();
    let leaf = presented.and_then(<[_]>::first);
    let leaf = leaf.ok_or_else(|| io::Error::other("the peer presented no certificate"))?;
    PeerCertificate::parse(leaf).map_err(io::Error::other)
}

/// Returns the node named in a client's TLS server name (SNI). The caller must apply a timeout.
pub async fn read_server_name<S>(stream: S) -> Option<(NodeId, RegionName)>
where
    S: AsyncRead + AsyncWrite + Send + Unpin,
{
    ClientHello::read(stream).await.ok()?.target()
}

/// A verifier that accepts every certificate.
#[derive(Debug)]
struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
