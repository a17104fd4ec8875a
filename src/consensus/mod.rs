//! The replicated state and the Raft consensus that maintains it. The rest of the node uses it
//! through [`Metadata`], and never uses openraft directly.
//!
//! A write is acknowledged only after it is applied on this node (invariant F4) and on every node
//! that holds a *read lease*, the leader's short-lived permission to serve reads locally. A read
//! either reflects every acknowledged write or is marked as stale (invariant A9). The exception is a
//! distant node's *partial* lease, which does not cover a push without a tag or subject. After a
//! start, a node proposes nothing else until the `Boot` entry that announces it is applied
//! (invariant A10).
//!
//! [`Metadata`] is a facade over components that own their state. Each component uses only those
//! in earlier rows:
//!
//! | Component | Responsibility |
//! |---|---|
//! | `RaftNode` | The openraft instance, its storage, and queries about its state |
//! | `Compactor`, `SnapshotServer` | Log compaction; receiving snapshots |
//! | `Leader` | The current leadership, lease grants and follower progress |
//! | `RaftServer`, `ReadPath` | Raft RPCs from peers; reads and this node's lease |
//! | `LeaderPlacement` | Leadership transfers |
//! | `Proposer` | Appending commands on the leader |
//! | `WritePath` | Request IDs, forwarding to the leader, and retries |
//! | `Arbiter` | The third vote of two voters |
//! | `Admission`, `Reconciler` | Joins; removals and role or address changes |

pub(crate) mod arbiter;
mod erase;
mod error;
pub(crate) mod findings;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod halt;
mod handle;
mod in_flight;
mod leader;
mod lease;
pub(crate) mod membership;
pub(crate) mod node;
pub(crate) mod offline;
mod open;
mod pull_rounds;
pub(crate) mod raft;
mod read;
pub(crate) mod repair;
pub mod snapshot;
mod stall;
mod start;
pub(crate) mod state_machine;
mod status;
mod usage;
mod write;

pub use error::WriteError;
pub(crate) use error::replacement_steps;
pub(crate) use error::{Error, StartError};
pub use handle::Metadata;
pub(crate) use open::SNAPSHOTS;
pub use open::open_store;
pub(crate) use open::open_store_with;
pub use raft::log_store::LogStore;
pub use raft::timing::Profile;
#[cfg(test)]
pub(crate) use raft::timing::Timing;
pub use raft::types::entry_to_pb;
pub(crate) use read::Read;
pub(crate) use start::Parts;
pub use state_machine::machine::StateMachine;
pub(crate) use status::RaftStatus;
