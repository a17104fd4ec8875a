//! Keeps a repeated command from halting a recovered cluster again, by applying it to a scratch buffer first.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::node::RaftNode;
use crate::consensus::state_machine::{entries, guard};
use crate::model::halt::{HALT_REMEDY, Halt};
use crate::model::proto::state::v1 as pb;
use crate::state::machine::transaction::Pending;
use crate::util::disk_io::may_block;
use crate::util::locks::Locked;

/// How long the status reports a refusal. It exceeds the interval of the hourly jobs, so the
/// warning stays while such a job keeps retrying.
const WARNING_TIME: Duration = Duration::from_secs(2 * 3600);

/// The message and the time of the last refusal.
#[derive(Default)]
pub(crate) struct Trials(Mutex<Option<(String, Instant)>>);

impl Trials {
    /// Returns why `command` must not be appended. Only the kinds that have halted before pay for a trial.
    pub fn refusal(&self, node: &RaftNode, command: &pb::Command) -> Option<String> {
        let suspects = node.view().suspect_commands().ok()??;
        let entry = pb::Entry {
            id: Some(pb::LogId {
                index: node.log_end() + 1,
                ..Default::default()
            }),
            payload: Some(pb::entry::Payload::Command(command.clone())),
        };
        suspects.get(&entries::kind(&entry))?;
        let tree = node.state.current();
        let attempt = || {
            may_block(|| guard::apply(&Pending::new(&tree), &entry, &node.tuning))
                .ok()?
                .err()
        };
        // The state can change during an attempt and make it fail, so only a second failure counts.
        let Halt { kind, cause, .. } = attempt().and_then(|_| attempt())?;
        let message = format!(
            "the leader refused a {kind} command that would halt the log again ({cause}); {HALT_REMEDY}"
        );
        if self.warning().is_none() {
            tracing::warn!("{message}");
        }
        *self.0.locked() = Some((message.clone(), Instant::now()));
        Some(message)
    }

    /// Returns the last refusal, if it is recent.
    pub fn warning(&self) -> Option<String> {
        let (message, at) = self.0.locked().clone()?;
        (at.elapsed() < WARNING_TIME).then_some(message)
    }
}
