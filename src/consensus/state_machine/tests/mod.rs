//! Tests of the state machine and its store.

mod applying;
mod fixtures;
mod recovery;
mod snapshots;
