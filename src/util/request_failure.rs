//! Classifies an HTTP request that got no response by the types of its errors.
//!
//! Verdicts, retries and hints use this classification, so that none depends on a message.

use rustix::io::Errno;
use rustls::{CertificateError, InvalidMessage, OtherError};

use crate::util::proxy::InvalidProxy;
use crate::util::tls_failure::{causes, tls_error};

/// Occurs in the message of every failure for which [`RequestFailure::is_invalid_certificate`] holds.
/// Only for API responses that have no other field for it.
pub(crate) const INVALID_CERTIFICATE_TEXT: &str = "peer certificate";

/// Why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    Timeout,
    /// The request was not sent, because a proxy variable is invalid.
    InvalidProxy,
    UnknownHost,
    ConnectionRefused,
    /// This user may not connect to the socket.
    PermissionDenied,
    /// The connection failed for another reason.
    NotConnected,
    /// The address starts with `https://`, but the server does not use TLS.
    NoTls,
    /// The address starts with `http://`, but the server appears to use TLS.
    UnexpectedTls,
    UnknownCa,
    /// The server presents a CA's certificate, such as one from `openssl req -x509`.
    SelfSigned,
    /// The server's certificate was rejected for another reason, such as its name or dates.
    InvalidCertificate,
    /// The server closed the connection.
    Closed,
    Other,
}

impl RequestFailure {
    pub fn of(error: &reqwest::Error) -> RequestFailure {
        let errno = causes(error).find_map(|cause| Errno::from_io_error(cause.downcast_ref()?));
        let http = causes(error).find_map(|cause| cause.downcast_ref::<hyper::Error>());
        match tls_error(error) {
            _ if error.is_timeout() => Self::Timeout,
            _ if causes(error).any(|cause| cause.is::<InvalidProxy>()) => Self::InvalidProxy,
            _ if error.is_dns() => Self::UnknownHost,
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => Self::NoTls,
            Some(rustls::Error::InvalidCertificate(error)) => Self::of_certificate(error),
            _ if errno == Some(Errno::CONNREFUSED) => Self::ConnectionRefused,
            _ if errno == Some(Errno::ACCESS) => Self::PermissionDenied,
            _ if errno == Some(Errno::CONNRESET) => Self::Closed,
            _ if http.is_some_and(hyper::Error::is_incomplete_message) => Self::Closed,
            _ if http.is_some_and(is_invalid_version) => Self::UnexpectedTls,
            _ if error.is_connect() => Self::NotConnected,
            _ => Self::Other,
        }
    }

    fn of_certificate(error: &CertificateError) -> RequestFailure {
        match error {
            CertificateError::UnknownIssuer => Self::UnknownCa,
            CertificateError::Other(OtherError(other))
                if matches!(other.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                Self::SelfSigned
            }
            _ => Self::InvalidCertificate,
        }
    }

    /// Returns whether this client has rejected the server's certificate.
    pub fn is_invalid_certificate(self) -> bool {
        matches!(
            self,
            Self::UnknownCa | Self::SelfSigned | Self::InvalidCertificate
        )
    }
}

/// hyper has no method that tells this error from a malformed header.
fn is_invalid_version(error: &hyper::Error) -> bool {
    error.is_parse() && error.to_string().starts_with("invalid HTTP version")
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::util::closed_port::closed_port;

    async fn request(scheme: &str, address: SocketAddr) -> reqwest::Error {
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let request = http.build().unwrap().get(format!("{scheme}://{address}"));
        request.send().await.unwrap_err()
    }

    /// Returns the error of a request to a server that handles its connection with `serve`.
    async fn error_from(scheme: &str, serve: impl AsyncFnOnce(&mut TcpStream)) -> reqwest::Error {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            serve(&mut stream).await;
            // Closing a connection with unread data would reset it.
            stream
        };
        tokio::join!(request(scheme, listener.local_addr().unwrap()), server).0
    }

    #[tokio::test]
    async fn classifies_a_closed_port_and_the_wrong_protocol() {
        let (closed, _socket) = closed_port();
        let error = request("http", closed).await;
        assert_eq!(
            RequestFailure::of(&error),
            RequestFailure::ConnectionRefused
        );

        let tls_alert = "\x15\x03\x03\x00\x02\x02\x32";
        for (scheme, reply, expected) in [
            ("https", "HTTP/1.1 400 \r\n\r\n", RequestFailure::NoTls),
            ("http", tls_alert, RequestFailure::UnexpectedTls),
            ("http", "HTTP/1.1 200 \r\n?\r\n\r\n", RequestFailure::Other),
            ("http", "", RequestFailure::Closed),
        ] {
            let error = error_from(scheme, async |stream: &mut TcpStream| {
                stream.read_u8().await.unwrap();
                stream.write_all(reply.as_bytes()).await.unwrap();
                let _ = stream.shutdown().await;
            });
            let error = error.await;
            assert_eq!(RequestFailure::of(&error), expected, "{error:?}");
        }
    }

    #[tokio::test]
    async fn tells_a_self_signed_ca_from_an_unknown_issuer() {
        let ca = IsCa::Ca(BasicConstraints::Unconstrained);
        for (is_ca, expected) in [
            (IsCa::NoCa, RequestFailure::UnknownCa),
            (ca, RequestFailure::SelfSigned),
        ] {
            let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
            params.is_ca = is_ca;
            let key = KeyPair::generate().unwrap();
            let chain = vec![params.self_signed(&key).unwrap().der().clone()];
            let provider = rustls::crypto::aws_lc_rs::default_provider().into();
            let config = rustls::ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(chain, key.serialize_der().try_into().unwrap());
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
            let error = error_from("https", async |stream: &mut TcpStream| {
                assert!(acceptor.accept(stream).await.is_err());
            });
            let error = error.await;
            assert_eq!(RequestFailure::of(&error), expected, "{error:?}");
            let text = anyhow::Error::new(error).root_cause().to_string();
            assert!(text.contains(INVALID_CERTIFICATE_TEXT), "{text}");
        }
    }
}
