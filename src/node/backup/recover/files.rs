//! The files that `recover collect`, `recover plan` and `recover apply` exchange.
//!
//! These commands rebuild a cluster that has lost its quorum from its surviving nodes (survivors).

use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::net::certs::write_private;
use crate::node::backup::error::Error;
use crate::node::backup::manifest::Snapshot;
use crate::node::backup::snapshot::checksum;
use crate::util::input_file;

/// The file that marks a directory as the output of `recover collect`.
pub const COLLECTED_FILE: &str = "collected.json";
pub(super) const HISTORY_FILE: &str = "history.json";
/// The file that marks a directory as the output of `recover plan`.
pub const PLAN_FILE: &str = "plan.json";
/// The blobs of one survivor or, in a plan, of all survivors, as sorted `DIGEST SIZE` lines.
pub const INVENTORY_FILE: &str = "blobs.here";
pub const FORMAT_VERSION: u32 = 1;

/// The position of the last entry of a Raft log. A greater position is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    pub term: u64,
    pub index: u64,
}

/// A cluster member, as recorded in a survivor's membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: String,
    pub region: String,
    /// The `host:port` of the node's peer listener.
    pub peer: String,
    /// Whether the node's role stores blobs.
    pub keeps_blobs: bool,
}

/// Returns an [`Error::Refused`] with a reason and a suggested next step.
pub fn refused(reason: impl Into<String>, next: &'static str) -> Error {
    Error::Refused {
        why: reason.into(),
        next,
    }
}

/// Writes `value` as a JSON file that only its owner can read.
pub fn save(value: &impl Serialize, path: &Path) -> Result<(), Error> {
    let text = serde_json::to_vec_pretty(value).map_err(io::Error::from);
    let text = text.map_err(Error::io("write", path))?;
    Ok(write_private(path, &text)?)
}

/// Reads the JSON `file` in `dir`. `description` names the expected directory in errors.
pub fn load<T: DeserializeOwned>(
    dir: &Path,
    file: &str,
    description: &'static str,
) -> Result<T, Error> {
    let invalid = |reason: String| {
        let next = "specify the output directory of a completed `roadstead recover collect` or `roadstead recover plan`";
        refused(
            format!("{} is not {description}: {file}: {reason}", dir.display()),
            next,
        )
    };
    let text = input_file::read(dir.join(file)).map_err(|error| invalid(error.to_string()))?;
    serde_json::from_slice(&text).map_err(|error| invalid(error.to_string()))
}

/// Verifies the name, size and checksum of the snapshot file in `dir`, and returns its path.
pub fn verify_snapshot(dir: &Path, snapshot: &Snapshot) -> Result<PathBuf, Error> {
    let path = dir.join(&snapshot.file);
    let file_name = Path::new(&snapshot.file).file_name();
    if file_name.is_none_or(|name| name != snapshot.file.as_str()) {
        let reason = format!("invalid snapshot file name {:?}", snapshot.file);
        return Err(Error::Damaged { path, why: reason });
    }
    let (sha256, bytes) = checksum(&path).map_err(Error::io("read", &path))?;
    if (&sha256, bytes) != (&snapshot.sha256, snapshot.bytes) {
        let reason = "its size or checksum does not match the recorded value".to_owned();
        return Err(Error::Damaged { path, why: reason });
    }
    Ok(path)
}
