//! Converts the state of releases 0.1.0 and 0.2.0, which stored all of it in the tree
//! `state-N`.
//!
//! After a downgrade, those releases find that tree empty, and fill it from the newest snapshot and
//! the log.

use std::io;
use std::path::Path;

use crate::consensus::snapshot::content;
use crate::db::decode::invalid;
use crate::db::kv::store::Kv;
use crate::state::keys;
use crate::util::durability;

/// The key in the `raft_meta` tree that holds the number of the state tree.
const TREE_NUMBER_KEY: &[u8] = b"state_tree";

fn tree_name(kv: &Kv) -> io::Result<String> {
    let number = match kv.tree("raft_meta")?.get(TREE_NUMBER_KEY)? {
        Some(bytes) => {
            let bytes = bytes.as_ref().try_into();
            u64::from_be_bytes(bytes.map_err(|_| invalid("invalid state pointer"))?)
        }
        None => 0,
    };
    Ok(format!("{}{number}", keys::STATE_TREE_PREFIX))
}

/// Verifies the state tree of an earlier release, and durably writes it to `snapshots`. Returns
/// false if the store has no such state.
pub fn save_state(kv: &Kv, snapshots: &Path) -> io::Result<bool> {
    let name = tree_name(kv)?;
    if !kv.tree_names().contains(&name) {
        return Ok(false);
    }
    // Adding the buffer also finishes a batch that a crash interrupted.
    let tree = kv.tree(&name)?.with_write_behind(&[])?;
    if tree.prefix_page(b"", None, 1)?.is_empty() {
        return Ok(false);
    }
    tracing::info!("saving the metadata of an earlier release as a snapshot");
    std::fs::create_dir_all(snapshots)?;
    durability::sync_parent(snapshots)?;
    content::write_tree(snapshots, &tree)?;
    Ok(true)
}
