//! The `signed-by` and `unsigned` policies: trusted public keys, and verification with them.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA256_ASN1, ECDSA_P384_SHA384_ASN1, ECDSA_P521_SHA256_ASN1,
    ECDSA_P521_SHA512_ASN1, ED25519, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, VerificationAlgorithm,
};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::{Signature, VerifyingKey};
use sha2::{Digest, Sha512};

use crate::model::policy::key::{Invalid, Key};

/// The value that requires no signature.
const ANYONE: &str = "anyone";
const MAX_KEYS: usize = 8;
/// The maximum length of a key in base64. An RSA key of 8192 bits has about 1400 characters.
const MAX_KEY_LENGTH: usize = 2000;
/// The supported signature algorithms. The state machine accepts any key that one of them can
/// parse, and all nodes must decide alike, so a new key type needs a new cluster version.
///
/// cosign 2 hashes with SHA-256 on every curve, and cosign 3 with the curve's own hash. PSS and the
/// longer RSA hashes are for keys in a KMS.
const ALGORITHMS: [&dyn VerificationAlgorithm; 12] = [
    &ECDSA_P256_SHA256_ASN1,
    &ECDSA_P384_SHA256_ASN1,
    &ECDSA_P384_SHA384_ASN1,
    &ECDSA_P521_SHA256_ASN1,
    &ECDSA_P521_SHA512_ASN1,
    &ED25519,
    &RSA_PKCS1_2048_8192_SHA256,
    &RSA_PKCS1_2048_8192_SHA384,
    &RSA_PKCS1_2048_8192_SHA512,
    &RSA_PSS_2048_8192_SHA256,
    &RSA_PSS_2048_8192_SHA384,
    &RSA_PSS_2048_8192_SHA512,
];

/// The trusted keys, each a SubjectPublicKeyInfo in base64. The set is never empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Signers {
    #[default]
    Anyone,
    Of(BTreeSet<String>),
}

/// The action for a pull of an image that no trusted key has signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unsigned {
    #[default]
    Allow,
    Warn,
    Refuse,
}

impl Unsigned {
    const ALL: [Unsigned; 3] = [Unsigned::Allow, Unsigned::Warn, Unsigned::Refuse];

    pub const fn as_str(self) -> &'static str {
        match self {
            Unsigned::Allow => "allow",
            Unsigned::Warn => "warn",
            Unsigned::Refuse => "refuse",
        }
    }
}

impl FromStr for Unsigned {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Unsigned, Invalid> {
        let found = Unsigned::ALL
            .into_iter()
            .find(|action| action.as_str() == text);
        found.ok_or_else(|| {
            Invalid(format!(
                "{} must be allow, warn or refuse; it applies to pulls of images that no signed-by key has signed",
                Key::Unsigned
            ))
        })
    }
}

impl Signers {
    /// Splits the set into sets of one key each.
    pub fn each(&self) -> Vec<Signers> {
        match self {
            Signers::Anyone => Vec::new(),
            Signers::Of(keys) => keys
                .iter()
                .map(|key| Signers::Of([key.clone()].into()))
                .collect(),
        }
    }

    /// Returns whether `signature` is a signature of `message` by one of the keys.
    pub(crate) fn have_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let Signers::Of(keys) = self else {
            return true;
        };
        let has_signed = |key: &String| {
            let der = STANDARD.decode(key).unwrap_or_default();
            let keys = ALGORITHMS.map(|algorithm| ParsedPublicKey::new(algorithm, &der));
            let mut keys = keys.into_iter().flatten();
            keys.any(|key| key.verify_sig(message, signature).is_ok())
                || verify_ed25519ph(&der, message, signature).is_some()
        };
        keys.iter().any(has_signed)
    }

    /// Reverses `to_keys` for keys that were validated before they were stored.
    pub(crate) fn from_stored(keys: Vec<String>) -> Option<Signers> {
        match keys.first()?.as_str() {
            ANYONE => Some(Signers::Anyone),
            _ => Some(Signers::Of(keys.into_iter().collect())),
        }
    }

    /// Validates the keys of a policy record. Returns `None` if the record does not set any.
    pub(crate) fn from_keys(keys: &[String]) -> Result<Option<Signers>, Invalid> {
        match keys {
            [] => Ok(None),
            keys => keys.join(",").parse().map(Some),
        }
    }

    pub(crate) fn to_keys(&self) -> Vec<String> {
        match self {
            Signers::Anyone => vec![ANYONE.to_owned()],
            Signers::Of(keys) => keys.iter().cloned().collect(),
        }
    }
}

/// Verifies a prehashed Ed25519 signature (RFC 8032), which cosign 3 uses. Returns `None` if the
/// signature is invalid.
fn verify_ed25519ph(der: &[u8], message: &[u8], signature: &[u8]) -> Option<()> {
    ParsedPublicKey::new(&ED25519, der).ok()?;
    let key = VerifyingKey::from_bytes(der.last_chunk()?).ok()?;
    let signature = Signature::from_slice(signature).ok()?;
    key.verify_prehashed_strict(Sha512::new_with_prefix(message), None, &signature)
        .ok()
}

impl fmt::Display for Signers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_keys().join(","))
    }
}

/// Accepts comma-separated keys in base64, or PEM with one or more keys.
impl FromStr for Signers {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Signers, Invalid> {
        let invalid = |reason: &str| {
            Err(Invalid(format!(
                "signed-by must be anyone, or public keys in the format of cosign.pub: {reason}"
            )))
        };
        if text == ANYONE {
            return Ok(Signers::Anyone);
        }
        let mut joined = String::new();
        for line in text.lines() {
            match line.trim() {
                boundary if boundary.starts_with("-----") && boundary.contains("PRIVATE") => {
                    return invalid("the value contains a private key");
                }
                boundary if boundary.starts_with("-----") => joined.push(','),
                part => joined.push_str(part),
            }
        }
        let mut keys = BTreeSet::new();
        let entries = joined.split(',').map(str::trim);
        for key in entries.filter(|key| !key.is_empty()) {
            let der = STANDARD.decode(key).unwrap_or_default();
            let is_key = |algorithm| ParsedPublicKey::new(algorithm, &der).is_ok();
            if key.len() > MAX_KEY_LENGTH || !ALGORITHMS.into_iter().any(is_key) {
                let excerpt: String = key.chars().take(40).collect();
                return invalid(&format!("{excerpt:?} is not a supported public key"));
            }
            keys.insert(key.to_owned());
        }
        match keys.len() {
            0 => invalid("no key was given"),
            1..=MAX_KEYS => Ok(Signers::Of(keys)),
            n => invalid(&format!("{n} keys exceed the limit of {MAX_KEYS}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::rsa::KeySize;
    use aws_lc_rs::signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P521_SHA256_ASN1_SIGNING, EcdsaKeyPair,
        Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA512, RsaKeyPair,
    };

    use super::*;

    fn pair() -> (EcdsaKeyPair, String) {
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).unwrap();
        let der: PublicKeyX509Der = pair.public_key().as_der().unwrap();
        let key = STANDARD.encode(der.as_ref());
        (pair, key)
    }

    #[test]
    fn parses_pem_and_base64_keys() {
        let ((_, one), (_, other)) = (pair(), pair());
        let pem = |key: &str| {
            let (first, rest) = key.split_at(64);
            format!(
                "-----BEGIN PUBLIC KEY-----\r\n{first}\r\n{rest}\r\n-----END PUBLIC KEY-----\r\n"
            )
        };
        let single: Signers = one.parse().unwrap();
        assert_eq!(pem(&one).parse(), Ok(single.clone()));
        let both: Signers = format!("{one},{other}").parse().unwrap();
        assert_eq!((pem(&one) + &pem(&other)).parse(), Ok(both.clone()));
        for signers in [Signers::Anyone, single, both] {
            assert_eq!(signers.to_string().parse(), Ok(signers.clone()));
            let keys = signers.to_keys();
            assert_eq!(Signers::from_keys(&keys), Ok(Some(signers.clone())));
            assert_eq!(Signers::from_stored(keys), Some(signers));
        }
        let private = pem(&one).replace("PUBLIC", "ENCRYPTED SIGSTORE PRIVATE");
        for bad in ["", ",", "AAAA", "no key", &one[..60], &private] {
            let error = bad.parse::<Signers>().unwrap_err().to_string();
            assert!(error.starts_with("signed-by"), "{error}");
        }
    }

    #[test]
    fn verifies_only_signatures_by_listed_keys() {
        let ((signer, key), (_, other)) = (pair(), pair());
        let signature = signer.sign(&SystemRandom::new(), b"message").unwrap();
        let signed = |keys: &str, message: &[u8]| {
            let signers: Signers = keys.parse().unwrap();
            signers.have_signed(message, signature.as_ref())
        };
        assert!(signed(&key, b"message") && signed(&format!("{other},{key}"), b"message"));
        assert!(!signed(&key, b"Message") && !signed(&other, b"message"));
        assert!(signed("anyone", b"message"));
    }

    /// The fixtures in `registry::signature` cover the algorithms of cosign 3 with key files.
    #[test]
    fn verifies_cosign_2_and_kms_algorithms() {
        let check = |key: PublicKeyX509Der, signature: &[u8]| {
            let signers: Signers = STANDARD.encode(key.as_ref()).parse().unwrap();
            assert!(signers.have_signed(b"message", signature));
            assert!(!signers.have_signed(b"other", signature));
        };
        let random = SystemRandom::new();
        let p521 = EcdsaKeyPair::generate(&ECDSA_P521_SHA256_ASN1_SIGNING).unwrap();
        let signature = p521.sign(&random, b"message").unwrap();
        check(p521.public_key().as_der().unwrap(), signature.as_ref());
        let ed25519 = Ed25519KeyPair::generate().unwrap();
        let signature = ed25519.sign(b"message");
        check(ed25519.public_key().as_der().unwrap(), signature.as_ref());
        let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        for padding in [&RSA_PKCS1_SHA512, &RSA_PSS_SHA256, &RSA_PSS_SHA512] {
            let mut signature = vec![0; rsa.public_modulus_len()];
            rsa.sign(padding, &random, b"message", &mut signature)
                .unwrap();
            check(rsa.public_key().as_der().unwrap(), &signature);
        }
    }
}
