//! The join secret, with which nodes recognize each other before they have certificates.
//!
//! Every node derives the same CA key from the secret, and signs a certificate for itself. Mutual
//! TLS then proves that both sides know the secret, which is never sent. A running node trusts
//! this CA only for introductions.

use std::error::Error;
use std::path::Path;

use rcgen::{KeyPair, PKCS_ED25519};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use secrecy::ExposeSecret;
use sha2::{Digest, Sha256};

use crate::model::topology::RegionName;
use crate::net::certs::authority::{Authority, SubjectNames, lifetime};
use crate::net::certs::material::Material;
use crate::net::certs::tls::provider;
use crate::util::input_file;

/// Anyone who connects can test guesses offline, so the secret must be too long to guess.
const MIN_SECRET_CHARS: usize = 32;
const CA_NAME: &str = "Roadstead join secret";
/// The PKCS #8 encoding of an Ed25519 key, up to its 32-byte seed (RFC 8410).
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Returns credentials for `region` that every holder of the secret in `path` accepts.
pub(crate) fn join_secret_material(path: &Path, region: &RegionName) -> Result<Material, String> {
    derive(path, region)
        .map_err(|error| format!("cannot use the join secret in {}: {error}", path.display()))
}

fn derive(path: &Path, region: &RegionName) -> Result<Material, Box<dyn Error>> {
    let content = input_file::read(path)?;
    let secret = content.trim_ascii();
    if secret.len() < MIN_SECRET_CHARS || !secret.iter().all(u8::is_ascii_graphic) {
        return Err(format!(
            "it must be one line of at least {MIN_SECRET_CHARS} random ASCII characters; generate \
             one with `openssl rand -hex 32`"
        )
        .into());
    }
    let seed = Sha256::new_with_prefix(CA_NAME)
        .chain_update(secret)
        .finalize();
    let key = PrivatePkcs8KeyDer::from([ED25519_PREFIX, &seed[..]].concat());
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?;
    let authority = Authority::with_key(CA_NAME, key)?;
    let names = SubjectNames {
        region: region.clone(),
        extra: Vec::new(),
        bound: None,
    };
    let (certificate, key) = authority.issue(&names, lifetime())?;
    let key = PrivateKeyDer::from_pem_slice(key.expose_secret().as_bytes())?;
    let own = CertifiedKey::from_der(vec![certificate], key, &provider())?;
    Ok(Material::signed_by(
        authority.certificate().clone(),
        own,
        path,
    )?)
}
