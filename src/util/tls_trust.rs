//! Decides which server certificates an outbound client trusts if certificates are configured.
//!
//! A configured certificate is trusted as a CA. A server may also present that certificate itself,
//! as a registry with a certificate from `openssl req -x509` does. Its name and dates are checked
//! in both cases.

use std::sync::Arc;

use anyhow::Context;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_parser::parse_x509_certificate;

const NO_CERTIFICATE: &str = "found no CA certificate in PEM format";

/// What happens to the system's root certificates when a CA is configured.
#[derive(Clone, Copy)]
pub enum SystemRoots {
    Replaced,
    /// For registries, whose token services and redirects can be on public hosts.
    Kept,
}

/// Returns the certificates in the bundle `pem`. Fails if it has other content but no certificate,
/// as a private key or a PKCS #7 file does.
pub fn parse_bundle(pem: &str) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let certificates: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .context("invalid CA certificate")?;
    anyhow::ensure!(
        !certificates.is_empty() || pem.trim().is_empty(),
        NO_CERTIFICATE
    );
    Ok(certificates)
}

/// Returns the TLS settings of a client that trusts the certificates in the bundle `pem`.
pub fn client_config(pem: &str, roots: SystemRoots) -> anyhow::Result<ClientConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let configured = parse_bundle(pem)?;
    let chains: Arc<dyn ServerCertVerifier> = match roots {
        SystemRoots::Kept => Arc::new(rustls_platform_verifier::Verifier::new_with_extra_roots(
            configured.clone(),
            provider.clone(),
        )?),
        SystemRoots::Replaced => {
            let mut store = RootCertStore::empty();
            for certificate in &configured {
                store
                    .add(certificate.clone())
                    .context("invalid CA certificate")?;
            }
            let verifier =
                WebPkiServerVerifier::builder_with_provider(store.into(), provider.clone());
            verifier.build().context(NO_CERTIFICATE)?
        }
    };
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { configured, chains }))
        .with_no_client_auth())
}

/// Returns whether a certificate in the bundle `pem` names a host, so that a server can present it.
pub fn has_server_certificate(pem: &str) -> bool {
    let mut certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    certificates.any(|der| {
        parse_x509_certificate(&der)
            .is_ok_and(|(_, it)| matches!(it.subject_alternative_name(), Ok(Some(_))))
    })
}

#[derive(Debug)]
struct Verifier {
    configured: Vec<CertificateDer<'static>>,
    /// Verifies all other certificates, and the signature of every handshake.
    chains: Arc<dyn ServerCertVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self
            .configured
            .iter()
            .any(|it| it.as_ref() == leaf.as_ref())
        {
            return self
                .chains
                .verify_server_cert(leaf, intermediates, name, ocsp, now);
        }
        let (_, parsed) =
            parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let (validity, now) = (parsed.validity(), now.as_secs().cast_signed());
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, KeyPair, date_time_ymd};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// Creates a certificate like that of `openssl req -x509`, which is valid between two years.
    fn self_signed(name: &str, (from, until): (i32, i32)) -> (Certificate, KeyPair) {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params.not_before, params.not_after) =
            (date_time_ymd(from, 1, 1), date_time_ymd(until, 1, 1));
        let key = KeyPair::generate().unwrap();
        (params.self_signed(&key).unwrap(), key)
    }

    async fn connect((certificate, key): &(Certificate, KeyPair), client: ClientConfig) -> String {
        let provider = rustls::crypto::aws_lc_rs::default_provider().into();
        let server = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let key = key.serialize_der().try_into().unwrap();
        let server = server.with_single_cert(vec![certificate.der().clone()], key);
        let (near, far) = tokio::io::duplex(1 << 16);
        let name = "registry.example".try_into().unwrap();
        let (connected, _) = tokio::join!(
            TlsConnector::from(Arc::new(client)).connect(name, near),
            TlsAcceptor::from(Arc::new(server.unwrap())).accept(far),
        );
        connected.map_or_else(|error| error.to_string(), |_| "connected".to_owned())
    }

    #[test]
    fn a_bundle_without_a_certificate_is_refused() {
        let (certificate, key) = self_signed("registry.example", (2020, 2200));
        let pkcs7 = certificate.pem().replace("CERTIFICATE", "PKCS7");
        for roots in [SystemRoots::Replaced, SystemRoots::Kept] {
            for pem in [key.serialize_pem(), pkcs7.clone(), "text".to_owned()] {
                let error = client_config(&pem, roots).unwrap_err();
                assert_eq!(error.to_string(), NO_CERTIFICATE);
            }
        }
    }

    #[tokio::test]
    async fn an_identical_certificate_is_trusted_for_its_name_and_dates() {
        let valid = (2020, 2200);
        for roots in [SystemRoots::Replaced, SystemRoots::Kept] {
            for (name, years, expected) in [
                ("registry.example", valid, "connected"),
                ("other.example", valid, "not valid for name"),
                ("registry.example", (2020, 2021), "Expired"),
                ("registry.example", (2199, 2200), "NotValidYet"),
            ] {
                let server = self_signed(name, years);
                let client = client_config(&server.0.pem(), roots).unwrap();
                let outcome = connect(&server, client).await;
                assert!(outcome.contains(expected), "{name} {years:?}: {outcome}");
            }
            let [server, other] = [(); 2].map(|()| self_signed("registry.example", valid));
            let outcome = connect(&server, client_config(&other.0.pem(), roots).unwrap()).await;
            assert!(outcome.contains("invalid peer certificate"), "{outcome}");
        }
    }
}
