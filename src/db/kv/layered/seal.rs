//! The seal, a record with which a clean shutdown lets the next start reuse the layers.
//!
//! It names the base and the trees, and has a checksum of those trees. Opening the layers deletes
//! it. Without a seal, they are discarded.

use std::io;

use crate::db::decode::invalid;
use crate::db::kv::scan::{KeyRange, scan_tree};
use crate::db::kv::store::Kv;

/// The name prefix of change layers. Like the seal's tree, it begins with
/// `STATE_TREE_PREFIX`, so that earlier releases drop these trees after a downgrade.
pub(super) const LAYER_PREFIX: &str = "state-layer-";
const SEAL_TREE: &str = "state-seal";
const SEAL_KEY: &[u8] = b"seal";
/// Precedes the fingerprint of a base. Releases up to 0.4.0 need a copy of the block index as the
/// first tree. They take this for another base, and replay the log.
const NO_BLOCK_INDEX: &str = "changes:";

/// Stored as words that are separated by spaces.
pub(super) struct Seal {
    checksum: String,
    /// The fingerprint of the base file. Empty if there is none.
    base: String,
    trees: Vec<String>,
}

impl Seal {
    /// Seals `trees`, which must no longer change.
    pub fn write(kv: &Kv, base: &str, trees: &[String]) -> io::Result<()> {
        let marker = if base.is_empty() { "" } else { NO_BLOCK_INDEX };
        let words = format!(
            "{} {marker}{base} {}",
            checksum(kv, trees)?,
            trees.join(" ")
        );
        kv.tree(SEAL_TREE)?.put(SEAL_KEY, words)
    }

    /// Returns the change layers that were sealed over the file with the fingerprint `base`.
    pub fn layers_over(kv: &Kv, base: &str) -> io::Result<Vec<String>> {
        Ok(match Seal::read(kv)? {
            Some(seal) if seal.base.strip_prefix(NO_BLOCK_INDEX) == Some(base) => seal.trees,
            Some(seal) if seal.base == base => seal
                .trees
                .into_iter()
                .skip(usize::from(!base.is_empty()))
                .collect(),
            _ => Vec::new(),
        })
    }

    fn read(kv: &Kv) -> io::Result<Option<Seal>> {
        let Some(words) = kv.tree(SEAL_TREE)?.get(SEAL_KEY)? else {
            return Ok(None);
        };
        let words = std::str::from_utf8(&words).map_err(invalid)?;
        let mut words = words.split(' ').map(str::to_owned);
        Ok(Some(Seal {
            checksum: words.next().unwrap_or_default(),
            base: words.next().unwrap_or_default(),
            trees: words.collect(),
        }))
    }
}

fn checksum(kv: &Kv, trees: &[String]) -> io::Result<String> {
    let mut crc = crc32fast::Hasher::new();
    for name in trees {
        crc.update(name.as_bytes());
        let tree = kv.engine_tree(name)?;
        for pair in scan_tree(&tree, KeyRange::default()) {
            let (key, value) = pair?;
            for field in [key, value] {
                crc.update(&(field.len() as u64).to_be_bytes());
                crc.update(&field);
            }
        }
    }
    Ok(crc.finalize().to_string())
}

/// Fails unless the store has no layers, or they are sealed and unchanged.
pub fn verify_seal(kv: &Kv) -> io::Result<()> {
    let is_layer = |name: &String| name.starts_with(LAYER_PREFIX);
    match Seal::read(kv)? {
        Some(seal) if checksum(kv, &seal.trees)? != seal.checksum => {
            Err(invalid("the index does not match its checksum"))
        }
        None if kv.tree_names().iter().any(is_layer) => Err(invalid("the index has no checksum")),
        _ => Ok(()),
    }
}
