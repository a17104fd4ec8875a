//! The certificate authority (CA) that issues node certificates.
//!
//! Only the public key is taken from a signing request. The CA chooses every name itself.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P384_SHA384, PublicKeyData, SanType, SerialNumber,
};
use rustls::pki_types::CertificateDer;
use secrecy::{ExposeSecret, SecretString};
use sha2::{Digest, Sha256};

use crate::model::topology::RegionName;
use crate::net::certs::leaf::NodeBinding;
use crate::net::certs::tls::DOMAIN;
use crate::util::tuning::Tuning;

const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Returns the default lifetime of newly issued node certificates.
pub fn lifetime() -> Duration {
    Tuning::default().cert_lifetime
}

/// A CA certificate and its private key.
pub struct Authority {
    certificate: CertificateDer<'static>,
    key: SecretString,
    issuer: Issuer<'static, KeyPair>,
}

/// The subject alternative names to put in a node certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubjectNames {
    pub region: RegionName,
    /// Additional DNS names and IP addresses.
    pub extra: Vec<String>,
    /// The node that the certificate is bound to. `None` makes it valid for any node of the region.
    pub bound: Option<NodeBinding>,
}

/// Generates a P-384 key. The curve is named, because the default of rcgen has changed before.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384)
}

/// Generates a private key in PEM format.
pub fn new_key() -> Result<SecretString, rcgen::Error> {
    Ok(generate_key()?.serialize_pem().into())
}

/// Returns a DER-encoded certificate signing request (CSR) for `key`.
pub fn signing_request(key: &SecretString) -> Result<Vec<u8>, rcgen::Error> {
    let key = KeyPair::from_pem(key.expose_secret())?;
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name("a node of Roadstead");
    Ok(params.serialize_request(&key)?.der().to_vec())
}

/// Verifies the signature of a signing request and returns the SHA-256 hash of its public key.
pub fn key_hash(signing_request: &[u8]) -> Result<[u8; 32], rcgen::Error> {
    let signing_request = CertificateSigningRequestParams::from_der(&signing_request.into())?;
    Ok(Sha256::digest(signing_request.public_key.subject_public_key_info()).into())
}

impl Authority {
    /// Generates a self-signed CA with the common name `name`.
    pub fn create(name: &str) -> Result<Authority, rcgen::Error> {
        Authority::with_key(name, generate_key()?)
    }

    /// Creates a self-signed CA with the common name `name` for `key`.
    pub(super) fn with_key(name: &str, key: KeyPair) -> Result<Authority, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut params, CA_LIFETIME);
        let certificate = params.self_signed(&key)?;
        Ok(Authority {
            certificate: certificate.der().clone(),
            key: key.serialize_pem().into(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads an existing CA from its certificate and PEM-encoded key.
    pub fn load(
        certificate: CertificateDer<'static>,
        key: SecretString,
    ) -> Result<Authority, rcgen::Error> {
        let pair = KeyPair::from_pem(key.expose_secret())?;
        Ok(Authority {
            issuer: Issuer::from_ca_cert_der(&certificate, pair)?,
            certificate,
            key,
        })
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    pub fn key(&self) -> &SecretString {
        &self.key
    }

    /// Issues a certificate for the public key in `signing_request`, ignoring any requested names.
    pub fn sign(
        &self,
        signing_request: &[u8],
        names: &SubjectNames,
        lifetime: Duration,
    ) -> Result<CertificateDer<'static>, rcgen::Error> {
        let mut signing_request =
            CertificateSigningRequestParams::from_der(&signing_request.into())?;
        signing_request.params = leaf_params(names, lifetime)?;
        Ok(signing_request.signed_by(&self.issuer)?.der().clone())
    }

    /// Generates a key and issues a certificate for it.
    pub fn issue(
        &self,
        names: &SubjectNames,
        lifetime: Duration,
    ) -> Result<(CertificateDer<'static>, SecretString), rcgen::Error> {
        let key = generate_key()?;
        let certificate = leaf_params(names, lifetime)?.signed_by(&key, &self.issuer)?;
        Ok((certificate.der().clone(), key.serialize_pem().into()))
    }
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, name);
    distinguished_name
}

/// Sets the validity period, backdated slightly to tolerate clock skew, and a random serial number.
fn set_validity(params: &mut CertificateParams, lifetime: Duration) {
    let now = SystemTime::now();
    params.not_before = (now - lifetime / 365).into();
    params.not_after = (now + lifetime).into();
    let mut serial: [u8; 16] = rand::random();
    // Keep the serial number positive and of a fixed length in DER.
    serial[0] = serial[0] & 0x7f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
}

fn leaf_params(
    names: &SubjectNames,
    lifetime: Duration,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("Roadstead region {}", names.region));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, lifetime);
    let region = format!("{}.{DOMAIN}", names.region);
    params.subject_alt_names = vec![SanType::DnsName(region.try_into()?)];
    for name in &names.extra {
        params.subject_alt_names.push(match name.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(name.as_str().try_into()?),
        });
    }
    if let Some(bound) = &names.bound {
        let uri = bound.to_string();
        params.subject_alt_names.push(SanType::URI(uri.try_into()?));
    }
    Ok(params)
}
