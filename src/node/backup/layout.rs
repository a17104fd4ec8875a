//! The keys (relative file paths) in a backup location, which is a directory or a bucket prefix.
//! Each backup run adds a generation, that is, a restore point.
//!
//! ```text
//! blobs/ALGORITHM/ab/HEX                    shared by all generations
//! generations-apart/ID/metadata-*.snap
//! generations-apart/ID/backup.json          written last; makes the generation visible
//! generations-apart/locks/                  one file per running backup
//! generations-apart/corrupt/ALGORITHM-HEX   blobs that verification found corrupt
//! generations-apart/tmp/                    snapshots that are being downloaded
//! backup.json, metadata-*.snap, blobs.list  a copy of the newest generation
//! ```
//!
//! Releases without generations read and replace only the top-level copy, and never delete blobs.
//! They refuse a directory with an unknown name in it unless that name ends in `part`, hence the
//! name `generations-apart`.

use crate::blobs::relative_path;
use crate::model::oci::Digest;
use crate::node::backup::manifest::{BLOB_LIST_FILE, BLOBS_DIR, MANIFEST_FILE};

pub(super) const GENERATIONS: &str = "generations-apart";
pub(super) const LOCKS: &str = "generations-apart/locks";
pub(super) const CORRUPT: &str = "generations-apart/corrupt";
pub(super) const SCRATCH: &str = "generations-apart/tmp";
pub(super) const SNAPSHOT_PREFIX: &str = "metadata-";

/// Returns whether a top-level name belongs to a backup of any release.
pub(super) fn is_backup_file(name: &str) -> bool {
    [MANIFEST_FILE, "backup.new", BLOB_LIST_FILE, BLOBS_DIR].contains(&name)
        || name.starts_with(SNAPSHOT_PREFIX)
        || name.ends_with("part")
}

pub(super) fn generation_key(id: &str, file: &str) -> String {
    format!("{GENERATIONS}/{id}/{file}")
}

pub(super) fn blob_key(digest: &Digest) -> String {
    format!("{BLOBS_DIR}/{}", relative_path(digest).display())
}

/// The inverse of [`blob_key`]. Returns `None` for any other key.
pub(super) fn parse_blob_key(key: &str) -> Option<Digest> {
    let (algorithm, hex) = (key.split('/').nth(1)?, key.rsplit('/').next()?);
    let digest = format!("{algorithm}:{hex}").parse().ok()?;
    (blob_key(&digest) == key).then_some(digest)
}

pub(super) fn corrupt_key(digest: &Digest) -> String {
    format!("{CORRUPT}/{}-{}", digest.algorithm().as_str(), digest.hex())
}
