//! The write-ahead log: checksummed segment files, used for the Raft log and for the journal of the
//! key-value store.
//!
//! Entries are appended in order and read back unchanged. A crash preserves every synced entry and
//! at most a prefix of the others. A truncation is durable before any entry that follows it.

pub(crate) mod acknowledged;
pub(crate) mod files;
pub(crate) mod group_commit;
pub(crate) mod segment;
pub(crate) mod survey;
#[cfg(test)]
mod tests;
