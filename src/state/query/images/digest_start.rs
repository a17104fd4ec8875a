//! Recognizes the start of a digest in the text of a search.

use std::io;

use crate::model::oci::{Algorithm, Digest};
use crate::state::keys;
use crate::state::query::images::search_scope::end_of;
use crate::state::query::view::View;

/// The length of a shortened digest. Fewer digits are often a tag, such as a Git commit, and would
/// match unrelated images by chance.
const SHORT_DIGEST_DIGITS: usize = 12;

/// The first digits of a digest, or all of them.
pub(super) struct DigestStart<'a> {
    /// `None` stands for any algorithm.
    algorithm: Option<Algorithm>,
    hex: &'a str,
}

impl<'a> DigestStart<'a> {
    /// Parses lowercase text. It may omit the algorithm if it has at least `SHORT_DIGEST_DIGITS`.
    pub(super) fn parse(text: &'a str) -> Option<DigestStart<'a>> {
        let (algorithm, hex) = match text.split_once(':') {
            Some((algorithm, hex)) => (Some(algorithm.parse::<Algorithm>().ok()?), hex),
            None => (None, text),
        };
        let is_valid = hex.bytes().all(|byte| byte.is_ascii_hexdigit())
            && (algorithm.is_some() || hex.len() >= SHORT_DIGEST_DIGITS);
        is_valid.then_some(DigestStart { algorithm, hex })
    }

    /// Returns whether there are enough digits to search layers and configs too.
    pub(super) fn identifies_blobs(&self) -> bool {
        self.hex.len() >= SHORT_DIGEST_DIGITS
    }

    fn allows(&self, algorithm: Algorithm) -> bool {
        self.algorithm.is_none_or(|own| own == algorithm)
    }

    pub(super) fn matches(&self, encoded_digest: &[u8]) -> bool {
        keys::take_digest(encoded_digest).is_some_and(|(digest, _)| {
            self.allows(digest.algorithm()) && digest.hex().starts_with(self.hex)
        })
    }

    /// Returns the matching blobs that any manifest references, without checking permissions. Requires
    /// `identifies_blobs`, which keeps their number small.
    pub(super) fn referenced_blobs(&self, view: &View) -> io::Result<Vec<Digest>> {
        let mut blobs = Vec::new();
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            let width = algorithm.hex_len();
            let padded = format!("{}:{:0<width$}", algorithm.as_str(), self.hex);
            let Ok(first) = padded.parse::<Digest>() else {
                continue;
            };
            // A key starts with one byte for its table and one for the algorithm.
            let mut prefix = keys::manifests_with(&first).to_vec();
            prefix.truncate(2 + self.hex.len() / 2);
            let mut after: Option<Vec<u8>> = None;
            while let Some((key, _)) = view.tree.prefix_page(&prefix, after.as_deref(), 1)?.pop() {
                let (blob, _) = keys::valid(keys::take_digest(&key[1..]))?;
                after = Some(end_of(&keys::manifests_with(&blob)));
                if self.matches(&key[1..]) {
                    blobs.push(blob);
                }
            }
        }
        Ok(blobs)
    }
}
