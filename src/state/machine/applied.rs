//! Reads the last applied log entry and the state hash from a state tree.

use std::io;

use crate::db::kv::tree::Tree;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::hash::StateHash;

/// Returns the last applied entry and membership, or the default record for an empty tree.
pub fn last_applied(tree: &Tree) -> io::Result<pb::Applied> {
    Ok(keys::read(tree, keys::APPLIED)?.unwrap_or_default())
}

/// Returns the index of the last applied entry and the state hash.
pub fn state_hash(tree: &Tree) -> io::Result<(u64, [u8; 32])> {
    let index = last_applied(tree)?.last.unwrap_or_default().index;
    Ok((
        index,
        StateHash::read(keys::read(tree, keys::HASH)?)?.as_bytes(),
    ))
}
