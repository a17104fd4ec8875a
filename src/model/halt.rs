//! A log entry at which a node has *halted*: it cannot apply the entry, and serves the state before it.

use serde::{Deserialize, Serialize};

/// Has no content of the entry, which may be secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("log entry {index} ({kind}) cannot be applied: {cause}")]
pub(crate) struct Halt {
    pub index: u64,
    pub kind: String,
    /// The kind of the error, or the location of the panic.
    pub cause: String,
}

pub(crate) const HALT_REMEDY: &str = "install a fixed release; see docs/operate/halted-log.md";
