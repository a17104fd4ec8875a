//! Keeps the age of this node's state across restarts. Until a leader confirms a restarted node,
//! its state is as old as the last confirmation before it stopped.
//!
//! The record is written periodically and is not synced, so it may overstate the age.

use std::io;
use std::time::Duration;

use crate::db::kv::batch::Batch;
use crate::db::kv::tree::Tree;
use crate::util::clock::{milliseconds, wall_ms};
use crate::util::disk_io::may_block;

/// The value is the wall-clock time of a confirmation, in milliseconds as a big-endian `u64`.
const KEY: &[u8] = b"confirmed";

pub const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the current age of the saved confirmation, or zero if there is none.
pub fn load_age(local: &Tree) -> io::Result<Duration> {
    let value = local.get(KEY)?;
    let confirmed_ms = value.and_then(|bytes| bytes.as_ref().try_into().ok());
    let age_ms = confirmed_ms.map_or(0, |ms| wall_ms().saturating_sub(u64::from_be_bytes(ms)));
    Ok(Duration::from_millis(age_ms))
}

/// Saves that the state was confirmed `age` ago.
pub fn save_age(local: &Tree, age: Duration) -> io::Result<()> {
    let confirmed_ms = wall_ms().saturating_sub(milliseconds(age));
    let mut batch = Batch::default();
    batch.put(KEY.to_vec(), confirmed_ms.to_be_bytes().to_vec());
    may_block(|| local.apply(batch))
}
