//! The released hasher, which `Digester` has replaced.

use std::io;

use sha2::Digest as _;

use crate::blobs::UploadReader;
use crate::model::oci::{Algorithm, Digest};

/// Computes a [`Digest`] incrementally.
#[derive(Clone)]
pub enum Hasher {
    Sha256(sha2::Sha256),
    Sha512(Box<sha2::Sha512>),
}

impl Hasher {
    pub fn new(algorithm: Algorithm) -> Hasher {
        match algorithm {
            Algorithm::Sha256 => Hasher::Sha256(sha2::Sha256::new()),
            Algorithm::Sha512 => Hasher::Sha512(Box::new(sha2::Sha512::new())),
        }
    }

    pub fn algorithm(&self) -> Algorithm {
        match self {
            Hasher::Sha256(_) => Algorithm::Sha256,
            Hasher::Sha512(_) => Algorithm::Sha512,
        }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match self {
            Hasher::Sha256(hasher) => hasher.update(bytes),
            Hasher::Sha512(hasher) => hasher.update(bytes),
        }
    }

    pub fn finish(self) -> Digest {
        let algorithm = self.algorithm();
        let hex = match self {
            Hasher::Sha256(hasher) => hex::encode(hasher.finalize()),
            Hasher::Sha512(hasher) => hex::encode(hasher.finalize()),
        };
        let digest = format!("{}:{hex}", algorithm.as_str());
        digest.parse().expect("a hash in lowercase hex is a digest")
    }
}

impl UploadReader {
    /// Hashes the first `len` bytes, which must have been written already.
    pub async fn hash_prefix(&self, len: u64, algorithm: Algorithm) -> io::Result<Hasher> {
        self.feed_prefix(len, Hasher::new(algorithm), Hasher::update)
            .await
    }
}
