//! The context in which one log entry is applied, and the result types of command handlers.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::state::machine::refusal::Refusal;
use crate::state::machine::transaction::{Pending, Transaction};

/// The context of the log entry that is being applied. Each command handler is a method on it.
pub struct Apply<'a> {
    pub tx: Transaction<'a>,
    /// The log index of the entry.
    pub index: u64,
    /// The format version of the command, which can select the rules that apply to it.
    pub version: u32,
    /// The node that proposed the command.
    pub proposer: NodeId,
    /// Blobs whose references changed, or whose set of storing nodes did.
    pub blobs: BTreeSet<Digest>,
    /// Blobs that gained their first reference.
    pub new_blobs: Vec<Digest>,
    /// Whether a user requested the deletion in progress, including the cleanup after it. Reports
    /// of images in use do not prevent such a deletion.
    pub is_manual_deletion: bool,
}

/// The reason why a command handler did not succeed.
pub enum Abort {
    /// An ordinary outcome, which is recorded.
    Refused(Refusal),
    /// A store failure, which stops the node.
    Io(io::Error),
}

impl From<Refusal> for Abort {
    fn from(refusal: Refusal) -> Abort {
        Abort::Refused(refusal)
    }
}

impl From<io::Error> for Abort {
    fn from(error: io::Error) -> Abort {
        Abort::Io(error)
    }
}

/// The result of a command handler.
pub type Decision<T = pb::outcome::Result> = Result<T, Abort>;

/// Separates a store failure from a refusal, for a caller that continues after a refusal.
pub fn catch_refusal<T>(decision: Decision<T>) -> io::Result<Result<T, Refusal>> {
    match decision {
        Ok(value) => Ok(Ok(value)),
        Err(Abort::Refused(refusal)) => Ok(Err(refusal)),
        Err(Abort::Io(error)) => Err(error),
    }
}

/// The result of a successful command that has nothing to report.
pub const DONE: pb::outcome::Result = pb::outcome::Result::Done(pb::Done { created: false });

impl<'a> Apply<'a> {
    pub fn new(before: &'a Pending<'a>, index: u64) -> Apply<'a> {
        Apply {
            tx: Transaction::new(before),
            index,
            version: 0,
            proposer: NodeId(0),
            blobs: BTreeSet::new(),
            new_blobs: Vec::new(),
            is_manual_deletion: false,
        }
    }

    /// Runs `work` and discards its writes if it refuses.
    pub fn atomically(&mut self, work: impl FnOnce(&mut Self) -> Decision) -> Decision {
        let before = (self.tx.clone(), self.blobs.clone(), self.new_blobs.clone());
        work(self).inspect_err(|_| (self.tx, self.blobs, self.new_blobs) = before)
    }

    pub fn outcome(&self, result: pb::outcome::Result) -> pb::Outcome {
        pb::Outcome {
            index: self.index,
            result: Some(result),
        }
    }
}
