//! Content digests of the form `algorithm:hex`, as defined by the OCI image specification.
//!
//! Only sha256 and sha512 with lowercase hex digits are supported.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256, SHA512};

/// A supported hash algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Algorithm {
    Sha256,
    Sha512,
}

impl Algorithm {
    pub fn as_str(self) -> &'static str {
        match self {
            Algorithm::Sha256 => "sha256",
            Algorithm::Sha512 => "sha512",
        }
    }

    /// Returns the number of hex digits in a digest.
    pub(crate) fn hex_len(self) -> usize {
        match self {
            Algorithm::Sha256 => 64,
            Algorithm::Sha512 => 128,
        }
    }
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("unsupported digest algorithm {0:?}: use sha256 or sha512")]
pub struct AlgorithmInvalid(pub String);

impl FromStr for Algorithm {
    type Err = AlgorithmInvalid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "sha256" => Ok(Algorithm::Sha256),
            "sha512" => Ok(Algorithm::Sha512),
            _ => Err(AlgorithmInvalid(truncate_for_error(text))),
        }
    }
}

/// A validated content digest. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest {
    algorithm: Algorithm,
    hex: Arc<str>,
}

/// Encodes a hash of up to 64 bytes with a single allocation.
fn to_hex(hash: &[u8]) -> Arc<str> {
    let digits = &mut [0; 128][..2 * hash.len()];
    hex::encode_to_slice(hash, digits).expect("the lengths match");
    std::str::from_utf8(digits)
        .expect("the digits are ASCII")
        .into()
}

impl Digest {
    /// Computes the digest of `bytes`.
    pub fn of(algorithm: Algorithm, bytes: &[u8]) -> Digest {
        let mut hasher = Hasher::new(algorithm);
        hasher.update(bytes);
        hasher.finish()
    }

    /// Wraps a raw hash value. Returns `None` if its length does not match `algorithm`.
    pub fn from_bytes(algorithm: Algorithm, bytes: &[u8]) -> Option<Digest> {
        (bytes.len() * 2 == algorithm.hex_len()).then(|| Digest {
            algorithm,
            hex: to_hex(bytes),
        })
    }

    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    pub fn hex(&self) -> &str {
        &self.hex
    }

    /// Returns the raw hash value.
    pub fn bytes(&self) -> Vec<u8> {
        self.raw_bytes().collect()
    }

    pub(crate) fn raw_bytes(&self) -> impl Iterator<Item = u8> {
        // Hot path: every metadata key needs this. The digits are already validated, so decode them
        // without branches, which random digits would mispredict.
        let value = |digit: u8| (digit & 15) + 9 * (digit >> 6);
        let (pairs, _) = self.hex.as_bytes().as_chunks();
        pairs
            .iter()
            .map(move |&[high, low]| value(high) << 4 | value(low))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.algorithm.as_str(), self.hex)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "invalid digest {0:?}: expected sha256:<64 lowercase hex digits> or sha512:<128 lowercase hex digits>"
)]
pub struct DigestInvalid(pub String);

/// Truncates client input for use in an error message.
pub(super) fn truncate_for_error(text: &str) -> String {
    text.chars().take(200).collect()
}

impl FromStr for Digest {
    type Err = DigestInvalid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || DigestInvalid(truncate_for_error(text));
        let (algorithm, hex) = text.split_once(':').ok_or_else(invalid)?;
        let algorithm: Algorithm = algorithm.parse().map_err(|_| invalid())?;
        let is_hex = |b: u8| b.is_ascii_digit() | matches!(b, b'a'..=b'f');
        if hex.len() != algorithm.hex_len() || !hex.bytes().fold(true, |valid, b| valid & is_hex(b))
        {
            return Err(invalid());
        }
        Ok(Digest {
            algorithm,
            hex: hex.into(),
        })
    }
}

/// Returns whether `text` is a valid digest under the OCI grammar, with an unsupported algorithm.
pub fn has_unsupported_algorithm(text: &str) -> bool {
    let Some((algorithm, encoded)) = text.split_once(':') else {
        return false;
    };
    let is_component = |component: &str| {
        let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        !component.is_empty() && component.bytes().all(is_allowed)
    };
    let is_encoded = |b: u8| b.is_ascii_alphanumeric() || b"=_-".contains(&b);
    algorithm.parse::<Algorithm>().is_err()
        && algorithm.split(['+', '.', '_', '-']).all(is_component)
        && !encoded.is_empty()
        && encoded.bytes().all(is_encoded)
}

/// Computes a [`Digest`] incrementally. On a CPU without SHA extensions, aws-lc is about twice as fast as sha2.
#[derive(Clone)]
pub struct Hasher(Algorithm, Context);

impl Hasher {
    pub fn new(algorithm: Algorithm) -> Hasher {
        Hasher(
            algorithm,
            Context::new(match algorithm {
                Algorithm::Sha256 => &SHA256,
                Algorithm::Sha512 => &SHA512,
            }),
        )
    }

    pub fn algorithm(&self) -> Algorithm {
        self.0
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.1.update(bytes);
    }

    pub fn finish(self) -> Digest {
        Digest {
            algorithm: self.0,
            hex: to_hex(self.1.finish().as_ref()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn rejects_malformed_digests() {
        let good = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(
            good.parse::<Digest>().unwrap(),
            Digest::of(Algorithm::Sha256, b"")
        );
        assert_eq!(good.parse::<Digest>().unwrap().to_string(), good);
        let hex = "a".repeat(64);
        for bad in [
            String::new(),
            hex.clone(),
            format!("sha256:{}", hex.to_uppercase()),
            format!("sha256:{hex}a"),
            format!("sha512:{hex}"),
            format!("SHA256:{hex}"),
            format!("md5:{hex}"),
            format!("sha256::{hex}"),
            format!("sha256:{}é", "a".repeat(62)),
        ] {
            assert!(bad.parse::<Digest>().is_err(), "{bad}");
        }
    }

    #[test]
    fn distinguishes_unsupported_algorithms_from_malformed_digests() {
        for other in ["blake3:ab", "sha256+b64u:A-_=", "md5:0"] {
            assert!(has_unsupported_algorithm(other), "{other}");
        }
        for bad in [
            "",
            "x",
            "x:",
            ":x",
            "SHA256:ab",
            "sha256:ab",
            "a+:b",
            "a:b c",
            "a:b/c",
        ] {
            assert!(!has_unsupported_algorithm(bad), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn text_and_bytes_round_trip(bytes in any::<Vec<u8>>(), is_512 in any::<bool>()) {
            let algorithm = if is_512 { Algorithm::Sha512 } else { Algorithm::Sha256 };
            let digest = Digest::of(algorithm, &bytes);
            assert_eq!(digest.to_string().parse::<Digest>().unwrap(), digest);
            assert_eq!(Digest::from_bytes(algorithm, &digest.bytes()).unwrap(), digest);
        }

        #[test]
        fn parsing_never_panics(text in any::<String>()) {
            let _ = text.parse::<Digest>();
        }
    }
}
