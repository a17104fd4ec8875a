//! The pull path: reads blobs from this node or another region, and tracks pull times.
//!
//! Start with `replica`, which chooses the source. `fetch` stores a remote blob while `read`
//! streams it to clients, and `pass_through` proxies a blob that cannot be stored. `parallel` spreads
//! a fetch over several connections and holders, `delta` requests it as a difference from a local
//! blob, and `prefetch` starts fetches ahead of clients. `peek` serves the reads of a drill.

mod delta;
mod download;
pub(super) mod fetch;
pub(super) mod fetcher;
mod parallel;
mod partial;
mod pass_through;
pub(super) mod peek;
pub(super) mod prefetch;
mod read;
mod record_table;
pub(super) mod records;
mod replica;
pub(super) mod tracker;
