//! Estimates from their first bytes how similar two blobs are.

use std::io::Read;

use flate2::read::MultiGzDecoder;

use crate::registry::delta::codec::index::anchors;
use crate::registry::delta::codec::tokens::{Syntax, tokenize};

/// The length of the start of a blob from which its sketch is made.
pub const SKETCH_INPUT_BYTES: usize = 128 << 10;
/// Limits the tar data that is searched for entry names.
const MAX_TAR_BYTES: u64 = 256 << 10;
const MAX_NAMES: usize = 64;
const MAX_ANCHORS: usize = 256;
const ANCHOR_SPACING: usize = 512;

/// The hashes of a blob's first tar entry names and of its first content, sorted.
pub struct Sketch(Vec<u32>);

impl Sketch {
    /// Returns the sketch of a blob that starts with `head`.
    pub fn new(head: &[u8]) -> Sketch {
        let head = &head[..head.len().min(SKETCH_INPUT_BYTES)];
        let mut tokens = Vec::new();
        let (_, syntax) = tokenize(head, Syntax::Member, true, head.len(), &mut tokens);
        let mut tar = Vec::new();
        if syntax == Syntax::Opaque {
            tar.extend(head);
        } else {
            // The stream is cut off, so an error is expected after the data.
            let mut inflated = MultiGzDecoder::new(head).take(MAX_TAR_BYTES);
            let _ = inflated.read_to_end(&mut tar);
        }
        let mut hashes: Vec<u32> = anchors(&tokens, ANCHOR_SPACING).take(MAX_ANCHORS).collect();
        if let Ok(entries) = tar::Archive::new(&tar[..]).entries() {
            let entries = entries.raw(true).map_while(Result::ok).take(MAX_NAMES);
            hashes.extend(entries.map(|entry| crc32fast::hash(&entry.path_bytes())));
        }
        hashes.sort_unstable();
        hashes.dedup();
        Sketch(hashes)
    }

    /// Returns the number of hashes that both sketches contain.
    pub fn overlap(&self, other: &Sketch) -> usize {
        let is_shared = |hash: &&u32| other.0.binary_search(hash).is_ok();
        self.0.iter().filter(is_shared).count()
    }
}
