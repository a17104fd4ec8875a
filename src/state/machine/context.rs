//! The context in which one log entry is applied, and the result types of command handlers.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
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
    /// Whether a user requested the deletion in progress, including the cleanup after it. Reports
    /// of images in use do not prevent such a deletion.
    pub is_manual_deletion: bool,
}

/// The rejection of a command.
///
/// The message given to [`refuse`] is stored in the replicated state and hashed. Once released, it
/// must not change by a single byte, or nodes of different releases diverge. The same holds for
/// any text from another module that the message includes. To reword a refusal, keep that message
/// and add [`Refusal::shown_as`].
///
/// A retry of a request that was already applied receives the stored message.
pub struct Refusal {
    stored: pb::Refused,
    shown: Option<String>,
}

/// Creates a refusal. `message` is replicated state: see [`Refusal`] before you edit one.
pub fn refuse(reason: pb::Reason, message: impl Into<String>) -> Refusal {
    let stored = pb::Refused {
        reason: reason.into(),
        message: message.into(),
    };
    Refusal {
        stored,
        shown: None,
    }
}

impl Refusal {
    /// Sets the message that users see. It is never stored, so it can change in any release.
    pub fn shown_as(mut self, message: impl Into<String>) -> Refusal {
        self.shown = Some(message.into());
        self
    }

    /// Returns the refusal as it is recorded in the replicated state.
    pub fn stored(&self) -> pb::Refused {
        self.stored.clone()
    }

    /// Returns the refusal as it is reported to users.
    pub fn shown(&self) -> pb::Refused {
        let mut refused = self.stored();
        if let Some(message) = &self.shown {
            refused.message.clone_from(message);
        }
        refused
    }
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
            is_manual_deletion: false,
        }
    }

    /// Runs `work` and discards its writes if it refuses.
    pub fn atomically(&mut self, work: impl FnOnce(&mut Self) -> Decision) -> Decision {
        let before = (self.tx.clone(), self.blobs.clone());
        work(self).inspect_err(|_| (self.tx, self.blobs) = before)
    }

    pub fn outcome(&self, result: pb::outcome::Result) -> pb::Outcome {
        pb::Outcome {
            index: self.index,
            result: Some(result),
        }
    }
}
