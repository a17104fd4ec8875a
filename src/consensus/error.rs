//! Errors from starting, reading and writing the replicated state.
//!
//! The *cluster version* determines which commands may be written to the log. An operator raises it
//! once every node runs a release that supports them.

use std::io;
use std::path::Path;

use crate::db::kv::error::OpenError;
use crate::model::proto::state::v1 as pb;
use crate::state::keyring::KeyError;

/// A failed read or write of the replicated state.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operation could not run, usually for lack of a leader or quorum. Nothing was written.
    #[error("{0}")]
    Unavailable(String),
    /// The proposal was sent, but no outcome arrived. The write may still take effect.
    #[error("outcome unknown: the write may still take effect")]
    OutcomeUnknown,
    #[error("the node is stopping")]
    Stopping,
    /// The command needs cluster version `needed`, but the cluster is at version `now`. Nothing was
    /// written, because a node that still runs an older release would stop at the entry.
    #[error(
        "this operation requires cluster version {needed}, but the cluster is at \
         version {now}; upgrade every node, then run `roadstead upgrade finalize`"
    )]
    NotRaised { needed: u32, now: u32 },
    /// The metadata volume has too little free space for a snapshot. Both values are in bytes.
    #[error(
        "the metadata volume has {} MiB free, but a snapshot needs {} MiB",
        .free >> 20,
        .needed >> 20
    )]
    NoRoom { needed: u64, free: u64 },
    #[error("metadata store")]
    Io(#[from] io::Error),
}

/// The reason that a command did not take effect, or is not known to have.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The state machine refused the command at this log index. The index is 0 if the leader
    /// refused it without appending it.
    #[error("{}", .0.message)]
    Refused(pb::Refused, u64),
    /// The command had another outcome: its receipts must be renewed, its proposer abandoned it, or
    /// this release does not know the outcome.
    #[error("the write was not applied")]
    NotApplied(Option<pb::outcome::Result>),
    /// The command has no known outcome.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// A failure to open the metadata store or start Raft.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("failed to open the metadata store")]
    Kv(#[from] OpenError),
    /// The cluster version (`raised`) exceeds the highest that this release supports (`reads`).
    #[error(
        "this release supports cluster versions up to {reads}, but the cluster is at \
         version {raised}; start this node with the release that the other nodes run"
    )]
    TooOld { reads: u32, raised: u32 },
    #[error("failed to start Raft: {0}")]
    Raft(String),
    /// The key file lacks the key of the cluster's secrets.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A quorum continues past an entry that this node cannot apply. Holds a description of the halt.
    #[error(
        "metadata store: {0}; the other nodes continue, so start this one with their release, or \
         replace it"
    )]
    LeftBehind(String),
    #[error("metadata store")]
    Io(#[from] io::Error),
}

/// Returns the commands that bring back the node of `region` in `data_dir`, whose metadata store is
/// beyond repair.
pub(crate) fn replacement_steps(region: &str, data_dir: &Path) -> String {
    let dir = data_dir.display();
    let peer = if data_dir.join("peer").exists() {
        " peer"
    } else {
        ""
    };
    format!(
        "if other regions are running, rejoin as a new node: start any that are down, and there run `roadstead region replace {region}` (if this region has standbys, only `roadstead region add-node {region}`); here, stop the service, run \
         `sudo sh -c 'cd \"{dir}\" && mv meta{peer} $(mktemp -d damaged.XXXX)'`, then start the node as that command says"
    )
}
