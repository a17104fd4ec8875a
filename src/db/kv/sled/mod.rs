//! The on-disk storage engine. This module contains all workarounds for sled 0.34:
//!
//! - Flushed data does not survive a power failure, because sled uses `sync_file_range`, which
//!   does not persist the file's growth. sled is therefore used only as an index that can be
//!   rebuilt from files that are synced separately.
//! - sled may put a value over 4 KiB into a file that it never syncs. Long values are therefore
//!   split into a header under `0 key` and chunks under `1 key index`. The chunks of different
//!   keys cannot collide, because the index always has four bytes.
//! - Opening a corrupt database may panic, so it is opened inside `catch_unwind`.
//! - A sled batch seals the write buffer twice and blocks all readers until it completes. Each key
//!   is therefore written separately.
//! - A segment is reused only after its live pages have been moved, and writes alone move too few
//!   of them. sled's background thread moves the rest, so it must run.
//! - A read can wait for a write. See `read_gate.rs`.
//!
//! Release 0.1.0 stored a write intent under the key prefix `2` before each batch.
//! [`Tree::recover_legacy_batch`] replays an intent that a crash left behind.

mod format;
mod preallocate;
mod read_gate;
mod store;
mod tree;

pub use store::Store;
pub use tree::Tree;

#[cfg(test)]
mod tests;
