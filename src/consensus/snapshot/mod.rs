//! Snapshots of the replicated state: the file format, resumable transfers between nodes, and
//! snapshots for backups.

pub(crate) mod backup;
pub(super) mod content;
pub(crate) mod fetch;
pub mod file;
pub(super) mod free_space;
pub(super) mod indexed;
pub(super) mod progress;
pub(super) mod receive;
pub(super) mod scrub;
pub(super) mod send;
pub(super) mod server;
